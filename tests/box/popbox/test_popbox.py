# SPDX-License-Identifier: BSD-2-Clause
"""Tests the box itself: its set-up, its methods and its clean-up."""

import os
import resource
import subprocess
import sys
import threading
from collections.abc import Callable
from pathlib import Path

import pytest

from pyxdp_gossip.popbox import Box, BoxError, cgroups, leftovers, proxy
from pyxdp_gossip.popbox.crowd import Crowd
from pyxdp_gossip.popbox.phase import DemoOptions, Phase
from pyxdp_gossip.popbox.processes import PACKAGE_PARENT
from tests.box.families import ipv4_first, ipv6_first
from tests.box.host_commands import set_tcp_syncookies
from tests.box.kept import MakeBox
from tests.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_box")]
Fetch = Callable[[Box, int, int], list[int]]

OTHER_BOX = """
import sys
from pyxdp_gossip.popbox import Box
with Box(hosts=2, clients=1) as box:
    print("up", flush=True)
    sys.stdin.read()
"""
# The main thread waits in the kernel, where SIGSTOP does not wake it, until the FIFO is opened.
BLOCKED = """
import os, sys, threading, time
threading.Thread(target=time.sleep, args=(3600,)).start()
opening = os.POSIX_SPAWN_OPEN, 0, sys.argv[1], os.O_RDONLY, 0
os.posix_spawnp("true", ["true"], {}, file_actions=[opening])
"""


def other_process() -> subprocess.Popen[str]:
    """Starts a process that creates a box, and then waits for the end of its input."""
    process = subprocess.Popen(
        [sys.executable, "-c", OTHER_BOX],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        env={**os.environ, "PYTHONPATH": str(PACKAGE_PARENT)},
    )
    assert process.stdout is not None
    assert process.stdout.readline() == "up\n"
    return process


def processes_in(namespace: str) -> list[int]:
    """Returns the ids of the processes in a network namespace."""
    inode = Path(f"/run/netns/{namespace}").stat().st_ino
    found = []
    for entry in Path("/proc").iterdir():
        try:
            if entry.name.isdigit() and (entry / "ns/net").stat().st_ino == inode:
                found.append(int(entry.name))
        except OSError:
            continue
    return found


def traces(pid: int) -> list[str]:
    """Returns the mounts, namespaces, cgroups and folders that belong to a process's box."""
    names = (f"xg{pid}-", f"box-{pid}", f"/xg{pid}")
    mounts = Path("/proc/mounts").read_text().splitlines()
    found = [line for line in mounts if any(name in line for name in names)]
    found += [path.name for path in Path("/run/netns").iterdir() if f"xg{pid}-" in path.name]
    places = (leftovers.box_cgroup(pid), leftovers.pin_folder(pid), leftovers.run_folder(pid))
    return found + [str(place) for place in places if place.exists()]


def root_links() -> set[str]:
    return {path.name for path in Path("/sys/class/net").iterdir()}


def test_box_leaves_nothing_behind() -> None:
    links = root_links()
    with Box(hosts=3, clients=2) as box:
        assert len([trace for trace in traces(os.getpid()) if trace.startswith("xg")]) == 6

        def of_hosts() -> list[int]:
            return [pid for host in box.host_ids for pid in processes_in(box.host_namespace(host))]

        wait_for(lambda: len(of_hosts()) == 6, "a master and a worker on each host")
        members = of_hosts()
        assert root_links() == links, "all links are inside the box"
    assert traces(os.getpid()) == []
    assert [pid for pid in members if not cgroups.has_ended(pid)] == []
    assert root_links() == links


def test_box_leaves_nothing_behind_after_an_exception() -> None:
    def fail() -> None:
        with Box(hosts=2) as box:
            box.start_on_client(1, "sleep", ["sleep", "600"])
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        fail()
    assert traces(os.getpid()) == []


def test_box_leaves_nothing_behind_after_a_failed_set_up(monkeypatch: pytest.MonkeyPatch) -> None:
    def broken_proxy(*_: object) -> list[tuple[str, list[str], int]]:
        return [("nginx", ["sh", "-c", "echo no such luck >&2; exit 3"], 80)]

    monkeypatch.setattr(proxy, "proxy_commands", broken_proxy)
    with pytest.raises(BoxError, match="nginx of host 1 exited with status 3: no such luck"):
        Box(hosts=2).__enter__()
    assert traces(os.getpid()) == []


def test_crashed_box_is_removed_by_the_next_box() -> None:
    crashed = other_process()
    with leftovers._global_lock():  # Otherwise a concurrent test could remove the box first.
        crashed.kill()
        crashed.communicate()
        assert traces(crashed.pid) != []
        orphans = processes_in(f"xg{crashed.pid}-h1")
        assert orphans != []
    with Box(hosts=2):
        assert traces(crashed.pid) == []
        assert [pid for pid in orphans if not cgroups.has_ended(pid)] == []


