# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a host answers probes although its driver drops XDP_TX, as virtio-net may."""

from __future__ import annotations

import struct

from pyxdp_gossip.forward.control_messages import Echo
from tests.golden.tunnel import CONTROL, COOKIES, PATH, gue, outer, probe_rows, query_rows
from tests.kernel.golden_link import linked, receive_later, send, verdict_counts


def test_loop_sends_the_replies_to_probes_and_socket_queries() -> None:
    rows = [row for row in (*probe_rows(), *query_rows()) if row.ending == "probe_answered"]
    assert len(rows) >= 4
    with linked() as link:
        maps = link.host.plane.maps
        for only_loops_send in (0, 1):
            maps.publish(maps.config._replace(only_loops_send=only_loops_send))
            for row in rows:
                risen = send(link, row.frame)
                assert verdict_counts(risen) == {"probe_answered": 1}, row.description
                assert risen.get("handed_over", 0) == only_loops_send, row.description
                assert receive_later(link) == row.output, row.description


def test_program_answers_on_a_queue_without_a_loop() -> None:
    """Such a queue is not in zero-copy mode, so the driver sends the reply."""
    probe = next(probe_rows())
    request = struct.pack("!IH2x", 1500, Echo.BY_PROGRAM)
    path_probe = outer(gue(PATH, COOKIES.unicast[0], first=CONTROL) + request)
    with linked() as link:
        plane = link.host.plane
        link.host.namespace.run(plane.xsk.stop)
        plane.maps.publish(plane.maps.config._replace(only_loops_send=1))
        for frame in (probe.frame, path_probe):
            reply = link.host.run(frame)
            assert (reply.ending, reply.action) == ("probe_answered", "tx")
