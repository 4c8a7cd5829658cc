# SPDX-License-Identifier: BSD-2-Clause
"""Tests the MSS that the services' SYN-ACKs announce, with and without [dataplane] mss."""

from __future__ import annotations

import itertools
import socket
import struct
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Final, Literal

import pytest
from scapy.layers.inet import IP, TCP
from scapy.layers.l2 import Ether

from pyxdp_gossip.linux.bpf.libbpf import run_program
from tests.golden.world import CLIENTS, PORT, VIPS
from tests.kernel.cases import IPV4_SUFFICES, IPV6_SUFFICES, full
from tests.kernel.dataplane_fixture import LINK_MTU, OUTSIDE, Pair, host_under_test
from tests.kernel.live_connection import WAIT_TIMEOUT_S

pytestmark = [pytest.mark.slow, pytest.mark.linux61]

HEADERS: Final = {4: 40, 6: 60}  # The bytes of the IP and TCP headers.
OVERHEAD: Final = 44
FAMILIES: Final = {4: socket.AF_INET, 6: socket.AF_INET6}
ETH_P_ALL: Final = 3
TCP_MAXSEG: Final = socket.TCP_MAXSEG
TCP_MD5SIG: Final = 14
OTHER_PORT: Final = PORT + 1

Mss = int | Literal["auto"] | None

_ports = itertools.count(43000)


def listening(address: str, family: int, port: int = PORT, own: int = 0) -> socket.socket:
    """Returns a listener. A nonzero `own` is the MSS that the application sets itself."""
    listener = socket.socket(FAMILIES[family])
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    if own:
        listener.setsockopt(socket.IPPROTO_TCP, TCP_MAXSEG, own)
    listener.bind((address, port))
    listener.listen(16)
    return listener


def capture() -> socket.socket:
    """Returns a packet socket on the client's device."""
    sniffer = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ETH_P_ALL))
    sniffer.bind((OUTSIDE, ETH_P_ALL))
    sniffer.settimeout(WAIT_TIMEOUT_S)
    return sniffer


def announced(pair: Pair, family: int, port: int = PORT) -> int:
    """Opens a connection, and returns the MSS option of the SYN-ACK that the client receives."""
    client_port = next(_ports)
    with pair[1].run(capture) as sniffer, pair[1].run(socket.socket, FAMILIES[family]) as client:
        client.settimeout(WAIT_TIMEOUT_S)
        client.bind((str(CLIENTS[family]), client_port))
        client.connect((str(VIPS[family]), port))
        while True:
            tcp = Ether(sniffer.recv(2048)).getlayer(TCP)
            if tcp is not None and tcp.dport == client_port and tcp.flags == "SA":
                return int(dict(tcp.options)["MSS"])


@contextmanager
def limited(pair: Pair, mss: Mss) -> Iterator[None]:
    """Attaches the programs with this MSS setting."""
    with host_under_test(pair[0], mss=mss) as host:
        host.namespace.run(host.plane.attach_program)
        yield


@contextmanager
def unlimited_listener(pair: Pair, *arguments: Any) -> Iterator[None]:
    """Opens a listener before the program is attached."""
    with pair[0].run(listening, *arguments):
        yield


def announced_by_two(pair: Pair, address: str, family: int, port: int, own: int = 0) -> list[int]:
    """Returns the MSS of two listeners, opened before and after a program with mss = 1200."""
    with pair[0].run(listening, address, family, port, own) as first, limited(pair, 1200):
        found = [announced(pair, family, port)]
        first.close()
        with pair[0].run(listening, address, family, port, own):
            return [*found, announced(pair, family, port)]


LISTENER_FIRST, PROGRAM_FIRST = True, False
PAIRS = (
    (4, None, PROGRAM_FIRST, "any address"),
    (4, 1200, LISTENER_FIRST, "the VIP"),
    (4, "auto", PROGRAM_FIRST, "the VIP"),
    (6, 1200, PROGRAM_FIRST, "any address"),
    (6, "auto", LISTENER_FIRST, "any address"),
)
"""The cases that always run, which pair each MSS with each value of the other parameters.

The full product has 24 cases.
"""
PRODUCT = itertools.product((4, 6), (None, 1200, "auto"), (True, False), ("the VIP", "any address"))


