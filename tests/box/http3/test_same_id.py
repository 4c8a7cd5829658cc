# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a host does not take a QUIC connection whose id its own server has chosen too."""

from __future__ import annotations

import itertools
import select
from contextlib import closing

import pytest

from pyxdp_gossip.popbox import names
from tests.box.http3 import servers
from tests.box.http3.pop import SETTINGS, start_servers
from tests.box.kept import MakeBox
from tests.box.quic_client import LONG_HEADER, Dial, QuicClient, dialer, run
from tests.waiting import WAIT_TIMEOUT_S

pytestmark = [pytest.mark.slow, pytest.mark.full]

FIRST_PORT = 20_000
ACKNOWLEDGEMENT_MAX = 99  # The size in bytes of a datagram that is too short for a ServerHello.


class RecordingClient(QuicClient):
    """A connection that keeps the datagrams that it has sent."""

    def __init__(self, dial: Dial) -> None:
        self.sent: list[bytes] = []
        super().__init__(dial)

    def _send(self, data: bytes) -> None:
        self.sent.append(data)
        super()._send(data)

    def repeat_first_datagram(self) -> bytes:
        """Sends the start of the ClientHello again, and returns the first long-header reply."""
        self.socket.send(self.sent[0])
        while select.select([self.socket], [], [], WAIT_TIMEOUT_S)[0]:
            if (reply := self.read()) and reply[0] & LONG_HEADER:
                return reply
        raise AssertionError("no server has replied")


@pytest.mark.parametrize("has_agents", [True, False], ids=["agents", "control"])
def test_envoy_with_a_part_of_the_client_hello_does_not_reset_the_connection(
    make_box: MakeBox, has_agents: bool
) -> None:
    box = make_box(hosts=2, proxy="none")
    start_servers(box, servers.envoy)
    if has_agents:
        box.start_agents(settings=SETTINGS)
    ports = itertools.count(FIRST_PORT)
    dial = dialer(box.client_namespace(1), names.VIP4, servers.PORT, lambda: next(ports))
    box.set_next_hops([1])
    with closing(RecordingClient(dial)) as client:
        if len(client.sent) < 2:
            pytest.skip("the ClientHello of this version of aioquic fits into one datagram")
        client.send_request()
        run([client], WAIT_TIMEOUT_S, lambda: client.response.is_complete)
        assert client.host == 1
        box.set_next_hops([2])
        reply = client.repeat_first_datagram()
        assert len(reply) <= ACKNOWLEDGEMENT_MAX
        assert client.quic._peer_cid.cid in reply  # Both Envoys have chosen the same id.
        client.send_request()
        run([client], WAIT_TIMEOUT_S, lambda: client.response.is_complete or bool(client.ended))
        expected = (1, "") if has_agents else (0, "stateless reset")
        assert (client.response.host, client.ended) == expected
