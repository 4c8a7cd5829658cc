# SPDX-License-Identifier: BSD-2-Clause
"""The XDP program's reports of arrived clients reach the rounds of tickles."""

from __future__ import annotations

from contextlib import closing
from unittest.mock import Mock

from pyxdp_gossip._native import WAITS, pack_key4
from pyxdp_gossip.agent.waiting_clients import WaitingClients
from pyxdp_gossip.gossip.records import EventKind
from pyxdp_gossip.units import NS_PER_S
from tests.unit.test_client_packets import CLIENTS, SERVICES, arrival, died, table_of_lost_clients


def test_a_round_leaves_out_the_clients_that_arrived_here_or_elsewhere() -> None:
    config, packets = Mock(host=Mock(id=1), dataplane=Mock(silence_s=3)), Mock()
    tables = {4: table_of_lost_clients(3)}
    with closing(WaitingClients(config, tables, SERVICES, packets, Mock())) as waiting:
        waiting.lost(died(WAITS), 0)
        waiting.arrived_here(arrival(EventKind.WAITS, 0), 0)
        waiting.arrived_elsewhere(arrival(EventKind.WAITS_THERE, 1))
        waiting.send_due({}, NS_PER_S)
    (burst,) = packets.tickle_all.call_args_list
    assert burst.args[1] == pack_key4(CLIENTS[4].packed, 2, 1)
