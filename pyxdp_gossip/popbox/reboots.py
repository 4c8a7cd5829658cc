# SPDX-License-Identifier: BSD-2-Clause
"""Runs a phase of `demo --bgp`, which reboots each host in turn while BGP updates the router."""

from pyxdp_gossip.popbox.agents import Settings
from pyxdp_gossip.popbox.bgp import TABLE, Bgp, host_config
from pyxdp_gossip.popbox.box import Box
from pyxdp_gossip.popbox.commands import in_namespace, run
from pyxdp_gossip.popbox.crowd import Crowd
from pyxdp_gossip.popbox.phase import CHANGE_INTERVAL_S, Phase
from pyxdp_gossip.popbox.processes import python_command


class RebootPhase(Phase):
    """Withdraws each host, reboots it, and announces it again, as an operator would."""

    # Each connection is replaced after this many requests. It then lasts a second or two, so that a
    # drain finishes quickly.
    requests_each = 8
    # HTTP/3 is skipped. The agent is not notified when an HTTP/3 connection closes, so a drain
    # would take a long time.
    tries_http3 = False
    kills_a_host = False
    restarts_proxies = False

    @property
    def _settings(self) -> Settings:
        return {**super()._settings, "announce": {"table": TABLE}}

    def _start(self, box: Box) -> None:
        self._bgp = Bgp(box)
        self._config = host_config(with_agent=self._with_gossip)
        for host in box.host_ids:
            self._bgp.start_host(host, self._config)
        super()._start(box)
        self._bgp.wait_next_hops(box.host_ids)

    def _change(self, box: Box, crowd: Crowd, number: int) -> None:
        host = box.host_ids[number]
        others = set(box.host_ids) - {host}
        if self._with_gossip:
            config = str(box.agent(host).config)
            drain = python_command("pyxdp_gossip", "drain", "--wait", "--config", config)
            run(f"draining host {host}", [*in_namespace(box.host_namespace(host)), *drain])
            self._counters.add(box.agent_stats(host))
            box.stop_agent(host)
        self._bgp.stop_host(host)
        self._bgp.wait_next_hops(others)
        self._wait(crowd, CHANGE_INTERVAL_S)
        box.kill_host(host)
        box.boot_host(host)
        self._bgp.start_host(host, self._config)
        if self._with_gossip:
            box.start_agent(host, self._settings)
        self._bgp.wait_next_hops(box.host_ids)
        self._wait(crowd, CHANGE_INTERVAL_S)
        self._step(f"{self._name}: host {host} rebooted, {crowd.broken_so_far()} broken")
