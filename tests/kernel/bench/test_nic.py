# SPDX-License-Identifier: BSD-2-Clause
"""Tests `python -m bench nic` on veths: its refusals, its probe, its checks and its restoration."""

from __future__ import annotations

import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from bench.__main__ import main
from bench.harness import programs
from bench.nic import checks, command, ports, refusals, rounds
from bench.veth import forwarders, standalone
from bench.veth.forwarders import Forwarder, Running, Setting
from bench.veth.link import HOST, SENDER, Link
from bench.veth.sender import LIVE, XSK, Sender, send_method
from pyxdp_gossip.forward.encapsulation import ETH_LEN
from pyxdp_gossip.popbox.namespaces import inside
from tests.kernel.bench.leftovers import stale_resources
from tests.kernel.dataplane_fixture import own_namespaces
from tests.kernel.namespaces import Namespace
from tests.waiting import WAIT_TIMEOUT_S, wait_for
from tools.needs import MissingError
from tools.paths import ROOT

pytestmark = pytest.mark.slow

# NAPI threads are found by their port's name, so parallel workers need different names.
A, B = f"a{os.getpid()}", f"b{os.getpid()}"
QUICK = rounds.Effort(rounds=1, window_s=0.05, sessions=1 << 12, timeout_s=WAIT_TIMEOUT_S)
NEVER_S = 0.3  # The wait for something that cannot happen.
ETH_P_ALL = 3


@pytest.fixture
def server() -> Iterator[Namespace]:
    """Yields a namespace with two cabled ports, whose settings are not the defaults."""
    with own_namespaces() as make:
        home = make("n")
        like = "mtu 9000 numrxqueues 4 numtxqueues 4"
        home.ip(f"link add {A} {like} type veth peer name {B} {like}")
        home.exec(f"ethtool -L {B} rx 3 tx 2")
        home.exec(f"sysctl -qw net.ipv6.conf.{A}.disable_ipv6=1 net.ipv4.conf.{B}.rp_filter=2")
        home.ip(f"link set {B} addrgenmode none promisc on")
        home.ip(f"link property add dev {B} altname spare")
        home.ip(f"link set {B} up")
        home.ip(f"addr add 169.254.0.1/16 dev {B} scope link")
        home.ip(f"addr add fe80::7/64 dev {B}")
        yield home


def settings_of(server: Namespace) -> list[Any]:
    """Returns what `ip`, `ethtool` and `sysctl` show of both ports."""
    found: list[Any] = []
    for name in (A, B):
        (link,) = json.loads(server.ip(f"-j -d addr show dev {name}"))
        # The kernel updates these two in the background, and keeps a port's qdisc when it is down.
        del link["operstate"], link["qdisc"]
        link["flags"] = {"UP", "PROMISC"} & set(link["flags"])
        link["addr_info"] = {(address["local"], address["scope"]) for address in link["addr_info"]}
        found += [link, *(server.exec(f"ethtool {what} {name}") for what in ("-l", "-k"))]
        found.append(server.exec(f"sysctl -a -r [.]{name}[.]"))
    return found


def start(server: Namespace, effort: rounds.Effort, *words: str) -> subprocess.Popen[str]:
    code = f"from bench.nic.command import *; import bench.nic.command as c; c.DEFAULT = {effort}"
    argv = [sys.executable, "-c", f"{code}; command()", *words, "--rounds", "1"]
    with inside(server.name):
        return subprocess.Popen(
            argv, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True,
            start_new_session=True,
        )  # fmt: skip


def refusal(server: Namespace, *names: str) -> str:
    """Returns the line with which the command refuses these ports, and leaves them alone."""
    before = server.ip("-o link").count("\n")
    with inside(server.name):
        ran = CliRunner().invoke(main, ["nic", *names])
    assert (ran.exit_code, len(ran.output.splitlines())) == (2, 1), ran.output
    assert server.ip("-o link").count("\n") == before
    return ran.output


