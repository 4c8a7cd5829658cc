# SPDX-License-Identifier: BSD-2-Clause
"""Serves UDP ports through AF_XDP, for `UdpSocket` and `create_datagram_endpoint`.

Every port has two paths. Plain datagrams and their replies take the *fast path*, the AF_XDP rings.
Ordinary sockets reserve the port, and carry everything else through the kernel's stack.
`csrc/bpf/xsk_udp.bpf.c` selects the path of a received datagram, and `csrc/io/route_cache.h` that
of a reply.

    udp_filter.py     packs the maps of the XDP program
    fast_path.py      opens an interface's AF_XDP sockets, which the ports of a process share
    stack_sockets.py  binds the ordinary sockets of a `UdpSocket`
    port.py           joins both paths of one port
    transport.py      presents a port as an asyncio transport
"""
