# SPDX-License-Identifier: BSD-2-Clause
"""Defines the scene of SIP, in which SIPp is both the servers and the phones.

As on real media servers, each host chooses its own RTP port, and announces it in its SDP. A call
therefore has audio only if its RTP reaches the host that has answered its INVITE. SIPp echoes the
RTP, which the scene sends in the phones' stead.
"""

from __future__ import annotations

import re
from typing import Final

from tests.box.situations.events.udp.datagrams import exchange
from tests.box.situations.events.udp.pop import PATIENCE_S, REPLY_GAP_S, VIP, Count, Counts, Pop
from tools import udp_programs

PHONES: Final = 30
SIP_PORT: Final = 5060
RTP_PORTS: Final = {1: 10_010, 2: 10_020, 3: 10_030}
RTP: Final = b"\x80\0\0\1" + bytes(8) + b"\xff" * 160  # 20 ms of silence in PCMU (RFC 3551).


def sipp(scenario: str, address: str, *words: object) -> list[str]:
    """Returns the command that plays one of SIPp's built-in scenarios on port 5060."""
    words = ("-sn", scenario, "-i", address, "-ci", "127.0.0.1", "-p", SIP_PORT, "-nostdin", *words)
    return [*udp_programs.service_command("bin/sipp"), *map(str, words)]


def call(pop: Pop, phones: list[str]) -> dict[str, int]:
    """Makes one call from each phone, and returns the server's RTP port for each completed call."""
    calls = {}
    for phone in phones:
        trace = pop.box.folder / f"{phone}.sip"
        words = ("-m", 1, "-d", round(1000 * REPLY_GAP_S), "-timeout", round(PATIENCE_S))
        argv = sipp("uac", phone, *words, "-timeout_error", "-trace_msg", "-message_file", trace)
        calls[phone] = pop.box.start_on_client(1, "sipp", [*argv, VIP]), trace
    ports = {}
    for phone, (process, trace) in calls.items():
        process.popen.communicate(timeout=2 * PATIENCE_S)
        if process.popen.returncode == 0:
            ports[phone] = int(re.findall(r"m=audio (\d+)", trace.read_text())[-1])
    return ports


def count_silent(pop: Pop, ports: dict[str, int]) -> Count:
    media = [pop.connect(port, phone) for phone, port in ports.items()]
    return Count(PHONES - len(exchange(media, RTP, lambda echo: echo == RTP)), PHONES)


def host_is_added(pop: Pop) -> Counts:
    """Each phone makes a call before host 3 is added, and another one from the same port after."""
    phones = pop.hash_addresses(PHONES)
    for host, port in RTP_PORTS.items():
        pop.start_server(host, "sipp", sipp("uas", VIP, "-rtp_echo", "-mp", port), SIP_PORT)
    pop.start_agents(SIP_PORT, *RTP_PORTS.values())
    pop.box.set_next_hops([1, 2])
    before = call(pop, phones)
    assert count_silent(pop, before).harmed == 0
    pop.box.set_next_hops([1, 2, 3])
    after = call(pop, phones)
    assert pop.has_agents or after != before, "the router has moved no phone"
    return {"new calls have no audio": count_silent(pop, after)}