@pytest.mark.parametrize(
    ("commands", "reason"),
    [
        ("ip addr add 192.0.2.1/24 dev PORT", "has the global address 192.0.2.1"),
        ("ip addr add 2001:db8::1/64 dev PORT", "has the global address 2001:db8::1"),
        ("ip link add br0 type bridge; ip link set PORT master br0", "has the master br0"),
        ("ip link add on0 link PORT type macvlan", "has the upper device on0"),
        ("ip route add 192.0.2.0/24 via inet6 fe80::1 dev PORT", "has a route to 192.0.2.0/24"),
        ("ip neigh add 169.254.0.2 lladdr 02:00:00:00:00:02 dev PORT", "has the permanent neigh"),
        ("tc qdisc add dev PORT clsact", "has the qdisc clsact"),
    ],
    ids=["ipv4", "ipv6", "master", "upper", "route", "neighbour", "qdisc"],
)
@pytest.mark.linux61
def test_port_in_use_is_refused(server: Namespace, commands: str, reason: str) -> None:
    assert server.run(refusals.check, A, "spare") == (A, B)
    for line in commands.replace("PORT", B).split(";"):
        server.exec(line)
    assert refusal(server, A, B).startswith(f"{B} {reason}")
    assert refusal(server, B, A).startswith(f"{B} {reason}")


@pytest.mark.linux61
def test_port_below_a_device_of_another_namespace_is_refused(server: Namespace) -> None:
    with own_namespaces() as make:
        server.ip(f"link add on0 link {A} netns {make('c').name} type macvlan")
        assert refusal(server, A, B).startswith(f"{A} has the upper device on0 in ")


@pytest.mark.linux61
def test_port_with_an_xdp_program_is_refused(server: Namespace) -> None:
    server.ip(f"link set {A} mtu 1500")
    server.exec(f"ethtool -L {B} rx 4")  # A veth needs a queue for each one of its peer.
    traffic = programs.load("traffic")
    with (
        inside(server.name),
        programs.attached(traffic.program_fd("bench_pass"), socket.if_nametoindex(B)),
    ):
        assert refusal(server, A, B).startswith(f"{B} has an XDP program")
    traffic.close()


@pytest.fixture
def wrap(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[[str, str], None]:
    """Returns a function that puts a line of shell before a program, to imitate a real driver."""

    def write(program: str, line: str) -> None:
        script = f'#!/bin/sh\nreal="{shutil.which(program)}"\n{line}\nexec "$real" "$@"\n'
        (tmp_path / program).write_text(script)
        (tmp_path / program).chmod(0o755)

    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    return write


@pytest.mark.linux61
def test_port_with_virtual_functions_is_refused(server: Namespace, wrap: Any) -> None:
    lists = {A: "[]", B: '[{"vf":0}]'}
    edits = ";".join(f's/"ifname":"{name}"/&,"vfinfo_list":{lists[name]}/' for name in lists)
    wrap("ip", f"""[ "$2" = -d ] && "$real" "$@" | sed '{edits}' && exit""")
    assert refusal(server, A, B).startswith(f"{B} has virtual functions")


@pytest.mark.linux61
def test_busy_channels_name_irdma_and_ports_are_restored(server: Namespace, wrap: Any) -> None:
    before = settings_of(server)
    wrap("ethtool", '[ "$1" = -L ] && echo "netlink error: Device or resource busy" >&2 && exit 1')
    assert "modprobe -r irdma" in refusal(server, A, B)
    assert settings_of(server) == before


@pytest.mark.parametrize(("cpu", "channels"), [(3, 4), (2, 3), (4, 1)])
def test_sender_gets_the_queue_of_its_cpu_or_uses_af_xdp(
    server: Namespace, monkeypatch: pytest.MonkeyPatch, cpu: int, channels: int
) -> None:
    """A veth with four queues stands in for mlx5, on a machine that need not have this CPU."""
    monkeypatch.setattr(ports, "QUEUE_PER_CPU", {"veth"})
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: {cpu})
    monkeypatch.setattr(os, "sched_setaffinity", lambda *_: None)
    if cpu >= channels:  # Live frames must not be used, even on a kernel that allows them.
        for module in ("bench.nic.rounds", "bench.veth.sender"):
            monkeypatch.setattr(f"{module}.send_method", lambda: LIVE)
        monkeypatch.delattr(Sender, "_send_live")
    before = settings_of(server)
    with inside(server.name), rounds.cabled((A, B), 1, QUICK) as (bench, setting):
        assert setting.world.call(SENDER, ports.Port.read, A).channels["tx"] == channels
        assert setting.world.call(HOST, ports.Port.read, B).channels["rx"] == 1
        link = bench._link
        assert link.method == (send_method() if cpu < channels else XSK)
        link.prepare(QUICK.sessions, 1, ETH_LEN)
        with link.sending(1000):
            wait_for(lambda: link.counts().sent, "a frame")
    assert settings_of(server) == before


