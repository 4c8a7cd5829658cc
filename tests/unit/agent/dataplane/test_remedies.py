# SPDX-License-Identifier: BSD-2-Clause
"""Follows every remedy of the agent and of `doctor` on described devices, until none is left."""

from __future__ import annotations

import errno
import mmap
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import cache
from itertools import pairwise
from typing import Final
from unittest.mock import Mock

import pytest

from pyxdp_gossip.agent.dataplane.checks import host_settings
from pyxdp_gossip.agent.dataplane.loops.xsk_loops import NoLoop, plan_for
from pyxdp_gossip.agent.network.rx_queues import RxQueueMonitor
from pyxdp_gossip.agent.startup import log_attachment
from pyxdp_gossip.capabilities.report import DeviceFacts, native_xdp
from pyxdp_gossip.cli.doctor.host import features
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.linux import netlink
from pyxdp_gossip.linux.drivers.native_xdp import obstacles, remedy

QUEUES: Final = 8
MTU_MAX: Final = {
    "ena": 3498, "gve": 2032, "hv_netvsc": 3506, "i40e": 3046, "ice": 3046, "igb": 3046,
    "igc": 1500, "ixgbe": 3050, "mana": 3506, "sfc": 3530,
}  # fmt: skip
DEVICES: Final = [
    *((driver,) for driver in (*MTU_MAX, "mlx5_core")),
    *(("bond", port) for port in ("i40e", "ice", "igc", "ixgbe", "mlx5_core", "sfc")),
    *(("hv_netvsc", function) for function in ("mana", "mlx5_core")),
]


@dataclass(frozen=True, slots=True)
class Host:
    """The settings that a remedy can change. They begin with the drivers' defaults.

    Attributes:
        drivers: The interface's driver, and then that of the device below it.
    """

    drivers: tuple[str, ...]
    mtu: int
    has_group: bool
    queues: int = QUEUES
    has_lro: bool = True
    is_striding: bool = True
    mode: str = "auto"
    on_stop: str = "leave"

    @property
    def links(self) -> list[netlink.Link]:
        return [
            netlink.Link(2, f"eth{n}", bytes(6), self.mtu, True, driver, *[self.queues] * 2, QUEUES)
            for n, driver in enumerate(self.drivers)
        ]

    @property
    def attached(self) -> str:
        """The mode that results, by the drivers' functions that the notes on drivers name."""
        is_refused = any(
            self.mtu > MTU_MAX.get(driver, self.mtu)
            or (driver in ("ena", "gve") and self.queues > QUEUES // 2)
            or (driver == "hv_netvsc" and self.has_lro)
            for driver in self.drivers
        )
        return "skb" if is_refused or self.mode == "skb" else "native"

    @property
    def config(self) -> Config:
        return Config.from_dict({
            "host": {"interface": "eth0", "on_stop": self.on_stop},
            "gossip": {"insecure": True} | ({} if self.has_group else {"members": ["10.8.0.11"]}),
            "dataplane": {"mode": self.mode},
        })  # fmt: skip


ACTIONS: Final[dict[str, Callable[[Host, str], Host]]] = {
    r"dev eth0 mtu (\d+)": lambda host, value: replace(host, mtu=int(value)),
    r"-L eth0 \w+ (\d+)": lambda host, value: replace(host, queues=int(value)),
    r"-K eth0 lro off": lambda host, _: replace(host, has_lro=False),
    r"rx_striding_rq off": lambda host, _: replace(host, is_striding=False),
    r'mode = "(\w+)"': lambda host, value: replace(host, mode=value),
    r'on_stop = "(\w+)"': lambda host, value: replace(host, on_stop=value),
}


def advice_for(host: Host, patch: pytest.MonkeyPatch) -> Iterator[str]:
    """Yields the advice of the agent's log, of `status` and of `doctor`."""
    (device, *ports), config = host.links, host.config
    patch.setattr(netlink, "lowest_devices", lambda _: [port.name for port in ports])
    patch.setattr(host_settings, "xdp_ports", lambda _: ports)
    patch.setattr(netlink, "private_flags", lambda _: {"rx_striding_rq": host.is_striding})
    plane, log, uplink = Mock(), Mock(), Mock(link=device, device=device)
    plane.settings.config = config
    plan = plan_for(device, "skb" if host.attached == "skb" else "copy")
    plane.xsk.loops.missing = plan if isinstance(plan, NoLoop) else None
    fell_back = host.attached == "skb" and host.mode == "auto"
    refusal = f"refused; {remedy(device, errno.EINVAL, ports)}" * fell_back
    plane.attachments.for_uplink.return_value = Mock(refused_native=refusal, is_dispatched=False)
    log_attachment(plane, uplink, log)
    yield from (call.kwargs["text"] for call in log.warning.call_args_list)
    if fault := RxQueueMonitor(uplink, plane, log, Mock()).fault:
        yield fault.remedy
    setup = host_settings.Setup(uplink, host.attached, config, 4, ())
    for check in (host_settings.driver, host_settings.hidden_headers):
        yield from (fault.remedy for fault in check(setup))
    facts = DeviceFacts(
        "eth0", device.kind, "7.3", QUEUES, True, None, "", "", obstacles=obstacles(device, ports)
    )
    context = Mock(config=config, link=device, features=Mock(all=[native_xdp(facts)]))
    yield from (finding.remedy for finding in features(context) if finding.state != "ok")


def follow(host: Host, advice: str) -> list[Host]:
    """Returns the host after each of the advice's alternatives that changes a setting."""
    results = []
    for alternative in advice.split(", or "):
        changed = host
        for pattern, action in ACTIONS.items():
            for value in re.findall(pattern, alternative):
                changed = action(changed, value)
        results += [changed] * (changed != host)
    return results


@pytest.mark.parametrize("has_group", [True, False])
@pytest.mark.parametrize("drivers", DEVICES, ids="-".join)
def test_remedies_end_and_never_lead_back_to_an_earlier_mode(
    monkeypatch: pytest.MonkeyPatch, drivers: tuple[str, ...], has_group: bool
) -> None:
    monkeypatch.setattr(mmap, "PAGESIZE", 4096)
    advice_of = cache(lambda host: list(advice_for(host, monkeypatch)))

    def walk(*path: Host) -> None:
        host = path[-1]
        assert host not in path[:-1], path
        assert sum(a.attached != b.attached for a, b in pairwise(path)) <= 1, path
        for advice in advice_of(host):
            results = follow(host, advice)
            assert results, f"`{advice}` changes nothing on {host}"
            for result in results:
                walk(*path, result)

    for mtu in (1500, 9000):
        walk(Host(drivers, mtu, has_group))
