# SPDX-License-Identifier: BSD-2-Clause
# Wraps the batched datagram reader and the raw senders. core.pyx includes this file.

cdef enum:
    # The maximum number of cached source addresses. The cache is cleared when it is full, but no
    # POP has enough hosts to fill it.
    SOURCES_MAX = 4096


cdef class DatagramReader:
    """Receives datagrams from one UDP or netlink socket, many per system call.

    Netlink messages have no source address.

    Args:
        fd: the socket's file descriptor. The caller keeps ownership of it.

    Raises:
        MemoryError: the buffers for a burst cannot be allocated.
    """

    cdef xg_datagram_reader *_reader
    cdef int _fd
    cdef dict _sources

    def __cinit__(self, int fd):
        check(xg_datagram_reader_create(&self._reader))
        self._fd = fd
        self._sources = {}

    def __dealloc__(self):
        xg_datagram_reader_destroy(self._reader)

    def read(self, unsigned int limit):
        """Receives up to `limit` datagrams, and never more than 64.

        Returns:
            A list of (data, (address, port)) in order of arrival, which is empty if no datagram is
            queued. Datagrams longer than XG_DATAGRAM_BYTES_MAX are truncated.

        Raises:
            OSError: the kernel reported an error instead of a datagram.
        """
        cdef xg_datagram datagram
        cdef int count
        cdef list received = []
        with nogil:
            count = xg_datagram_reader_read(self._reader, self._fd, limit)
        check(count)
        for i in range(count):
            datagram = xg_datagram_reader_get(self._reader, i)
            received.append((PyBytes_FromStringAndSize(<char *>datagram.data, datagram.len),
                             self._name(&datagram.source)))
        return received

    cdef tuple _name(self, const xg_source *source):
        cdef bytes key = PyBytes_FromStringAndSize(<char *>source, sizeof(xg_source))
        name = self._sources.get(key)
        if name is None:
            if len(self._sources) == SOURCES_MAX:
                self._sources.clear()
            family, length = (AF_INET, 4) if source.family == 4 else (AF_INET6, 16)
            name = self._sources[key] = inet_ntop(family, key[:length]), source.port
        return name

    @property
    def overflows(self):
        """The number of datagrams that the kernel dropped because the receive buffer was full.

        The kernel reports it with each datagram, provided that the socket has SO_RXQ_OVFL set.
        """
        return xg_datagram_reader_overflows(self._reader)


cdef xg_raw_sender raw_sender(int fd, int family, const u8[::1] services) except *:
    """Returns a sender that points into `services`, so the caller must keep that view."""
    cdef u32 count = count_rows(services.shape[0], sizeof(xg_service))
    return xg_raw_sender(fd, family, <const xg_service *>start(services), count)


def tickle_clients(int fd, int family, services not None, keys not None, u32 share=0,
                   int shares=1, bint with_syn=False):
    """Sends tickles (out-of-window segments) to TCP clients, which reply with an ACK.

    Args:
        fd: a raw socket of `family` that sends complete IP packets.
        family: 4 or 6.
        services: (n * 24,) bytes of `struct xg_service`, indexed by slot. The clients of an
            all-zero entry are skipped.
        keys: (n * 8,) or (n * 24,) bytes of session keys.
        share, shares: divide the clients among several sending hosts. Only the clients for which
            `crc32(key) % shares == share` are tickled.
        with_syn: sends SYN-ACKs, which this host's NAT leaves unchanged.

    Returns:
        The number of clients that were tickled.

    Raises:
        ValueError: a buffer has the wrong length, or `shares` is below 1.
    """
    cdef const u8[::1] service_view = octets(services)
    cdef const u8[::1] key_view = octets(keys)
    cdef xg_raw_sender sender = raw_sender(fd, family, service_view)
    cdef u32 count = count_rows(key_view.shape[0], 8 if family == 4 else 24)
    if shares < 1:
        raise ValueError(f"shares is {shares}, expected 1 or more")
    with nogil:
        count = xg_tickle_send(&sender, start(key_view), count, share, shares, with_syn)
    return count


def tickle_known_clients(int fd, int family, services not None, events not None, bint resets):
    """Sends one tickle segment to each TCP client, based on the client's own sequence numbers.

    Args:
        fd, family, services: as for `revert_client_backoff`.
        events: (n * 40,) bytes of `struct xg_event`, each describing a packet from one client.
        resets: whether to send a reset instead of a tickle.

    Raises:
        ValueError: a buffer has the wrong length.
    """
    cdef const u8[::1] service_view = octets(services)
    cdef const u8[::1] event_view = octets(events)
    cdef xg_raw_sender sender = raw_sender(fd, family, service_view)
    cdef u32 count = count_rows(event_view.shape[0], sizeof(xg_event))
    with nogil:
        xg_tickle_send_known(&sender, <const xg_event *>start(event_view), count, resets)


def revert_client_backoff(int fd, int family, services not None, events not None, int doublings):
    """Makes backed-off TCP clients retransmit now (RFC 6069).

    Args:
        fd: a raw socket of `family` that sends complete IP packets.
        family: 4 or 6. Clients of the other family are skipped.
        services: (n * 24,) bytes of `struct xg_service`, indexed by slot. The clients of an
            all-zero entry are skipped.
        events: (n * 40,) bytes of `struct xg_event`, each describing a segment to retransmit.
        doublings: the number of RTO backoff steps to revert.

    Raises:
        ValueError: a buffer has the wrong length.
    """
    cdef const u8[::1] service_view = octets(services)
    cdef const u8[::1] event_view = octets(events)
    cdef xg_raw_sender sender = raw_sender(fd, family, service_view)
    cdef u32 count = count_rows(event_view.shape[0], sizeof(xg_event))
    with nogil:
        xg_rto_revert_send(&sender, <const xg_event *>start(event_view), count, doublings)