@pytest.mark.linux61
def test_speed_is_that_of_a_real_link(server: Namespace) -> None:
    server.ip(f"link add on0 link {B} type macvlan")  # It reports the speed of the veth.
    server.ip("link add br0 type bridge")
    speeds = [server.run(ports.speed_mbps, name) for name in ("on0", B, "br0", "lo")]
    assert speeds == [10_000, None, None, None]


@pytest.mark.parametrize(("speed_mbps", "marks"), [(1000, 2), (10_000, 0)])
@pytest.mark.linux61
def test_table_marks_the_rates_that_fill_the_link(
    capsys: pytest.CaptureFixture[str], speed_mbps: int, marks: int
) -> None:
    assert round(rounds.line_rate_kpps(1000, ETH_LEN) * 1e3) == 1_488_095
    rates = {"ours-xdp": (970.0, rounds.GUE_LEN), "reflector": (970.0, ETH_LEN)}
    results = {
        name: rounds.Measured(
            [kpps], [5000.0], [100.0], frames=1, mode="copy",
            link_kpps=rounds.line_rate_kpps(speed_mbps, outer_len),
        )
        for name, (kpps, outer_len) in (rates | {"testpmd": (1480.0, ETH_LEN)}).items()
    }  # fmt: skip
    command.show([command.row(name, results, "igb", QUICK) for name in results])
    table, note, _ = capsys.readouterr().out.partition(command.LINK_NOTE)
    assert (table.count("(link)"), bool(note)) == (marks, bool(marks))


@pytest.mark.linux61
def test_names_that_are_not_two_ethernet_ports_are_refused(server: Namespace) -> None:
    assert "named twice" in refusal(server, B, "spare")
    assert "no interface 'typo'" in refusal(server, A, "typo")
    assert "lo is no Ethernet port" in refusal(server, "lo", B)


@pytest.mark.linux61
def test_ports_without_a_cable_get_only_probes_and_are_restored(server: Namespace) -> None:
    """Each port leads to a stranger instead of to the other port."""
    server.ip("link add other type veth peer name stranger")
    server.exec("sysctl -qw net.ipv6.conf.all.disable_ipv6=1")
    server.ip("link set stranger up")
    before = settings_of(server)
    with server.run(socket.socket, socket.AF_PACKET, socket.SOCK_RAW) as tap:
        tap.bind((B, ETH_P_ALL))
        process = start(server, rounds.Effort(timeout_s=NEVER_S), A, "other")
        _, error = process.communicate(timeout=WAIT_TIMEOUT_S)
        tap.setblocking(False)
        kinds = set()
        with suppress(BlockingIOError):
            while True:
                kinds.add(int.from_bytes(tap.recv(2048)[12:14]))
    assert (process.returncode, error.count("\n")) == (2, 1)
    assert f"{A} and other did not reach each other" in error
    assert kinds <= {checks.PROBE_ETHERTYPE}
    assert settings_of(server) == before
    assert stale_resources(process.pid) == []


def test_each_forwarder_is_measured_and_checked(server: Namespace, tmp_path: Path) -> None:
    before, path = settings_of(server), tmp_path / "nic.json"
    process = start(server, QUICK, A, B, "--json", str(path))
    output, error = process.communicate(timeout=WAIT_TIMEOUT_S)
    assert (process.returncode, error) == (0, ""), output
    zero_copy, *rows = json.loads(path.read_text())["rows"]
    assert "does not support zero-copy" in zero_copy["note"]
    assert [row.get("mode") for row in rows] == ["copy", "native XDP", *["copy"] * 4], output
    assert [row["own_tcp_arrives"] for row in rows] == [True] * 5 + [False]
    assert [row.get("peer") for row in rows] == [rows[-1]["forwarder"]] * 5 + [None]
    for row in rows:
        assert (row["driver"], row["unit"]) == ("veth", "kpps")
        assert row["frames"] > 0
        assert row["paced_lost"] <= row["paced_sent"]
    assert settings_of(server) == before
    assert stale_resources(process.pid) == []


