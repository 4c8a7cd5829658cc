# SPDX-License-Identifier: BSD-2-Clause
"""Serves UDP ports through AF_XDP, for `UdpSocket` and `create_datagram_endpoint`.

Every port has two paths. Plain datagrams and their replies take the *fast path*, the AF_XDP rings.
Ordinary sockets reserve the port, and carry everything else through the kernel's stack.
`csrc/packet/udp_flows.h` explains when a flow may leave the stack.

    udp_filter.py     packs the maps of the XDP program
    header_copier.py  attaches the tc program that copies the headers of replies
    notifications.py  subscribes to the changes that end leases
    fast_path.py      opens an interface's AF_XDP sockets, which the ports of a process share
    stack_sockets.py  binds the ordinary sockets of a `UdpSocket`
    port.py           joins both paths of one port
    transport.py      presents a port as an asyncio transport
    endpoint.py       creates that transport, or the loop's own where AF_XDP cannot be right
"""
