# SPDX-License-Identifier: BSD-2-Clause
"""Builds a POP of two guests, each with its own kernel. The router and client are namespaces.

client ── router ══ bridge ─┬─ tap ─ guest A (host 1)
                            └─ tap ─ guest B (host 2)
"""

from __future__ import annotations

import hashlib
import socket
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from pyxdp_gossip.forward.stats import VERDICTS
from pyxdp_gossip.popbox.agents import to_toml
from tests.kernel.dataplane_fixture import own_namespaces
from tests.kernel.namespaces import Namespace, connect
from tests.vm import image
from tests.vm.machine import GuestError, Machine, tap_nic
from tests.vm.remote import DEVICE, LENGTH
from tests.waiting import wait_for
from tools import debian_packages
from tools.needs import CannotRunError
from tools.paths import ROOT

PORT: Final = "/dev/ttyS1"
BOOT_S: Final = 600.0
# The timeout of a remote call to a guest. It exceeds the longest timeout inside the guest.
ANSWER_S: Final = 660.0
PATIENCE_S: Final = 300.0
# The polling interval. It is long, so that polling does not load the emulated guest.
POLL_S: Final = 0.1
QUEUES: Final = 2
CPUS: Final = 2  # virtio-net adds this many queues for an XDP program, if the NIC has spare ones.
TAP_LENGTH: Final = 16384  # The number of frames that can be queued for a slow guest.
ROUTER, CLIENT, CLIENT_ROUTER = "10.8.0.1", "192.0.2.2", "192.0.2.1"
SEEN: Final = "rx_xdp_packets"  # The ethtool counter of the frames passed to the XDP program.
VIP, VIP_PORT = "198.51.100.1", 80
KEY: Final = bytes(range(32)).hex()


def deliver(connection: socket.socket, content: bytes) -> None:
    """Sends `content`, and asserts that the server replies with its correct SHA-256 digest."""
    connection.sendall(LENGTH.pack(len(content)) + content)
    answer = connection.recv(hashlib.sha256().digest_size, socket.MSG_WAITALL)
    assert answer == hashlib.sha256(content).digest()


@dataclass
class Host:
    """One host of the POP, which runs in its own guest."""

    number: int
    machine: Machine

    @property
    def address(self) -> str:
        """The host's underlay address."""
        return f"10.8.0.{10 + self.number}"

    @property
    def mac(self) -> str:
        """The MAC address of the host's NIC."""
        return f"02:00:00:00:0b:{self.number:02x}"

    @property
    def tap(self) -> str:
        """The name of the tap device that backs the host's NIC."""
        return f"tap{self.number}"

    def ask(self, name: str, **arguments: Any) -> Any:
        """Calls a function of tests/vm/remote.py in the guest, and returns its result."""
        answer = self.machine.ask({"call": name, "arguments": arguments}, ANSWER_S)
        if answer["kind"] != "answer":
            raise AssertionError(f"host {self.number}, {name}: {answer.get('why', answer)}")
        return answer["value"]

    def run(self, words: str) -> str:
        """Runs a command in the guest, and returns its output."""
        return str(self.ask("run", words=words.split()))

    def set_up(self, server: str = "serve") -> None:
        """Configures the interface, addresses and routes, and starts a server of remote.py."""
        self.ask("take_nic", mac=self.mac)
        for words in (
            f"sysctl -qw net.ipv6.conf.{DEVICE}.disable_ipv6=1",
            "ip link set lo up",
            f"ip link set {DEVICE} up",
            f"ip addr add {self.address}/24 dev {DEVICE}",
            f"ip addr add {VIP}/32 dev lo",
            f"ip route add default via {ROUTER}",
        ):
            self.run(words)
        self.ask(server, address=VIP, port=VIP_PORT)

    def start(self, others: Sequence[Host], mode: str = "zero-copy", plane: str = "xsk") -> None:
        """Starts the agent, by default with its AF_XDP loops in zero-copy mode."""
        members = [other.address for other in others]
        tables = {
            "host": {"id": self.number, "interface": DEVICE},
            "gossip": {
                "key_file": "/run/gossip.key", "preset": "loopback",
                **({"members": members, "port": 7946} if members else {"expect": 1}),
            },
            # On a busy machine, a guest may stand still for longer than the usual grace period.
            "dataplane": {"plane": plane, "mode": mode, "silence_s": 3600},
            "table": {"sessions_v4": 4096, "sessions_v6": 4096},
            "control": {"socket": "/run/control.sock"},
            "service": [{"vip": VIP, "port": VIP_PORT, "protocol": "tcp"}],
        }  # fmt: skip
        self.ask("start_agent", config=to_toml(tables), key=KEY)

    def wait_for_loops(self) -> list[dict[str, Any]]:
        """Waits until each queue that can send has an AF_XDP socket, and returns the sockets."""
        queues = self.ask("tx_queues")
        wait_for(lambda: len(self.ask("xdp_sockets")) >= queues, "all loops", poll_s=POLL_S)
        found: list[dict[str, Any]] = self.ask("xdp_sockets")
        return found

    def counters(self) -> dict[str, Any]:
        """Returns all statistics of the agent."""
        found: dict[str, Any] = self.ask("counters")
        return found


