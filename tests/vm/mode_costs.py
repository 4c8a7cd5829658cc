# SPDX-License-Identifier: BSD-2-Clause
"""`python -m tests.vm.mode_costs` measures what each `[dataplane] mode` costs a host's own traffic.

A client uploads to a server in a guest with a virtio-net NIC. No packet is a stray. Each round
runs every mode once, and a ratio is the median of the rounds' ratios to copy mode.

The CPU time is that of QEMU's threads other than its main thread, which emulates the NIC. An
emulated CPU does not wait for memory as a real one does, so the time shows only a direction.
"""

from __future__ import annotations

import argparse
import socket
import statistics
import sys
from pathlib import Path
from typing import Final, NamedTuple

from bench.harness.machine import describe, interleaved_order, paired
from tests.kernel.namespaces import Namespace
from tests.vm.pair.world import PATIENCE_S, QUEUES, VIP, VIP_PORT, Host, single
from tests.vm.remote import DEVICE
from tools.needs import CannotRunError

BASE: Final = "copy"
MODES: Final = (BASE, "zero-copy", "skb")
MIB: Final = 1 << 20
WARM_UP_MIB: Final = 8  # QEMU translates the code of a new XDP program when it first runs.


class Cost(NamedTuple):
    """The cost of one upload, per MiB."""

    tcp_packets: float
    acks: float
    cpu_ms: float


def _totals(host: Host) -> Cost:
    lines = host.ask("read", path="/proc/net/snmp").splitlines()
    names, values = (line.split() for line in lines if line.startswith("Tcp:"))
    tcp = dict(zip(names, values, strict=True))
    pid = str(host.machine._process.pid)
    threads = [thread for thread in Path("/proc", pid, "task").iterdir() if thread.name != pid]
    cpu_ns = sum(int((thread / "schedstat").read_text().split()[0]) for thread in threads)
    return Cost(int(tcp["InSegs"]), int(tcp["OutSegs"]), cpu_ns / 1e6)


def _upload(client: Namespace, mib: int) -> None:
    with client.run(socket.create_connection, (VIP, VIP_PORT), PATIENCE_S) as connection:
        for _ in range(mib):
            connection.sendall(bytes(MIB))
        connection.shutdown(socket.SHUT_WR)
        connection.recv(1)


def measure(host: Host, client: Namespace, mode: str, mib: int) -> Cost:
    """Starts the agent in this mode, and returns the cost of an upload."""
    host.start([], mode)
    host.ask("ready")
    host.wait_for_loops()
    assert host.counters()["mode"] == mode, host.ask("agent_log")
    _upload(client, WARM_UP_MIB)
    before = _totals(host)
    _upload(client, mib)
    after = _totals(host)
    assert host.ask("stop_agent") == []
    return Cost(*((now - was) / mib for now, was in zip(after, before, strict=True)))


def table(costs: dict[str, list[Cost]]) -> str:
    """Returns the results as a Markdown table. Each cell has a median, and its ratio to BASE."""
    lines = [
        "| per MiB | packets that TCP handles | ACKs sent | CPU time, ms |",
        "|---|---|---|---|",
    ]
    for mode, rounds in costs.items():
        cells = []
        for ours, base in zip(zip(*rounds), zip(*costs[BASE]), strict=True):  # noqa: B905
            found = paired(ours, BASE, base)
            ratio = ": {ratio:.2f} times ({ratio_min:.2f} to {ratio_max:.2f})".format(**found)
            cells.append(f"{statistics.median(ours):.1f}{ratio if mode != BASE else ''}")
        lines.append(f'| `"{mode}"` | {" | ".join(cells)} |')
    return "\n".join(lines)


def main() -> str | None:
    """Prints the table. It returns an error message if this machine cannot run the guest."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=6)
    parser.add_argument("--mib", type=int, default=200, help="the size of each upload")
    arguments = parser.parse_args()
    if min(arguments.rounds, arguments.mib) < 1:
        parser.error("--rounds and --mib must be 1 or more")
    costs: dict[str, list[Cost]] = {mode: [] for mode in MODES}
    try:
        with single(QUEUES, server="discard") as (host, client):
            # The guest then gets segments of one MTU in every mode, as from a real link.
            host.run(f"ethtool -K {DEVICE} rx-gro-hw off")
            kernel = host.ask("read", path="/proc/sys/kernel/osrelease").strip()
            for mode in interleaved_order(MODES, arguments.rounds):
                costs[mode].append(measure(host, client, mode, arguments.mib))
                print(mode, costs[mode][-1], file=sys.stderr, flush=True)
    except CannotRunError as error:
        return f"the guest cannot run here: {error}"
    print(f"Linux {kernel}, virtio-net, emulated on {describe()['cpu']}")
    print(f"{arguments.rounds} rounds of {arguments.mib} MiB\n\n{table(costs)}")
    return None


if __name__ == "__main__":
    sys.exit(main())
