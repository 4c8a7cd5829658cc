# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the XDP program answers its peers' probes by itself."""

from __future__ import annotations

import struct

from pyxdp_gossip.agent.formats.control_messages import Echo
from tests.golden.tunnel import CONTROL, COOKIES, PATH, gue, outer, probe_rows
from tests.kernel.golden_link import linked


def test_program_answers_on_a_queue_without_a_loop() -> None:
    probe = next(probe_rows())
    request = struct.pack("!IH2x", 1500, Echo.BY_PROGRAM)
    path_probe = outer(gue(PATH, COOKIES.unicast[0], first=CONTROL) + request)
    with linked() as link:
        link.host.namespace.run(link.host.plane.xsk.stop)
        for frame in (probe.frame, path_probe):
            reply = link.host.run(frame)
            assert (reply.ending, reply.action) == ("probe_answered", "tx")