class Change:
    """The increase of a host's counters since this object was created. `refresh` computes it.

    Attributes:
        program: the increase of the data path's counters.
        driver: the increase of the counters of `ethtool -S`.
    """

    def __init__(self, host: Host) -> None:
        self.host = host
        self._before = self._after = self._now()

    def _now(self) -> list[dict[str, int]]:
        """Reads the driver's counters both before and after the XDP program's counters.

        Probes keep arriving between the readings. The driver's two readings are therefore a
        lower and an upper bound on the number of frames that the program had seen.
        """
        early = self.host.ask("ethtool_statistics")
        counted = self.host.counters()["dataplane"]
        return [early, counted, self.host.ask("ethtool_statistics")]

    def refresh(self) -> Change:
        """Reads the counters again, updates the differences, and returns this object."""
        now = self._now()
        self._after = now
        _, self.program, self.driver = (
            {name: count - old.get(name, 0) for name, count in new.items()}
            for new, old in zip(now, self._before, strict=True)
        )
        return self

    def sent(self) -> int:
        """Returns the number of frames that the XDP program and its loops tried to send."""
        return sum(self.program[name] for name, action in VERDICTS.items() if action == "tx")

    def tunnelled(self) -> int:
        """Returns the number of tunnel packets that were received."""
        kinds = ("delivered_", "flood_unknown", "flood_syn", "misdirected_", "tunnel_")
        return sum(self.program[name] for name in VERDICTS if name.startswith(kinds))

    def check_one_verdict_per_frame(self) -> None:
        """Asserts that each frame from the driver, including gossip, got exactly one verdict."""
        self._check_driver(SEEN, sum(self.program[name] for name in VERDICTS))

    def check_the_loops(self) -> None:
        """Asserts, by the driver's counters, that the loops sent every frame redirected to them."""
        self._check_driver("rx_xdp_redirects", self.program["handed_over"])
        self._check_driver("tx_xdp_tx", self.sent() + self.program["flood_copies"])

    def _check_driver(self, name: str, counted: int) -> None:
        before, after = self._before, self._after
        at_least, at_most = after[0][name] - before[2][name], after[2][name] - before[0][name]
        assert at_least <= counted <= at_most, (name, self.driver, self.program)


