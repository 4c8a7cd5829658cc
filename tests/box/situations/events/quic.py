# SPDX-License-Identifier: BSD-2-Clause
"""Defines the actions of QUIC clients that connect twice from the same port."""

from __future__ import annotations

import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

from pyxdp_gossip.popbox import names
from tests.box.quic_client import NoReplyError, QuicClient, dialer
from tests.box.situations.runner.measured import LIMIT_S, Outcome
from tests.box.situations.runner.situation import Action
from tests.box.situations.runner.stage import Stage
from tests.box.situations.traffic.udp_clients import QUIC_PORT

# A client gets a session after two replies that are at least a second apart.
QUIC_ROUNDS, QUIC_PAUSE_S = 4, 0.7


def quic_clients_connect(ports: Sequence[int], hosts: set[int]) -> Action:
    """Opens a QUIC connection from each port, in place of any earlier one, and uses it for 3 s.

    Args:
        hosts: The hosts that the connections must reach.
    """

    def act(stage: Stage) -> None:
        for earlier in stage.quic_clients:
            earlier.close()
        dial = dialer(stage.box.client_namespace(1), names.VIP4, QUIC_PORT, iter(ports).__next__)
        clients = stage.quic_clients = [QuicClient(dial) for _ in ports]
        for _ in range(QUIC_ROUNDS):
            answered_by = {client.ask(LIMIT_S) for client in clients}
            assert answered_by == hosts, f"the QUIC clients reached the hosts {answered_by}"
            time.sleep(QUIC_PAUSE_S)

    return act


def quic_clients_change_ids(stage: Stage) -> None:
    """Makes each client of `quic_clients_connect` send a request with a new connection id."""

    def change_id(client: QuicClient) -> Outcome:
        outcome, began = Outcome("QUIC, second connection"), time.monotonic()
        client.change_id()
        try:
            client.ask(LIMIT_S)
        except NoReplyError:
            outcome.gave_up = 1
        outcome.served_s = outcome.notified_s = min(time.monotonic() - began, LIMIT_S)
        return outcome

    with ThreadPoolExecutor(len(stage.quic_clients)) as pool:
        outcomes = list(pool.map(change_id, stage.quic_clients))
    stage.outcomes += outcomes
    stalled = sum(outcome.gave_up for outcome in outcomes)
    stage.expect(not stalled, f"{stalled} of {len(outcomes)} QUIC connections stalled")
