# SPDX-License-Identifier: BSD-2-Clause
"""Restores a box to its initial state, so that the next test can use it."""

from pyxdp_gossip.popbox import BoxError, cgroups, commands, leftovers, names
from pyxdp_gossip.popbox.commands import script_in
from tests.box.lab import LabBox

END_CONNECTIONS = """
! command -v nft > /dev/null || nft flush ruleset
ss -HtnK state connected > /dev/null
"""


class ReusableBox(LabBox):
    """A box that several tests use in turn."""

    def restore(self) -> None:
        """Restores the box to its state after set-up, except for the agents and their maps.

        Closes every TCP connection, and kills every process other than agents and proxies. It also
        removes nftables rules, boots dead hosts, and makes all hosts next hops. Addresses, links
        and sysctls are not restored.

        Raises:
            BoxError: A proxy has exited, or the connections cannot be closed. Closing them requires
                a kernel with CONFIG_INET_DIAG_DESTROY.
        """
        for host in self.live_hosts():
            for process in self._proxies[host]:
                if process.popen.poll() is not None:
                    raise BoxError(f"{process.name} has exited")
        self._kill_user_processes()
        clients = [self.client_namespace(client) for client in self.client_ids]
        hosts = [self.host_namespace(host) for host in self.live_hosts()]
        # The clients' connections are closed first, so that their resets also close the hosts' side
        # of each connection.
        for spaces in (clients, [*hosts, self.router_namespace()]):
            what = "closing the connections"
            commands.run_steps([script_in(space, what, END_CONNECTIONS) for space in spaces])
        for host in sorted(self.dead_hosts):
            self.boot_host(host)
            self._observer.host_lives(names.host_address(host).mac)
        self.set_next_hops(self.host_ids)

    def _kill_user_processes(self) -> None:
        """Kills all processes that were started in the box, except for the agents and proxies."""
        for client in self.client_ids:
            cgroups.kill(leftovers.box_cgroup(self._pid) / f"c{client}")
        proxies = [process for some in self._proxies.values() for process in some]
        for location, processes in self._processes.items():
            for process in processes:
                if process not in proxies:
                    process.reap()
            self._processes[location] = [process for process in processes if process in proxies]
