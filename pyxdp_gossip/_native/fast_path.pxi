# SPDX-License-Identifier: BSD-2-Clause
# Decrypts and applies a burst of in-order gossip datagrams in one call.
# core.pyx includes this file.
#
# Nearly every datagram of a fully synced peer holds the next batch of its log, a heartbeat, or
# both. The fast path handles only such datagrams. It stops at any other datagram, which the caller
# then passes to the slow path in Python.

cdef enum:
    # The length of the datagram header up to the counter. That part of the header is the same in
    # all datagrams that have the same sender incarnation, key and datagram type.
    SENDER_BYTES = 24
    HEADER_BYTES = 32
    # The number of datagrams between two comparisons of a peer's digest with the tables, as long as
    # the peer repeats the same heartbeat.
    DIGEST_CHECK_INTERVAL = 8
    NS_PER_MS = 1000000

cdef bytes NONCE_PREFIX = bytes(4)  # The nonce is this prefix followed by the datagram's counter.


@cython.final
@cython.auto_pickle(False)
cdef class FastPathPeer:
    """A fully synced peer, whose in-order datagrams the fast path can apply.

    Args:
        member: the peer's `gossip.state.member.Member`.
        decrypt: returns the payload, given the nonce, the ciphertext and the cleartext header.
        accept: records the counter of an authentic datagram, and returns False for a replay.
        beat: (28,) bytes, the constant prefix of the peer's heartbeat section. Only the batch
            number, the digest and the session count follow it.
    """

    cdef object _member
    # The value of `member.batches` when this peer was created. A new incarnation of the member
    # replaces that object, which is how `_is_eligible` detects a restart.
    cdef object _batches
    cdef object _decrypt, _accept
    cdef bytes _beat
    # The peer's last payload, if it held only a heartbeat and the heartbeat's digest matched the
    # tables. Otherwise this is None.
    cdef bytes _last_beat

    def __init__(self, member, decrypt, accept, bytes beat not None):
        self._member = member
        self._batches = member.batches
        self._decrypt = decrypt
        self._accept = accept
        self._beat = beat

    cdef bint _is_eligible(self, object source, object alive) except -1:
        member = self._member
        return (member.batches is self._batches and member.state is alive
                and not member.is_catching_up and member.all_services_known
                and member.endpoint == source)


@cython.final
@cython.auto_pickle(False)
cdef class FastPathResult:
    """The result of one call of `FastPathReceiver.receive`."""

    # __init__.pyi documents the fields.

    cdef readonly Py_ssize_t end
    cdef readonly u64 clock
    cdef readonly u32 batches
    cdef readonly u64 records
    cdef readonly object member
    cdef readonly object follow_up


@cython.auto_pickle(False)
cdef class FastPathReceiver:
    """Applies the datagrams of fast-path peers.

    The fast path applies a peer's next batch and its heartbeats. The caller must process every
    other datagram on the slow path.

    Args:
        log: an `OwnershipLog`, or an object with the same interface.
        alive: the state that a member must have to use the fast path.
        forged: the exception that a peer's `decrypt` raises if authentication fails.
    """

    cdef object _log, _alive, _forged
    cdef dict _members

    def __init__(self, log, alive, forged):
        self._log = log
        self._alive = alive
        self._forged = forged
        self._members = {}

    def __len__(self):
        return len(self._members)

    def add(self, bytes datagram not None, FastPathPeer member not None):
        """Registers `member` as the sender of all datagrams whose header begins like `datagram`."""
        self._members[datagram[:SENDER_BYTES]] = member

    def forget(self, bytes datagram not None):
        """Removes the sender of `datagram`, so that its next datagram takes the slow path."""
        self._members.pop(datagram[:SENDER_BYTES], None)

    def clear(self):
        """Removes all peers."""
        self._members.clear()

    def receive(self, received not None, Py_ssize_t first, now, u64 latest):
        """Applies datagrams until one needs the slow path or further handling by the caller.

        Args:
            received: the datagrams, each with its source address and port.
            first: the index of the first datagram to apply.
            now: the current time in ns.
            latest: the latest timestamp that a batch may have. A batch with a later one is left to
                the slow path.
        """
        cdef FastPathResult run = FastPathResult.__new__(FastPathResult)
        run.end = first
        while run.end < len(received) and run.follow_up is None:
            data, source = received[run.end]
            if not self._receive_one(run, data, source, now, latest):
                break
            run.end += 1
        return run

    cdef bint _receive_one(self, FastPathResult run, bytes data, object source, object now,
                    u64 latest) except -1:
        """Applies one datagram, or returns False if it needs the slow path.

        If the result is False, the slow path can safely process the datagram from the start.
        """
        cdef FastPathPeer peer
        cdef bytes payload
        cdef u64 counter
        if len(data) < HEADER_BYTES:
            return False
        peer = self._members.get(data[:SENDER_BYTES])
        if peer is None or not peer._is_eligible(source, self._alive):
            return False
        try:
            payload = peer._decrypt(NONCE_PREFIX + data[SENDER_BYTES:HEADER_BYTES],
                                      data[HEADER_BYTES:], data[:HEADER_BYTES])
        except self._forged:
            return False
        counter = xg_load_be64(<const u8 *>PyBytes_AsString(data) + SENDER_BYTES)
        # An unchanged heartbeat usually needs no digest comparison. Compare it occasionally anyway,
        # because a full table may have dropped some of the peer's sessions in the meantime.
        if payload == peer._last_beat and counter % DIGEST_CHECK_INTERVAL:
            if not peer._accept(counter):
                return False
        elif not self._follow(run, peer, payload, counter, now, latest):
            return False
        peer._member.last_received_at = now
        peer._member.position_at = now
        return True

    cdef bint _follow(self, FastPathResult run, FastPathPeer peer, bytes payload, u64 counter,
                      object now, u64 latest) except -1:
        member = peer._member
        number = peer._batches.highest or 0
        follow_up = self._log.follow(member.host, payload, member.translation, peer._beat,
                                before=number, latest=latest, now_ms=now // NS_PER_MS)
        if follow_up is None or not peer._accept(counter):
            return False
        if follow_up.clock is not None:
            peer._batches.highest = number + 1
            run.clock = max(run.clock, follow_up.clock)
            run.batches += 1
            run.records += follow_up.applied
        peer._last_beat = payload if follow_up.clock is None and follow_up.digest_matches else None
        if follow_up.sessions is not None:
            member.sessions = follow_up.sessions
        if follow_up.partial_result is not None or not follow_up.digest_matches:
            run.member, run.follow_up = member, follow_up
        return True
