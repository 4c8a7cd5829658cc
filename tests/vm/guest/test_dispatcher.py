# SPDX-License-Identifier: BSD-2-Clause
"""Tests this package's XDP program in libxdp's dispatcher, before and after xdp-filter."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import pytest

from pyxdp_gossip.addresses import Address
from pyxdp_gossip.agent.dataplane.detach import detach_all
from pyxdp_gossip.cli.doctor.checks import build_context
from pyxdp_gossip.cli.doctor.network import program
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.bpf import dispatcher, links, mounts
from pyxdp_gossip.linux.bpf.libbpf import BpfObject
from pyxdp_gossip.linux.bpf.libxdp import lib
from tests.golden.world import CLIENTS
from tests.kernel.dataplane_fixture import DEVICE, host_under_test, successor
from tests.kernel.namespaces import Namespace
from tests.kernel.xsk_link import until
from tests.vm.guest.filter_program import FILTER, names, xdp_filter
from tests.vm.guest.host_link import Ends, Link, first, linked, stray_datagram

FIRST: Final = 5  # This priority runs before that of xdp-filter, which is 10.
MANY: Final = 50  # A number of frames.
PAUSE_S: Final = 0.002


@contextmanager
def refused(host: Namespace, address: Address) -> Iterator[None]:
    """Makes xdp-filter drop the packets from an address during the block."""
    words = ["ip", "--mode", "src", str(address)]
    xdp_filter(host, *words)
    yield
    xdp_filter(host, *words, "--remove")


class Sender:
    """Sends a frame repeatedly until it is stopped, and discards the frames that return.

    Unread frames would use up the far NIC's buffers. QEMU then holds back the host's TX queue,
    whose watchdog logs an error.
    """

    def __init__(self, link: Link, frame: bytes) -> None:
        self._link = link
        self._frame = frame
        self._sent = 0
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self) -> None:
        while not self._stopped.wait(PAUSE_S):
            self._link.far.send(self._frame)
            self._sent += 1
            while self._link.far.receive(0):
                pass

    def wait_for(self, count: int) -> None:
        """Waits until `count` more frames have been sent."""
        goal = self._sent + count
        until(lambda: self._sent >= goal)

    def stop(self) -> int:
        """Stops sending, and returns the number of frames sent."""
        self._stopped.set()
        self._thread.join()
        return self._sent


@pytest.fixture
def filtered(host_link: Ends) -> Iterator[Ends]:
    """Yields a link whose host interface runs xdp-filter, which passes everything."""
    inside, _ = host_link
    xdp_filter(inside, "load", "--policy", "allow", DEVICE)
    yield host_link
    xdp_filter(inside, "unload", DEVICE)
    assert links.attached_mode(inside.run(netlink.link, DEVICE).index) is None


def program_on(host: Namespace) -> int:
    """Returns the id of the program that is attached to the driver, which is the dispatcher."""
    [link] = json.loads(host.ip(f"-j -d link show dev {DEVICE}"))
    return int(link["xdp"]["prog"]["id"])


def dropped(host: Namespace) -> int:
    """Returns how many packets xdp-filter has dropped."""
    found = re.search(r"XDP_DROP +([\d,]+) pkts", xdp_filter(host, "status"))
    assert found
    return int(found[1].replace(",", ""))


@pytest.mark.parametrize(
    ("priority", "order"),
    [
        pytest.param(None, f"{FILTER}, xg_entry", marks=pytest.mark.core),
        (FIRST, f"xg_entry, {FILTER}"),
    ],
    ids=["behind", "before"],
)
def test_dispatcher_forwards_strays_beside_xdp_filter(
    filtered: Ends, priority: int | None, order: str
) -> None:
    inside, _ = filtered
    stray = first("stray_forwarded")
    with linked(filtered, "xdp", run_priority=priority) as link:
        assert names(inside) == order
        link.check(stray)
        with refused(inside, CLIENTS[4]):
            if priority == FIRST:
                link.check(stray)
                assert dropped(inside) == 0
                link.check(first("passed_syn"))
            else:
                link.far.send(stray.frame)
            until(lambda: dropped(inside) == 1)
        assert link.host.plane.reports.statistics()["stray_forwarded"] == (
            2 if priority == FIRST else 1
        )
    assert names(inside) == FILTER


def test_dispatcher_keeps_forwarding_while_xdp_filter_loads_and_unloads(host_link: Ends) -> None:
    inside, _ = host_link
    stray = first("stray_forwarded")
    with linked(host_link, "xdp", run_priority=FIRST) as link:
        assert names(inside) == "xg_entry"
        xdp_filter(inside, "load", "--policy", "allow", DEVICE)
        assert names(inside) == f"xg_entry, {FILTER}"
        link.check(stray)
        xdp_filter(inside, "unload", DEVICE)
        assert names(inside) == "xg_entry"
        link.check(stray)


def test_dispatcher_takeover_by_the_next_agent_loses_no_packet(filtered: Ends) -> None:
    inside, _ = filtered
    stray = stray_datagram()
    with linked(filtered, "xdp") as link:
        before = link.host.plane.reports.statistics()
        sender = Sender(link, stray.frame)
        with successor(link.host) as after:
            sender.wait_for(MANY)
            inside.run(after.plane.attach_packets)
            assert names(inside) == f"{FILTER}, xg_entry"
            sender.wait_for(MANY)
            sent = sender.stop()
            until(lambda: after.plane.reports.statistics().since(before)["stray_forwarded"] == sent)
    assert names(inside) == FILTER


def test_dispatcher_is_rebuilt_for_another_priority_and_for_new_queues(filtered: Ends) -> None:
    inside, _ = filtered
    with linked(filtered, "xdp") as link, successor(link.host, run_priority=FIRST) as after:
        inside.run(after.plane.attach_packets)
        assert names(inside) == f"xg_entry, {FILTER}"
        before = program_on(inside)
        inside.run(after.plane.attachments.renew_program, after.plane.uplinks[0])
        assert names(inside) == f"xg_entry, {FILTER}"
        assert program_on(inside) != before


def test_run_priority_moves_the_program_into_a_dispatcher(host_link: Ends) -> None:
    inside, _ = host_link
    with linked(host_link, "xdp") as link, successor(link.host, run_priority=FIRST) as after:
        assert names(inside) == "xg_redirect"
        inside.run(after.plane.attach_packets)
        assert names(inside) == "xg_entry"
        Link(after, link.far).check(first("stray_forwarded"))
    assert links.attached_mode(inside.run(netlink.link, DEVICE).index) is None


def test_dispatcher_detached_by_another_tool_is_detected(filtered: Ends) -> None:
    inside, _ = filtered
    with linked(filtered, "xdp") as link:
        plane, [uplink] = link.host.plane, link.host.plane.uplinks
        assert inside.run(plane.has_interface, uplink)
        inside.ip(f"link set {DEVICE} xdp off")
        assert not inside.run(plane.has_interface, uplink)
        inside.run(plane.release_interface, uplink)
        xdp_filter(inside, "load", "--policy", "allow", DEVICE)
        inside.run(plane.attach_packets)
        assert inside.run(plane.has_interface, uplink)


@pytest.fixture
def pinned(filtered: Ends) -> Iterator[Path]:
    """Yields the pin of an XDP program that can serve as `next_program`."""
    pin = mounts.BPFFS / "xg-another"
    with closing(BpfObject("xsk_all")) as other:
        assert lib.bpf_obj_pin(other.program_fd("xg_to_socket"), bytes(pin)) == 0
    yield pin
    pin.unlink()


def test_dispatcher_refuses_skb_mode_and_next_program(filtered: Ends, pinned: Path) -> None:
    inside, _ = filtered
    refusals: dict[str, dict[str, Any]] = {
        r'set \[dataplane\] mode = "auto"': {"mode": "skb"},
        "`xdp-loader load`": {"next_program": pinned},
    }
    for message, changes in refusals.items():
        with host_under_test(inside, **changes) as host, pytest.raises(HostError, match=message):
            inside.run(host.plane.attach_packets)


def test_detach_removes_a_killed_agents_program_from_the_dispatcher(filtered: Ends) -> None:
    inside, _ = filtered
    with linked(filtered, "xdp") as link:
        inside.run(link.host.plane.abandon)
        assert names(inside) == f"{FILTER}, xg_entry"
        assert "the XDP program" in inside.run(detach_all, link.host.plane.settings.config)
        assert names(inside) == FILTER


def evaluate(host: Namespace, expression: str, *through: str, **environment: str) -> str:
    """Evaluates an expression on `dispatcher` in a new process, and returns its result or error."""
    script = f"""
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.bpf import dispatcher
from pyxdp_gossip.errors import HostError
index = netlink.link("{DEVICE}").index
try:
    print({expression})