def test_box_of_a_live_process_is_not_removed() -> None:
    other = other_process()
    try:
        before = traces(other.pid)
        with Box(hosts=2):
            assert traces(other.pid) == before
    finally:
        other.communicate()
    assert other.returncode == 0
    assert traces(other.pid) == []


def test_box_of_another_container_is_not_removed() -> None:
    """Only the cgroup of such a box is visible here. Its process id means nothing."""
    unused_pid = int(Path("/proc/sys/kernel/pid_max").read_text()) + os.getpid()
    cgroup = leftovers.box_cgroup(unused_pid)
    cgroup.mkdir()
    try:
        with Box(hosts=2):
            assert cgroup.exists()
    finally:
        cgroups.remove(cgroup)


def test_stale_cgroup_with_the_same_process_id_is_replaced() -> None:
    leftovers.box_cgroup(os.getpid()).mkdir()
    with Box(hosts=2):
        pass
    assert traces(os.getpid()) == []


def test_second_box_in_one_process_is_refused(make_box: MakeBox, fetch: Fetch) -> None:
    box = make_box(hosts=2)
    with pytest.raises(BoxError, match="already has a box"):
        Box(hosts=2).__enter__()
    assert set(fetch(box, 4, 4)) <= {1, 2}


@pytest.mark.parametrize("kind", ["nginx", "haproxy"])
@ipv6_first
def test_each_host_answers_on_the_vip(
    make_box: MakeBox, fetch: Fetch, kind: str, family: int
) -> None:
    box = make_box(hosts=2, proxy=kind)
    for host in (1, 2):
        box.set_next_hops([host])
        assert fetch(box, family, 2) == [host, host]


@pytest.mark.parametrize("kind", ["plain", "group", "resilient"])
@ipv4_first
def test_next_hop_change_takes_effect(
    make_box: MakeBox, fetch: Fetch, kind: str, family: int
) -> None:
    box = make_box(hosts=3)
    box.set_next_hops([1, 2], kind)
    assert set(fetch(box, family, 32)) == {1, 2}
    box.set_next_hops([3], kind)
    assert set(fetch(box, family, 8)) == {3}
    box.set_next_hops([2, 3, 1], kind)
    # A resilient group moves a bucket that is in use only after a long idle time.
    if kind == "resilient":
        assert set(fetch(box, family, 8)) <= {1, 2, 3}
    else:
        assert set(fetch(box, family, 60)) == {1, 2, 3}


@pytest.mark.full
def test_next_hop_kinds_can_replace_each_other(make_box: MakeBox, fetch: Fetch) -> None:
    box = make_box(hosts=3)
    for hosts, kind in (
        ([1, 2], "group"),
        ([2, 3], "plain"),
        ([3, 1], "resilient"),
        ([2], "plain"),
    ):
        box.set_next_hops(hosts, kind)
        for family in (4, 6):
            assert set(fetch(box, family, 8)) <= set(hosts)


@pytest.mark.full
def test_connections_survive_while_nothing_changes(make_box: MakeBox) -> None:
    box = make_box(hosts=3, clients=2)
    with Crowd(box, connections=41, seed=1) as crowd:
        crowd.wait_ready()
        result = crowd.finish()
    assert (result.connections, result.broken, result.wrong_bytes) == (41, 0, 0)
    seen = box.observed()
    assert seen.syn_acks == 41
    assert (seen.resets, seen.misdelivered, seen.flows_full) == (0, 0, 0)


@ipv6_first
def test_removing_a_next_hop_breaks_connections_without_gossip(
    make_box: MakeBox, family: int
) -> None:
    box = make_box(hosts=4, ipv6=family == 6)
    with Crowd(box, connections=160, seed=1) as crowd:
        crowd.wait_ready()
        before = box.observed()
        assert before.resets == 0
        box.set_next_hops([1, 2, 3])
        result = crowd.finish()
    seen = box.observed() - before
    assert result.broken > 160 // 4, "the owner removed was one of four"
    assert result.broken_owner_died == 0
    assert seen.resets >= result.reasons["ConnectionResetError"]
    assert seen.misdelivered >= seen.resets // 2, "a reset comes from a host that is no owner"


def test_killed_host_breaks_only_its_own_connections(make_box: MakeBox) -> None:
    box = make_box(hosts=4)
    with Crowd(box, connections=80, seed=1) as crowd:
        crowd.wait_ready()
        members = processes_in(box.host_namespace(2))
        box.kill_host(2)
        crowd.host_died(2)
        result = crowd.finish()
    assert result.broken == 0
    assert 0 < result.broken_owner_died < 80
    assert [pid for pid in members if not cgroups.has_ended(pid)] == []
    assert box.live_hosts() == [1, 3, 4]
    assert box.observed().resets == 0, "a host without power says nothing"
    with pytest.raises(BoxError, match="host 2 is dead"):
        box.kill_host(2)


