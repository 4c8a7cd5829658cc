# SPDX-License-Identifier: BSD-2-Clause
"""Loads the BPF programs for the router's ports, and reads their counts of the hosts' replies."""

import ipaddress
import struct
from collections.abc import Iterable
from contextlib import closing
from dataclasses import dataclass, fields
from pathlib import Path

from pyxdp_gossip.linux.bpf.libbpf import BpfObject, opened_map, pin_object, possible_cpus
from pyxdp_gossip.linux.bpf.mounts import ensure_bpffs
from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.network import batch


@dataclass(frozen=True, slots=True)
class Observed:
    """Counts of the packets that the hosts have sent to clients since the box was set up.

    The fields are those of `struct counters` in csrc/bpf/observer.bpf.c, in the same order.
    """

    packets: int
    """TCP packets that were sent from a service's VIP and port."""
    syn_acks: int
    resets: int
    misdelivered: int
    """Packets of a live session, other than SYNs, from a host that does not own the session."""
    orphans_answered: int
    """Packets that another host sent to a client after the session's owner was killed."""
    late_resets: int
    """Resets sent after the owner's FIN. They are harmless, as the client was already served."""
    flows_full: int
    """Connections that were not tracked because the flow map was full."""

    def __sub__(self, earlier: "Observed") -> "Observed":
        return Observed(
            **{f.name: getattr(self, f.name) - getattr(earlier, f.name) for f in fields(self)}
        )


def _mac_key(mac: str) -> bytes:
    return bytes.fromhex(mac.replace(":", "")) + bytes(2)


class Observer:
    """The observer's BPF programs for one box, which are pinned in their own folder.

    Args:
        icmp_errors: Whether the hosts' "packet too big" errors pass.
    """

    def __init__(self, folder: Path, icmp_errors: bool) -> None:
        self._folder = folder
        self._program = "observe" if icmp_errors else "observe_and_filter"

    def load(self) -> None:
        """Loads the programs and pins them and their maps."""
        ensure_bpffs(self._folder)
        with closing(BpfObject("observer")) as loaded:
            for name in (self._program, "clear_hash"):
                pin_object(loaded.program_fd(name), self._folder / name)
            for name in ("services", "flows", "counters", "dead"):
                loaded.maps[name].pin(self._folder / name)

    def watch(self, services: Iterable[tuple[str, int]]) -> None:
        """Starts counting the replies of these services, each given as (VIP, TCP port)."""
        for vip, port in services:
            address = ipaddress.ip_address(vip)
            mapped = bytes(10) + b"\xff\xff" if address.version == 4 else b""
            self._add("services", mapped + address.packed + port.to_bytes(2, "big") + bytes(2))

    def host_died(self, mac: str) -> None:
        """Marks the host with this MAC address as dead, so its sessions no longer count as live."""
        self._add("dead", _mac_key(mac))

    def host_lives(self, mac: str) -> None:
        """Reverts `host_died`. Call this only after all of the dead host's sessions have ended."""
        with opened_map(self._folder / "dead") as dead:
            dead.delete(_mac_key(mac))

    def _add(self, map_name: str, key: bytes) -> None:
        with opened_map(self._folder / map_name) as found:
            found.update(key, struct.pack("I", 1))

    def attach_to_hosts(self, hosts: Iterable[int]) -> str:
        """Returns a shell command that attaches the XDP program to these hosts' bridge ports."""
        return batch(
            f"link set dev {names.host_port(host)} xdpdrv pinned {self._folder}/{self._program}"
            for host in hosts
        )

    def attach_script(self, hosts: int, clients: int) -> str:
        """Returns a script for the router's namespace that attaches a program to each port."""
        links = self.attach_to_hosts(range(1, hosts + 1))
        filters = (
            f"tc qdisc add dev {port} clsact\n"
            f"tc filter add dev {port} ingress bpf direct-action pinned {self._folder}/clear_hash\n"
            for port in (names.client_port(client) for client in range(1, clients + 1))
        )
        return links + "".join(filters)

    def read(self) -> Observed:
        """Returns the counters, summed over all CPUs."""
        with opened_map(self._folder / "counters") as counters:
            values = counters.lookup(bytes(4), counters.value_size * possible_cpus()) or b""
        per_cpu = struct.iter_unpack(f"{len(fields(Observed))}Q", values)
        return Observed(*map(sum, zip(*per_cpu, strict=True)))