except HostError as error:
    print(error)
"""
    words = ["nsenter", f"--net=/run/netns/{host.name}", *through, sys.executable, "-c", script]
    done = subprocess.run(
        words, env={**os.environ, **environment}, capture_output=True, text=True, check=False
    )
    return done.stdout.strip() or done.stderr


def test_dispatcher_reports_an_old_libxdp_and_missing_privileges(filtered: Ends) -> None:
    inside, _ = filtered
    there, possible = "dispatcher.mode_on(index)", "dispatcher.obstacle()"
    assert evaluate(inside, f"{there}, {possible}") == "native"
    # This selects the machine's own libxdp: 1.3.1 on Debian 12, and 1.5.4 on Debian 13.
    older = {"LD_LIBRARY_PATH": ""}
    assert evaluate(inside, possible, **older) == dispatcher.OLD_LIBRARY
    assert evaluate(inside, there, **older) in ("native", dispatcher.NEWER_DISPATCHER)
    less = ("setpriv", "--bounding-set", "-sys_admin")
    assert evaluate(inside, there, *less) == dispatcher.NO_PRIVILEGE
    assert evaluate(inside, possible, *less) == dispatcher.NO_PRIVILEGE


def test_doctor_reports_an_existing_dispatcher(filtered: Ends) -> None:
    inside, _ = filtered
    with host_under_test(inside) as host:
        config = host.plane.settings.config
        patient = replace(inside.run(build_context, None, DEVICE), config=config)
        [found] = inside.run(lambda: list(program(patient)))
        assert found.state == "ok"
        assert found.text.startswith("libxdp's dispatcher")
        assert f"{FILTER} (id " in found.text