@pytest.mark.parametrize(
    ("family", "mss", "is_first", "bound"),
    [case if case in PAIRS else full(*case) for case in PRODUCT],
)
def test_syn_ack_announces_the_configured_mss(
    pair: Pair, family: int, mss: Mss, is_first: bool, bound: str
) -> None:
    of_kernel = LINK_MTU - HEADERS[family]
    expected = {None: of_kernel, 1200: 1200, "auto": of_kernel - OVERHEAD}[mss]
    address = str(VIPS[family]) if bound == "the VIP" else ""
    if is_first:
        with unlimited_listener(pair, address, family):
            assert announced(pair, family) == of_kernel
            with limited(pair, mss):
                assert announced(pair, family) == expected
    else:
        with limited(pair, mss), pair[0].run(listening, address, family):
            assert announced(pair, family) == expected


@pytest.mark.parametrize("bound", [full("the VIP"), "any address"])
@IPV4_SUFFICES
def test_other_ports_are_left_alone(pair: Pair, family: int, bound: str) -> None:
    address = str(VIPS[family]) if bound == "the VIP" else ""
    of_kernel = LINK_MTU - HEADERS[family]
    assert announced_by_two(pair, address, family, OTHER_PORT) == [of_kernel] * 2


@pytest.mark.parametrize(("own", "expected"), [(1000, 1000), full(1300, 1200)])
@IPV6_SUFFICES
def test_applications_own_mss_is_never_raised(
    pair: Pair, family: int, own: int, expected: int
) -> None:
    assert announced_by_two(pair, str(VIPS[family]), family, PORT, own) == [expected] * 2


@IPV4_SUFFICES
def test_syn_cookies_announce_the_configured_mss(pair: Pair, family: int) -> None:
    pair[0].exec("sysctl -qw net.ipv4.tcp_syncookies=2")
    try:
        with limited(pair, 1200), pair[0].run(listening, str(VIPS[family]), family):
            assert announced(pair, family) == 1200
    finally:
        pair[0].exec("sysctl -qw net.ipv4.tcp_syncookies=1")


@IPV4_SUFFICES
def test_dual_stack_listener_announces_the_mss_of_the_clients_family(
    pair: Pair, family: int
) -> None:
    make = partial(socket.create_server, ("", PORT), family=FAMILIES[6], dualstack_ipv6=True)
    with limited(pair, "auto"), pair[0].run(make):
        assert announced(pair, family) == LINK_MTU - HEADERS[family] - OVERHEAD


def test_connection_with_tcp_md5_opens_with_the_mss(pair: Pair) -> None:
    with (
        limited(pair, 1200),
        pair[0].run(listening, str(VIPS[4]), 4) as listener,
        pair[1].run(socket.socket) as client,
    ):
        for sock, peer in ((listener, CLIENTS[4]), (client, VIPS[4])):
            key = struct.pack("=H2x4s122xH4x80s", socket.AF_INET, peer.packed, 3, b"key")
            sock.setsockopt(socket.IPPROTO_TCP, TCP_MD5SIG, key)
        client.settimeout(WAIT_TIMEOUT_S)
        client.bind((str(CLIENTS[4]), next(_ports)))
        client.connect((str(VIPS[4]), PORT))
        assert 1200 - 40 <= client.getsockopt(socket.IPPROTO_TCP, TCP_MAXSEG) <= 1200


def segment(options: str, mss: int, flags: str) -> bytes:
    """Builds a service's segment. `options` is hexadecimal, with "MSS" in place of that option."""
    raw = bytes.fromhex(options.replace("MSS", f"0204{mss:04x}"))
    ip = IP(src=str(VIPS[4]), dst=str(CLIENTS[4]))
    tcp = TCP(sport=PORT, flags=flags, dataofs=5 + len(raw) // 4)
    return bytes(12) + b"\x08\0" + bytes(ip / tcp / raw)


def test_only_a_well_formed_and_unsigned_option_changes(pair: Pair) -> None:
    tcp_ao = "1d10" + "aa" * 14
    with host_under_test(pair[0], mss=1200) as host:
        program = host.plane.maps.egress.program_fd("xg_answers")
        for options, flags, expected in (
            ("MSS", "SA", 1200),
            ("MSS", "SAE", 1200),
            ("01 MSS 010101", "SA", 1200),
            ("01" * 36 + "MSS", "SA", 1200),
            (tcp_ao + "MSS", "SA", 1460),
            ("MSS" + tcp_ao, "SA", 1460),
            ("08000000 MSS", "SA", 1460),
            ("00000000 MSS", "SA", 1460),
            ("MSS 080a0000", "SA", 1460),
            ("MSS", "S", 1460),
            ("MSS", "A", 1460),
        ):
            ran = host.namespace.run(run_program, program, segment(options, 1460, flags))
            assert ran.frame == segment(options, expected, flags), (options, flags)
