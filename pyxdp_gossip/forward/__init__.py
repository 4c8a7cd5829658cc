# SPDX-License-Identifier: BSD-2-Clause
"""Builds tunnel headers and computes verdicts without a kernel and without I/O.

A host that receives a packet of another host's session encapsulates it and sends it to the owner.
The outer headers are computed once for each route, as a header template. For each packet, the C
code only patches the lengths, the flow hash and the checksums. All hosts of a POP must use the same
tunnel format.

The entry point is `Forwarder`, which runs the decisions of the AF_XDP loop on plain bytes: it takes
frames, and returns verdicts and frames. A forwarder has session tables, owners and templates, but
no sockets. It therefore assumes that this host's kernel has no socket for a session; the caller can
override that assumption. Each verdict is named after its counter, and decision-table.md lists
the verdicts.
"""
