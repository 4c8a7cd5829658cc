# SPDX-License-Identifier: BSD-2-Clause
"""Tests that `init` writes a configuration with which this host's agent starts."""

from __future__ import annotations

import re
import socket
import subprocess
import sys
import tomllib
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import pytest
from click.testing import CliRunner

from pyxdp_gossip.cli.init import init_command
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.linux.drivers import quirks
from tests.kernel.agent_host import DEVICE, AgentHost
from tests.kernel.host_commands import doctor, init, lines
from tests.kernel.namespaces import Namespace, connect
from tests.waiting import wait_for

EXPORTER = """
import pathlib, socket, sys
pathlib.Path("/proc/self/comm").write_bytes({name!r})
with socket.create_server(("", 9113)):
    print(flush=True)
    sys.stdin.read()
"""


def test_init_warns_if_the_first_start_resets_the_link(
    lone_agent: AgentHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(quirks, "RESETS_LINK", {"veth"})
    lone_agent.namespace.ip(f"route add default via 10.8.0.1 dev {DEVICE}")
    words = ["--folder", str(lone_agent.folder / "etc")]
    output = lone_agent.namespace.run(CliRunner().invoke, init_command, words).output
    assert f"one host at a time: the link of {DEVICE} goes down" in output


def test_init_finds_the_services_and_never_overwrites(lone_agent: AgentHost) -> None:
    space, folder = lone_agent.namespace, lone_agent.folder / "etc"
    space.ip("link set lo up")
    space.ip(f"route add default via 10.8.0.1 dev {DEVICE}")
    space.ip("addr replace 198.51.100.1/32 dev lo")
    space.ip("route add local 203.0.113.16/28 dev lo")
    with space.run(socket.create_server, ("", 443)), space.run(socket.create_server, ("", 22)):
        status, output = init(lone_agent)
    assert status == 0, output
    assert "UDP 6079 (gossip) and 6080 (tunnel)" in output
    written = tomllib.loads((folder / "pop.toml").read_text())
    assert written == {
        "gossip": {"key_file": "gossip.key", "group": "239.192.7.1:6079", "members": ["10.8.0.11"]},
        "dataplane": {"hand_off": True, "plane": "xdp"},
        "service": [{"vip": ["198.51.100.1", "203.0.113.16/28"], "port": 443, "protocol": "tcp"}],
    }
    assert (folder / "gossip.key").stat().st_mode & 0o777 == 0o600

    before = {path: path.read_bytes() for path in folder.iterdir()}
    assert init(lone_agent)[0] == 2
    (folder / "pop.toml").unlink()
    with space.run(socket.create_server, ("", 443)):
        assert init(lone_agent)[0] == 0
    assert {path: path.read_bytes() for path in folder.iterdir()} == before

    lone_agent.tables |= {
        "host": {"id_file": str(folder / "host-id")},
        "gossip": {"key_file": "etc/gossip.key"},
        "service": written["service"],
    }
    lone_agent.configure({"dataplane": written["dataplane"]})
    process = lone_agent.start_synced()
    assert lone_agent.counters(process)["host"] == 11  # These are the low bits of 10.8.0.11.
    lone_agent.stop(process)


def vips_of_init(host: AgentHost) -> tuple[set[str], str]:
    status, output = init(host)
    assert status == 0, output
    services = Config.load(host.folder / "etc" / "pop.toml").services
    return {str(service.vip) for service in services}, output


def test_init_leaves_out_and_names_the_sources_of_routes(lone_agent: AgentHost) -> None:
    space = lone_agent.namespace
    # The first two addresses form one prefix.
    own, vips = {"198.51.100.0", "10.255.0.1", "2001:db8:f::1"}, {"198.51.100.1", "2001:db8:1::1"}
    for address in own | vips:
        space.ip(f"addr replace {address} dev lo nodad")
    space.ip("route add default via 10.8.0.1 src 198.51.100.0")
    space.ip("route add 10.9.0.0/16 via 10.8.0.1 src 10.255.0.1")
    space.ip(f"route add 2001:db8:9::/48 dev {DEVICE} src 2001:db8:f::1")
    # These routes name a VIP without making it the host's own.
    space.ip(f"addr add 198.51.100.1/24 dev {DEVICE}")
    space.ip("route add default via 10.8.0.1 src 198.51.100.1 table 1000")
    space.ip("route add blackhole 198.51.100.1 table 7946 proto 88")
    space.ip("route add 198.51.100.1 dev lo src 198.51.100.1 table 100")
    with space.run(
        lambda: socket.create_server(("", 443), family=socket.AF_INET6, dualstack_ipv6=True)
    ):
        found, output = vips_of_init(lone_agent)
    assert found == vips
    assert set(re.findall(r"(\S+) is the source of a route, and was left out", output)) == own


@pytest.mark.parametrize("family", [socket.AF_INET, socket.AF_INET6])
def test_init_leaves_out_and_names_both_ends_of_a_bgp_connection(
    lone_agent: AgentHost, family: socket.AddressFamily
) -> None:
    space, prefix = lone_agent.namespace, "10.255.0." if family == socket.AF_INET else "2001:db8::"
    space.ip("addr flush dev lo scope global")
    passive, active, vip = (f"{prefix}{number}" for number in (1, 2, 3))
    for address in passive, active, vip:
        space.ip(f"addr add {address} dev lo nodad")
    with ExitStack() as stack:
        for endpoint in (passive, 179), (passive, 9113), ("", 443):
            stack.enter_context(space.run(partial(socket.create_server, endpoint, family=family)))
        # The second connection is that of a client whose port happens to be BGP's.
        for source, server in ((active, 0), (passive, 179)), ((active, 179), (vip, 443)):
            stack.enter_context(space.run(socket.create_connection, server, None, source))
        found, output = vips_of_init(lone_agent)
    assert found == {vip}
    note = "is the local address of a BGP connection, and was left out"
    assert f"{active} {note}." in output
    assert f"{passive} {note}, although a server is bound to it (port 9113)" in output


def test_init_keeps_and_names_a_source_to_which_a_server_is_bound(lone_agent: AgentHost) -> None:
    space, vip, own = lone_agent.namespace, "198.51.100.1", "10.255.0.1"
    with ExitStack() as stack:
        for metric, (address, port) in enumerate(((vip, 443), (own, 22)), 100):
            space.ip(f"addr replace {address} dev lo")
            space.ip(f"route add default via 10.8.0.1 src {address} metric {metric}")
            stack.enter_context(space.run(socket.create_server, (address, port)))
        stack.enter_context(space.run(socket.create_server, ("", 80)))
        found, output = vips_of_init(lone_agent)
    assert found == {vip}
    assert f"{vip} is the source of a route, but was included" in output


def udp_socket(address: str, port: int) -> socket.socket:
    made = socket.socket(type=socket.SOCK_DGRAM)
    made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
    made.bind((address, port))
    return made


def test_init_separates_udp_servers_from_log_sockets(lone_agent: AgentHost) -> None:
    space, settings = lone_agent.namespace, Path("/proc/sys/net/ipv4")
    space.ip("addr replace 198.51.100.1/32 dev lo")
    space.run((settings / "ip_local_port_range").write_text, "1024 65000")
    space.run((settings / "ip_local_reserved_ports").write_text, "7000,7010-7020")
    servers = {443, 7000, 7020, 8443, 9443, 20000, 40000, 51820, 65001}
    with ExitStack() as stack:
        for port in 80, 9443:
            stack.enter_context(space.run(socket.create_server, ("", port)))
        for port in *(servers - {40000}), 20000, 12345, 45678:
            stack.enter_context(space.run(udp_socket, "", port))
        stack.enter_context(space.run(udp_socket, "198.51.100.1", 40000))
        like_haproxy = stack.enter_context(space.run(udp_socket, "", 23456))
        with suppress(OSError):  # The call takes effect, although it reports ENOTCONN.
            like_haproxy.shutdown(socket.SHUT_RD)
        status, output = init(lone_agent)
    assert status == 0, output
    services = Config.load(lone_agent.folder / "etc" / "pop.toml").services
    assert {service.port for service in services if service.protocol == "udp"} == servers
    assert "left out: 12345, 45678." in output


def test_init_leaves_out_and_names_the_sockets_of_a_relay(lone_agent: AgentHost) -> None:
    space = lone_agent.namespace
    space.ip("addr replace 198.51.100.1/32 dev lo")
    space.run(Path("/proc/sys/net/ipv4/ip_local_reserved_ports").write_text, "45000")
    with ExitStack() as stack:
        for port in 3478, 40000, 45000, 51820, 65000:
            stack.enter_context(space.run(udp_socket, "198.51.100.1", port))
        status, output = init(lone_agent)
    assert (status, "left out: 40000, 65000." in output) == (0, True), output
    services = Config.load(lone_agent.folder / "etc" / "pop.toml").services
    assert {service.port for service in services} == {3478, 45000, 51820}


@pytest.mark.slow
def test_doctor_names_only_the_ports_that_were_opened_after_init(lone_agent: AgentHost) -> None:
    space, vip = lone_agent.namespace, "198.51.100.1"
    for address in vip, "2001:db8:1::1", "10.255.0.1":
        space.ip(f"addr replace {address} dev lo nodad")
    space.ip("route add default via 10.8.0.1 src 10.255.0.1")
    with ExitStack() as stack:
        for port in 22, 80, 9469:
            stack.enter_context(space.run(socket.create_server, ("", port)))
        # These are the sockets of a log, of a relay, and of an agent with the default ports.
        for endpoint in ("", 45678), (vip, 50000), ("10.255.0.1", 50001), ("", 6079), ("", 6080):
            stack.enter_context(space.run(udp_socket, *endpoint))
        assert init(lone_agent)[0] == 0
        lone_agent.config = path = lone_agent.folder / "etc" / "pop.toml"
        assert list(map(str, Config.load(path).services)) == [f"tcp {vip}:80"]
        assert not lines(lone_agent, "unprotected", "warning")

        status = doctor(lone_agent).returncode
        stack.enter_context(space.run(socket.create_server, (vip, 443)))
        stack.enter_context(space.run(udp_socket, "", 443))
        warnings = lines(lone_agent, "unprotected", "warning")
        assert [line.split()[2:4] for line in warnings] == [
            ["tcp", f"{vip}:443"],
            ["udp", f"{vip}:443"],
        ]
        assert doctor(lone_agent).returncode == status

        path.write_text("\n".join([path.read_text(), *re.findall("`(.*?)`", "".join(warnings))]))
        assert len(Config.load(path).services) == 3
        assert not lines(lone_agent, "unprotected", "warning")


@pytest.mark.slow
def test_doctor_names_no_port_of_a_running_agent(lone_agent: AgentHost) -> None:
    lone_agent.configure({"dataplane": {"tunnel_port": 7000}, "metrics": {"listen": ":7001"}})
    lone_agent.start_synced()
    with lone_agent.namespace.run(socket.create_server, ("", 7001)):
        assert not lines(lone_agent, "unprotected", "warning")


@pytest.mark.slow
def test_doctor_warns_of_no_other_programs_port_and_no_vip_behind_nat(
    lone_agent: AgentHost,
) -> None:
    space, script = lone_agent.namespace, EXPORTER.format(name=b"exporter")
    space.ip("addr replace 198.51.100.1/32 dev lo")
    words = ["ip", "netns", "exec", space.name, sys.executable, "-c", script]
    with (
        space.run(socket.create_server, ("", 80)),
        subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as exporter,
    ):
        assert exporter.stdout is not None
        assert exporter.stdout.readline()
        (line,) = lines(lone_agent, "unprotected", "ok")
        assert all(part in line for part in (":9113 ", "'exporter'", 'check = "none"'))
        lone_agent.configure({"service": {"vip": "203.0.113.1", "port": 443}})
        assert "unprotected" not in doctor(lone_agent).stdout


def test_agent_runs_on_two_unnumbered_uplinks_with_the_file_of_init(
    lone_agent: AgentHost, netns: Callable[[str], Namespace]
) -> None:
    space, folder, router = lone_agent.namespace, lone_agent.folder / "etc", netns("router")
    for name, mtu in (("up0", 1600), ("up1", 1500)):
        connect(space, name, router, name)
        space.ip(f"link set {name} mtu {mtu}")
    for address in ("198.51.100.1", "10.99.0.1"):
        space.ip(f"addr replace {address}/32 dev lo")
    hops = "nexthop via inet6 fe80::1 dev up0 nexthop via inet6 fe80::1 dev up1"
    space.ip(f"route add default src 10.99.0.1 {hops}")
    with space.run(socket.create_server, ("", 443)):
        status, output = init(lone_agent)
    assert status == 0, output
    written = tomllib.loads((folder / "pop.toml").read_text())
    assert [service["vip"] for service in written["service"]] == ["198.51.100.1"]

    lone_agent.tables |= {
        "host": {"id_file": str(folder / "host-id")},
        "gossip": written["gossip"] | {"key_file": "etc/gossip.key"},
        "service": written["service"],
    }
    lone_agent.configure({"gossip": {"expect": 1}})
    process = lone_agent.start_synced()
    assert set(lone_agent.counters(process)["interfaces"]) == {"up0", "up1"}
    lone_agent.stop(process)


@pytest.mark.parametrize(
    ("name", "shown"),
    [(b"exporter", "'exporter'"), (b"\n[x]\r\x1b\x7f\xff", r"'\n[x]\r\x1b\x7f\ufffd'")],
)
@pytest.mark.slow
@pytest.mark.linux61
def test_guessed_port_is_protected_and_withdraws_no_vip(
    lone_agent: AgentHost, name: bytes, shown: str
) -> None:
    space, path = lone_agent.namespace, lone_agent.folder / "etc" / "pop.toml"
    space.ip(f"route add default via 10.8.0.1 dev {DEVICE}")
    space.ip("addr replace 198.51.100.1/32 dev lo")
    words = ["ip", "netns", "exec", space.name, sys.executable, "-c", EXPORTER.format(name=name)]
    with space.run(socket.create_server, ("", 80)):
        with space.run(socket.create_server, ("", 8443)):
            with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as exporter:
                assert exporter.stdout is not None
                assert exporter.stdout.readline()
                status, output = init(lone_agent)
            assert (status, shown in output, shown in path.read_text()) == (0, True, True), output
            assert {service.port for service in Config.load(path).services} == {80, 8443, 9113}

            written = tomllib.loads(path.read_text())
            lone_agent.tables["service"] = written["service"]
            announce = {"table": 7946, "if_all_fail": "withdraw"}
            lone_agent.configure({"dataplane": written["dataplane"], "announce": announce})
            lone_agent.start_synced()
            assert "198.51.100.1" in space.ip("route show table 7946")
        wait_for(lambda: not space.ip("route show table 7946"), "the check of the proxy's port")
