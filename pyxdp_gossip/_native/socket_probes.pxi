# SPDX-License-Identifier: BSD-2-Clause
# Queries an AF_XDP socket and its interface for the periodic checks. rings.pyx includes this file.
#
# Beside a busy thread, each release of the GIL stalls the caller for a switch interval of 5 ms.
# These functions therefore hold the GIL, unless the kernel may sleep.

cdef extern from "sys/socket.h" nogil:
    int getsockopt(int fd, int level, int name, void *value, u32 *length)

cdef extern from "sys/ioctl.h" nogil:
    enum: SIOCGIFNAME, SIOCGIFMTU
    int ioctl(int fd, unsigned long request, ...)

cdef extern from "linux/sockios.h":
    enum: SIOCETHTOOL

cdef extern from "net/if.h":
    struct ifreq:
        int ifr_ifindex, ifr_mtu
        char *ifr_data

cdef extern from "linux/ethtool.h":
    enum: ETHTOOL_GCHANNELS
    struct ethtool_channels:
        u32 cmd, rx_count, combined_count

cdef extern from "linux/if_xdp.h":
    enum: XDP_STATISTICS
    struct xdp_statistics:
        u64 rx_dropped, rx_fill_ring_empty_descs


def receive_errno(int fd):
    """Wakes a socket's driver to receive, and returns 0 or the errno."""
    return errno if recvfrom(fd, NULL, 0, MSG_DONTWAIT, NULL, NULL) < 0 else 0


def has_dropped_long_frames(int fd):
    """Returns whether a socket without XDP_USE_SG has dropped a frame for its length."""
    cdef xdp_statistics found
    cdef u32 length = sizeof(found)
    if getsockopt(fd, XDP_LEVEL, XDP_STATISTICS, &found, &length):
        return False
    # xsk_rcv_check() counts a long frame only as dropped. A frame that finds the fill ring empty
    # is in both counters (__xp_alloc() and __xsk_rcv()).
    return found.rx_dropped > found.rx_fill_ring_empty_descs


def mtu_and_rx_queues(int fd, int index):
    """Queries an interface in the network namespace of the socket `fd`. An unknown value is 0."""
    cdef ifreq request
    cdef ethtool_channels channels
    cdef int mtu = 0, queues = 0
    request.ifr_ifindex, channels.cmd = index, ETHTOOL_GCHANNELS
    with nogil:  # dev_ethtool() waits for the RTNL lock.
        if ioctl(fd, SIOCGIFNAME, &request) == 0 and ioctl(fd, SIOCGIFMTU, &request) == 0:
            mtu = request.ifr_mtu
            request.ifr_data = <char *>&channels
            if ioctl(fd, SIOCETHTOOL, &request) == 0:
                queues = channels.rx_count + channels.combined_count
    return mtu, queues
