# SPDX-License-Identifier: BSD-2-Clause
"""Serves UDP ports through AF_XDP, for `UdpSocket` and `create_datagram_endpoint`.

Every port has two paths. Plain datagrams and their replies take the *fast path*, the AF_XDP rings.
Ordinary sockets reserve the port, and carry everything else through the kernel's stack.
A flow needs a *lease* for the fast path, as `csrc/packet/udp_flows.h` explains. Only the datagrams
that a `UdpSocket` receives need none. A datagram and its reply go through these stages:

1. `xg_to_socket()` (csrc/bpf/xsk_udp.bpf.c) redirects a plain datagram of an open port to the RX
   ring of its queue. For a transport, the flow must have a receive lease. The program passes any
   other frame to the stack, from where a datagram continues at stage 3.
2. `UdpQueues.take()` or `take_all()` (_native/udp_queues.pxi) copies the frame into a `Datagram`,
   and frees the frame. A datagram for another port of this process goes to that port's backlog.
3. The port adds the datagrams of its ordinary sockets. For a `UdpSocket`, `UdpPort.receive()`
   (_native/udp_port.pxi) reads them in turn with the rings. For a transport, the port is the
   subclass `UdpEndpoint` (_native/udp_endpoint.pxi), whose `collect()` gathers a batch in each
   flow's order. It grants receive leases to the flows that the ordinary socket has received.
4. The program gets the datagram, either from a `DatagramStream` (afxdp/udp_socket.py), or from
   `UdpEndpoint.deliver()`, which `XskTransport` (transport.py) calls when the port is readable.
5. The program's reply reaches `UdpPort._send()`, from `Datagram.reply()` and `UdpSocket.reply()`,
   or from the transport's `sendto()`. `UdpLeases` (_native/udp_leases.pxi) applies the kernel's
   latest changes of routes and neighbours, and looks up a header that the reply may repeat. A
   short reply of a `UdpSocket` may use that of the gateway which has delivered the request. Any
   other reply needs the header of its own flow's send lease.
6. With a header, `UdpQueues.write()` puts the reply on the TX ring. `UdpQueues.flush()` passes it
   to the kernel, at once or together with the other replies of a burst or of the loop's iteration.
7. Without a header, `UdpPort._send_and_copy()` sends the reply through an ordinary socket. If there
   is a send lease, `xg_copy_header()` (csrc/bpf/udp_header.bpf.c) copies the header that the kernel
   has built, and the following replies repeat it at stage 6.

Two further classes open and close these objects, and no datagram passes through them. A `Port` owns
the `UdpPort` and its descriptors. A `UdpFastPath` owns what the ports of an interface share: the
AF_XDP sockets with their `UdpQueues`, and the `UdpLeases`.
"""