@pytest.mark.full
def test_killed_host_boots_without_its_earlier_sockets(make_box: MakeBox, fetch: Fetch) -> None:
    box = make_box(hosts=2)
    box.set_next_hops([2])
    with Crowd(box, connections=10, seed=1) as crowd:
        crowd.wait_ready()
        box.kill_host(2)
        crowd.host_died(2)
        crowd.finish()
    with pytest.raises(BoxError, match="host 1 is not dead"):
        box.boot_host(1)
    box.boot_host(2)
    show = ["ss", "-Htan", "state", "connected"]
    assert box.run_in(box.host_namespace(2), show) == ""
    assert fetch(box, 4, 2) == fetch(box, 6, 2) == [2, 2]
    box.start_agents()
    assert box.agent_stats(1)["members"]["2"] == "alive"


@pytest.mark.full
def test_connections_that_broke_before_their_owner_died_count_as_broken(make_box: MakeBox) -> None:
    box = make_box(hosts=3)
    with Crowd(box, connections=60, seed=1) as crowd:
        crowd.wait_ready()
        box.set_next_hops([2, 3, 1])
        while crowd.broken_so_far() < 60:  # The client reports four times a second.
            crowd.wait_report()
        box.kill_host(2)
        crowd.host_died(2)
        result = crowd.finish()
    assert (result.broken, result.broken_owner_died) == (60, 0)


def test_box_mtu_fits_a_full_packet_with_outer_headers(make_box: MakeBox) -> None:
    box = make_box(hosts=2, proxy="none")
    for namespace, link in (
        (box.host_namespace(1), "eth0"),
        (box.router_namespace(), "h1"),
        (box.router_namespace(), "pop"),
    ):
        assert "mtu 1500" in box.run_in(namespace, ["ip", "link", "show", link])


def test_clients_may_open_more_files_than_a_login_shell(make_box: MakeBox) -> None:
    hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (1024, hard_limit))
    box = make_box(hosts=1, proxy="none")
    assert int(box.run_in(box.client_namespace(1), ["sh", "-c", "ulimit -n"])) == hard_limit


def test_syn_cookies_are_set_per_host(make_box: MakeBox) -> None:
    box = make_box(hosts=2, proxy="none", tcp_syncookies={1: 2})
    show = ["cat", "/proc/sys/net/ipv4/tcp_syncookies"]
    assert box.run_in(box.host_namespace(1), show) == "2\n"
    set_tcp_syncookies(box, 2, 0)
    assert box.run_in(box.host_namespace(2), show) == "0\n"


def test_hosts_resolve_each_other_without_static_neighbour_entries(make_box: MakeBox) -> None:
    box = make_box(hosts=2, proxy="none")
    entries = box.run_in(box.host_namespace(1), ["ip", "neigh", "show", "nud", "permanent"])
    assert "10.8.0.1 " in entries
    assert "10.8.0.12" not in entries


@pytest.mark.full
def test_demo_baseline_breaks_over_a_third_of_the_connections() -> None:
    steps: list[str] = []
    result = Phase(DemoOptions(connections=100, changes=2, seed=7), False, steps.append).run()
    assert result.clients.broken > 100 // 3
    assert result.observed.misdelivered > 0
    assert len(steps) == 2 + 5


def test_failed_agent_start_reports_the_agents_error(make_box: MakeBox) -> None:
    box = make_box(hosts=1, proxy="none")
    with pytest.raises(BoxError, match=r"agent of host 1 exited with status 2: .*\[host\] address"):
        box.start_agent(1, {"host": {"address": "wrong"}})


def test_no_thread_of_a_frozen_process_runs(make_box: MakeBox, tmp_path: Path) -> None:
    os.mkfifo(fifo := tmp_path / "fifo")
    argv = [sys.executable, "-c", BLOCKED, str(fifo)]
    process = make_box(hosts=2, proxy="none").start_on_host(1, "blocked", argv)

    def states() -> list[str]:
        tasks = Path(f"/proc/{process.pid}/task").iterdir()
        return sorted((task / "stat").read_text().rpartition(")")[2].split()[0] for task in tasks)

    children = Path(f"/proc/{process.pid}/task/{process.pid}/children")
    wait_for(lambda: states() == ["D", "S"] and children.read_text(), "the wait in the kernel")
    threading.Timer(0.2, fifo.write_text, [""]).start()
    process.freeze()
    assert states() == ["T", "T"]
