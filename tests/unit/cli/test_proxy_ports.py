# SPDX-License-Identifier: BSD-2-Clause
"""Tests which ports `init` attributes to the proxy."""

from __future__ import annotations

from ipaddress import ip_address

import pytest

from pyxdp_gossip.cli.proxy_ports import ListeningProcess, guess_udp_servers, guessed_ports

ANY, VIP = ip_address("0.0.0.0"), ip_address("198.51.100.1")
SYSTEMD, NGINX = ListeningProcess(1, "systemd"), ListeningProcess(2, "nginx")
PROXY, EXPORTER = ListeningProcess(3, "python3"), ListeningProcess(4, "python3")
CASES = {
    "web port": ({443: [PROXY], 8443: [PROXY], 9113: [EXPORTER]}, {9113}),
    "common proxy": ({8443: [NGINX], 9113: [EXPORTER]}, {9113}),
    "only program": ({8443: [PROXY], 8444: [PROXY]}, set()),
    "no evidence": ({8443: [PROXY], 9113: [EXPORTER]}, {8443, 9113}),
    "socket activation": ({443: [SYSTEMD, PROXY], 9113: [SYSTEMD, EXPORTER]}, {9113}),
    "hidden processes": ({443: [], 9113: []}, {9113}),
    "no listener": ({}, set()),
}


@pytest.mark.parametrize("case", CASES)
def test_wildcard_port_is_a_guess_unless_a_proxy_holds_it(case: str) -> None:
    holders, expected = CASES[case]
    listeners = {("tcp", ANY, port): processes for port, processes in holders.items()}
    assert {port for _, port in guessed_ports(listeners, has_nat=False)} == expected


def test_process_that_binds_a_vip_is_a_proxy() -> None:
    listeners = {("udp", VIP, 53): [PROXY], ("tcp", ANY, 53): [PROXY], ("tcp", ANY, 9113): []}
    assert guessed_ports(listeners, has_nat=False) == {("tcp", 9113): "an unknown program"}


def test_vpn_does_not_cost_the_only_proxy_its_check() -> None:
    listeners = {("tcp", ANY, 8883): [PROXY], ("udp", ANY, 51820): []}
    assert list(guessed_ports(listeners, has_nat=False)) == [("udp", 51820)]


def test_only_program_is_a_guess_if_the_proxy_may_be_behind_nat() -> None:
    listeners = {("tcp", ANY, 9113): [EXPORTER]}
    assert guessed_ports(listeners, has_nat=True) == {("tcp", 9113): "'python3'"}


@pytest.mark.parametrize(
    ("port", "holders", "is_server"),
    [
        (27015, [EXPORTER], True),
        (27015, [NGINX], True),
        (27015, [], True),
        (27015, [PROXY], False),
        (45678, [EXPORTER], False),
    ],
)
def test_udp_port_in_the_local_range_is_a_guess(
    port: int, holders: list[ListeningProcess], is_server: bool
) -> None:
    listeners = {("tcp", ANY, 80): [PROXY], ("tcp", ANY, 81): [NGINX], ("udp", ANY, port): holders}
    assert guess_udp_servers(listeners, range(1024, 65536)) == {port: is_server}
    assert guess_udp_servers(listeners, range(50000, 65536)) == {}


DEFAULT_RANGE, WIDE_RANGE = range(32768, 61000), range(1024, 65536)


@pytest.mark.parametrize(
    ("ports", "ephemeral", "guesses"),
    [
        pytest.param([3478, 40000], DEFAULT_RANGE, {40000: False}, id="relay with one call"),
        pytest.param([3478, 65000], DEFAULT_RANGE, {65000: False}, id="relay with its own range"),
        pytest.param([9000, 40000], WIDE_RANGE, {40000: False}, id="wide range"),
        pytest.param([9000, 40000], DEFAULT_RANGE, {40000: False}, id="relay on its own port"),
        pytest.param([443, 51820], DEFAULT_RANGE, {}, id="well-known ports"),
        pytest.param([40000], DEFAULT_RANGE, {40000: True}, id="server on a high port"),
        pytest.param([9000, 9001], WIDE_RANGE, {}, id="server on low ports"),
    ],
)
def test_udp_port_on_a_vip_may_be_a_relays(
    ports: list[int], ephemeral: range, guesses: dict[int, bool]
) -> None:
    listeners = {("udp", VIP, port): [PROXY] for port in ports}
    listeners |= {("tcp", VIP, 3478): [PROXY], ("udp", VIP, 53): [NGINX]}
    assert guess_udp_servers(listeners, ephemeral) == guesses
