# SPDX-License-Identifier: BSD-2-Clause
"""Loads the BPF programs for the router's ports, and reads their counts of the hosts' replies."""

import ipaddress
import json
from collections.abc import Iterable
from dataclasses import dataclass, fields
from pathlib import Path

from pyxdp_gossip.bpf.mounts import ensure_bpffs
from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.commands import run
from pyxdp_gossip.popbox.failures import BoxError
from pyxdp_gossip.popbox.network import batch

OBJECT = Path(__file__).resolve().parent.parent / "bpf" / "observer.bpf.o"


@dataclass(frozen=True, slots=True)
class Observed:
    """Counts of the packets that the hosts have sent to clients since the box was set up."""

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
    """The observer's BPF programs for one box, which are pinned in their own folder."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder

    def load(self) -> None:
        """Loads the programs and pins them and their maps."""
        if not OBJECT.exists():
            raise BoxError(f"{OBJECT} is not built; run: make setup")
        ensure_bpffs(self._folder)
        argv = ["bpftool", "prog", "loadall", str(OBJECT), str(self._folder)]
        run("loading the observer", [*argv, "pinmaps", str(self._folder)])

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
        self._change("delete", "dead", _mac_key(mac))

    def _add(self, map_name: str, key: bytes) -> None:
        self._change("update", map_name, key, "value", "1", "0", "0", "0")

    def _change(self, verb: str, map_name: str, key: bytes, *value: str) -> None:
        argv = ["bpftool", "map", verb, "pinned", str(self._folder / map_name), "key"]
        hexes = [f"{byte:#04x}" for byte in key]
        run(f"updating the observer's map {map_name}", [*argv, *hexes, *value])

    def attach_to_hosts(self, hosts: Iterable[int]) -> str:
        """Returns a shell command that attaches the XDP program to these hosts' bridge ports."""
        return batch(
            f"link set dev {names.host_port(host)} xdpdrv pinned {self._folder}/observe"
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
        pin = str(self._folder / "counters")
        text = run("reading the observer", ["bpftool", "-j", "map", "dump", "pinned", pin])
        per_cpu = [entry["value"] for entry in json.loads(text)[0]["formatted"]["values"]]
        return Observed(
            **{f.name: sum(values[f.name] for values in per_cpu) for f in fields(Observed)}
        )