class Pair:
    """The two hosts, with the router and the client."""

    def __init__(self, router: Namespace, client: Namespace, hosts: tuple[Host, Host]) -> None:
        self.router = router
        self.client = client
        self.hosts = hosts
        self.a, self.b = hosts

    def route(self, *hosts: Host) -> None:
        """Makes these hosts the VIP's next hops, in this order."""
        hops = " ".join(f"nexthop via {host.address} dev br0" for host in hosts)
        self.router.ip(f"route replace {VIP}/32 {hops}")

    def connect(self, mss: int = 0) -> socket.socket:
        """Opens a connection from the client to the VIP."""

        def make() -> socket.socket:
            made = socket.socket()
            made.settimeout(PATIENCE_S)
            if mss:
                made.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, mss)
            made.connect((VIP, VIP_PORT))
            return made

        return self.client.run(make)

    @contextmanager
    def connections(
        self, count: int, mss: int = 0, owner: Host | None = None
    ) -> Iterator[list[socket.socket]]:
        """Yields connections that are in both session tables. Host B is the default owner."""
        self._wait_for_tables(0)
        self.route(owner or self.b)
        with ExitStack() as stack:
            made = [stack.enter_context(self.connect(mss)) for _ in range(count)]
            self._wait_for_tables(count)
            yield made

    def _wait_for_tables(self, sessions: int) -> None:
        """Waits until both tables hold exactly `sessions` entries, with none of earlier tests."""

        def known() -> bool:
            return all(host.counters()["table"]["v4"] == sessions for host in self.hosts)

        wait_for(known, f"both hosts to know of {sessions} connections", poll_s=POLL_S)

    def tap_drops(self, host: Host) -> int:
        """Returns the number of frames that the tap device dropped. The guest cannot count them."""
        path = f"/sys/class/net/{host.tap}/statistics/tx_dropped"
        return int(self.router.exec(f"cat {path}"))


def _job() -> dict[str, Any]:
    return {
        "arguments": ["-m", "tests.vm.remote"],
        "folder": str(ROOT),
        "environment": {"XG_GUEST_PORT": PORT, "HOME": "/root"},
    }


def _network(router: Namespace, client: Namespace) -> None:
    """Configures the router and the client, but not the tap devices."""
    connect(client, "eth0", router, "client")
    router.ip("link add br0 type bridge mcast_snooping 0")
    router.ip("link set br0 up")
    router.ip(f"addr add {ROUTER}/24 dev br0")
    router.ip(f"addr add {CLIENT_ROUTER}/24 dev client")
    client.ip(f"addr add {CLIENT}/24 dev eth0")
    client.ip(f"route add default via {CLIENT_ROUTER}")
    router.exec("sysctl -qw net.ipv4.ip_forward=1 net.ipv4.fib_multipath_hash_policy=1")
    router.exec("sysctl -qw net.ipv4.conf.all.send_redirects=0")


def _boot(router: Namespace, number: int, stack: ExitStack, queues: int) -> Host:
    host = Host(number, None)  # type: ignore[arg-type]
    router.ip(f"tuntap add dev {host.tap} mode tap multi_queue")
    router.ip(f"link set {host.tap} master br0 txqueuelen {TAP_LENGTH} up")
    parts = debian_packages.parts()
    nics = tap_nic(host.tap, host.mac, queues)
    images = image.build(parts)
    name = f"console-{number}"
    host.machine = stack.enter_context(Machine(parts, images, _job(), nics, router.name, name))
    return host


@contextmanager
def _guests(
    queues: Sequence[int], server: str
) -> Iterator[tuple[Namespace, Namespace, list[Host]]]:
    """Boots a guest for each number of queues, and yields the router, the client and the hosts."""
    if not Path("/dev/net/tun").exists():
        raise CannotRunError("these guests need /dev/net/tun, and this machine has none")
    with own_namespaces() as make, ExitStack() as stack:
        router, client = make("r"), make("c")
        _network(router, client)
        hosts = [_boot(router, number, stack, count) for number, count in enumerate(queues, 1)]
        for host in hosts:
            messages = host.machine.messages(BOOT_S)
            while (message := next(messages))["kind"] != "ready":
                if message["kind"] in ("broken", "ended"):
                    raise GuestError(f"{message}: {host.machine.last_lines()}")
            host.set_up(server)
        yield router, client, hosts


@contextmanager
def pair() -> Iterator[Pair]:
    """Boots and yields two guests without agents. The VIP is routed to both. B has spare queues."""
    with _guests((QUEUES, QUEUES + CPUS), "serve") as (router, client, (a, b)):
        made = Pair(router, client, (a, b))
        made.route(a, b)
        yield made


@contextmanager
def single(queues: int, server: str = "serve") -> Iterator[tuple[Host, Namespace]]:
    """Boots one guest whose NIC has up to `queues` queues, and yields it and the client."""
    with _guests((queues,), server) as (router, client, (host,)):
        router.ip(f"route add {VIP}/32 via {host.address}")
        yield host, client