@pytest.mark.parametrize("how", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL], ids=str)
def test_ports_are_restored_after_a_signal_under_load(server: Namespace, how: int) -> None:
    before = settings_of(server)
    process = start(server, rounds.Effort(1, 1.0, 1 << 12, WAIT_TIMEOUT_S), A, B)

    def is_loaded() -> bool:
        assert process.poll() is None, process.communicate()
        shown = subprocess.run(
            ["ip", "-n", f"xgbench{process.pid}-{HOST}", "-j", "-s", "link", "show", B],
            capture_output=True, check=False,
        )  # fmt: skip
        links = json.loads(shown.stdout or "[]")
        return any(link["stats64"]["rx"]["packets"] > 1000 for link in links)

    wait_for(is_loaded, "the load", poll_s=0.1)
    # testpmd does this, but it may not be installed.
    promiscuous = ["ip", "-n", f"xgbench{process.pid}-{SENDER}", "link", "set", A, "promisc", "on"]
    subprocess.run(promiscuous, check=True)
    os.killpg(process.pid, how)
    # The guardian has the same standard error, so this also waits for it.
    _, error = process.communicate(timeout=WAIT_TIMEOUT_S)
    expected = (-how, "") if how == signal.SIGKILL else (1, f"{command.INTERRUPTED}\n")
    assert (process.returncode, error) == expected
    assert settings_of(server) == before
    assert stale_resources(process.pid) == []


@pytest.mark.full
def test_dpdk_peer_writes_the_specified_bytes(server: Namespace) -> None:
    """It leaves its XDP program attached, and `cabled` must restore both ports all the same."""
    if reason := standalone.DPDK.missing():
        raise MissingError(reason)
    with inside(server.name), rounds.cabled((A, B), 1, QUICK) as (_, setting):
        link = Link(setting.world, [setting.traffic], [setting.cpu], setting.ends)
        with standalone.DPDK.start(setting) as running:
            checks.Samples(link, is_tunnelled=True).check(WAIT_TIMEOUT_S, running.check)


@contextmanager
def flipping_the_last_bit(setting: Setting) -> Iterator[Running]:
    """Swaps the MAC addresses as a reflector does, but damages the long frames."""
    stopping = threading.Event()

    def reflect() -> None:
        while not stopping.is_set():
            with suppress(TimeoutError):
                frame = port.recv(2048)
                last = frame[-1] ^ (len(frame) > 1000)
                port.send(frame[6:12] + frame[:6] + frame[12:-1] + bytes([last]))

    with setting.world.call(HOST, socket.socket, socket.AF_PACKET, socket.SOCK_RAW) as port:
        port.bind((B, checks.ETH_P_IP))
        port.settimeout(0.1)
        thread = threading.Thread(target=reflect)
        thread.start()
        try:
            yield Running()
        finally:
            stopping.set()
            thread.join()


@pytest.mark.linux61
def test_checks_notice_a_damaged_frame_and_missing_traffic(server: Namespace) -> None:
    with inside(server.name), rounds.cabled((A, B), 1, QUICK) as (bench, setting):
        result = rounds.Measured()
        bench.turn(Forwarder("bad", rounds.SINK, flipping_the_last_bit, outer_len=ETH_LEN), result)
        assert str(result.failure).startswith("a packet of 1025 bytes is damaged")
        assert command.row("bad", {"bad": result}, "veth", QUICK)["failed"]
        link = Link(setting.world, [setting.traffic], [setting.cpu], setting.ends)
        samples = checks.Samples(link, is_tunnelled=False)
        checks.own_tcp(link, WAIT_TIMEOUT_S)
        with forwarders.dropping(setting), pytest.raises(checks.CheckError, match="no packet"):
            samples.check(NEVER_S, lambda: None)
        with forwarders.macswap(setting):  # This program also returns the host's own packets.
            samples.check(WAIT_TIMEOUT_S, lambda: None)
            with pytest.raises(checks.CheckError, match="own TCP traffic does not arrive"):
                checks.own_tcp(link, NEVER_S)
