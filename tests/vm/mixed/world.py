# SPDX-License-Identifier: BSD-2-Clause
"""Builds a POP of two namespaces, hosts 1 and 2, and of one guest with a zero-copy NIC."""

import base64
import socket
import sys
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.agents import GROUP, to_toml
from pyxdp_gossip.popbox.box import Box
from pyxdp_gossip.popbox.namespaces import call_inside
from tests.vm import image
from tests.vm.machine import GuestError, Machine, tap_nic
from tests.vm.mixed import server
from tests.vm.pair.world import BOOT_S, POLL_S, TAP_LENGTH, Host
from tests.vm.pair.world import PORT as SERIAL_PORT
from tests.vm.remote import DEVICE
from tests.waiting import wait_for
from tools import debian_packages
from tools.needs import CannotRunError
from tools.paths import ROOT

VIP, PORT, GUEST, TAP = names.VIP4, 80, 3, "tap3"
ADDRESS = names.host_address(GUEST)
KERNELS = {"virtio": debian_packages.SUITE, "igb": debian_packages.NICS}
MODULES = (
    "virtio_pci", "virtio_net", "igb", "tcp_diag", "udp_diag", "xsk_diag", "sch_ingress", "cls_bpf",
    "nft_nat", "nft_chain_nat", "nf_conntrack_netlink",
)  # fmt: skip
# On a busy machine, a guest may stand still for longer than the usual grace period.
SETTINGS = {
    "dataplane": {"hand_off": True, "silence_s": 3600},
    "service": [{"vip": VIP, "port": PORT, "protocol": ["tcp", "udp"]}],
}


class Pop:
    def __init__(self, nic, box, guest):
        self.nic, self.box, self.guest = nic, box, guest
        self._servers = {}

    def router(self, command):
        return self.box.run_in(self.box.router_namespace(), command.split())

    def route(self, host):
        """Makes one host the VIP's next hop."""
        self.router(f"ip route replace {VIP}/32 via {names.host_address(host).ipv4} dev pop")

    def client_socket(self, kind=socket.SOCK_STREAM):
        return call_inside(self.box.client_namespace(1), socket.socket, socket.AF_INET, kind)

    def start_proxy(self, host):
        if host == GUEST:
            self.guest.ask("listen", host=host, address=VIP, port=PORT)
        else:
            argv = [sys.executable, server.__file__, str(host), VIP, str(PORT)]
            self._servers[host] = self.box.start_on_host(host, "server", argv)
            namespace, listed = self.box.host_namespace(host), ["ss", "-Hltn", f"sport = {PORT}"]
            wait_for(lambda: self.box.run_in(namespace, listed), "the listener", poll_s=POLL_S)

    def stop_proxy(self, host):
        if host == GUEST:
            self.guest.ask("stop_listening", address=VIP, port=PORT)
        else:
            self._servers.pop(host).stop(15)

    def agent_files(self):
        """Returns the guest's configuration, which has `mode = "zero-copy"`, and its key."""
        tables = {
            "host": {"id": GUEST, "interface": DEVICE},
            "gossip": {"group": GROUP, "key_file": "/run/gossip.key", "preset": "loopback"},
            "dataplane": {**SETTINGS["dataplane"], "mode": "zero-copy"},
            "table": {"sessions_v4": 4096, "sessions_v6": 4096, "clients_udp": 4096},
            "control": {"socket": "/run/control.sock"},
            "service": SETTINGS["service"],
        }
        key = base64.b64decode((self.box.folder / "gossip.key").read_text().split()[1])
        return {"config": to_toml(tables), "key": key.hex()}

    def spawn_agent(self, prelude=""):
        """Starts the guest's agent after the statements of `prelude`."""
        self.guest.ask("start_agent", **self.agent_files(), prelude=prelude)

    def wait_for_agent(self):
        """Waits until the guest's agent has joined, and returns whether it has zero-copy loops."""
        self.guest.ask("ready")
        [is_zero_copy] = {each["zero_copy"] for each in self.guest.wait_for_loops()}
        self.wait_for_members()
        return is_zero_copy

    def wait_for_members(self):
        def all_alive():
            views = [self.guest.counters(), *map(self.box.agent_stats, self.box.host_ids)]
            return all(list(view["members"].values()).count("alive") >= 2 for view in views)

        wait_for(all_alive, "the agents to know each other", poll_s=POLL_S)


def _nic_arguments(nic, queues):
    if nic == "virtio":
        return tap_nic(TAP, ADDRESS.mac, queues)
    return [
        "-device", "pcie-root-port,id=p0,chassis=1",
        "-netdev", f"tap,id=t0,ifname={TAP},script=no,downscript=no,vhost=off",
        "-device", f"igb,romfile=,bus=p0,netdev=t0,mac={ADDRESS.mac}",
    ]  # fmt: skip


def _machine(nic, queues, router):
    parts, trees = debian_packages.parts(KERNELS[nic]), [ROOT / "tests/vm", ROOT / "examples"]
    images = image.build_product(parts, MODULES, ("ip", "ethtool", "sysctl", "nft"), trees=trees)
    job = {
        "arguments": ["-m", "tests.vm.mixed.inside"],
        "folder": str(ROOT),
        "environment": {"XG_GUEST_PORT": SERIAL_PORT, "HOME": "/root"},
    }
    return Machine(parts, images, job, _nic_arguments(nic, queues), router, f"console-{nic}")


@contextmanager
def mixed_pop(nic, queues=2):
    """Yields a POP without proxies or agents. `nic` is "virtio", with `queues`, or "igb"."""
    if not Path("/dev/net/tun").exists():
        raise CannotRunError("this guest needs /dev/net/tun, and this machine has none")
    with ExitStack() as stack:
        box = stack.enter_context(Box(hosts=2, clients=1, proxy="none"))
        for command in (
            f"ip tuntap add dev {TAP} mode tap {'multi_queue' if nic == 'virtio' else ''}",
            f"ip link set {TAP} master pop mtu {names.POP_MTU} txqueuelen {TAP_LENGTH} up",
            f"ip neigh add {ADDRESS.ipv4} lladdr {ADDRESS.mac} dev pop nud permanent",
            f"bridge fdb replace {ADDRESS.mac} dev {TAP} master static",
        ):
            box.run_in(box.router_namespace(), command.split())
        machine = stack.enter_context(_machine(nic, queues, box.router_namespace()))
        messages = machine.messages(BOOT_S)
        while (message := next(messages))["kind"] != "ready":
            if message["kind"] in ("broken", "ended"):
                raise GuestError(f"{message}: {machine.last_lines()}")
        guest = Host(GUEST, machine)
        guest.ask("take_nic", mac=ADDRESS.mac)
        for command in (
            f"sysctl -qw net.ipv6.conf.{DEVICE}.disable_ipv6=1",
            "ip link set lo up",
            f"ip link set {DEVICE} mtu {names.POP_MTU} up",
            f"ip addr add {ADDRESS.ipv4}/24 dev {DEVICE}",
            f"ip route add default via {names.ROUTER4}",
        ):
            guest.run(command)
        guest.ask("set_clock", seconds=time.time())
        yield Pop(nic, box, guest)


@contextmanager
def running(pop, *words, folder="."):
    """Runs a zero-copy program in the guest. The yielded list gets its output at its end."""
    output = []
    pop.guest.ask("start_program", words=words, folder=folder)
    try:
        wait_for(lambda: "ready" in pop.guest.ask("program_output"), "the program", poll_s=POLL_S)
        assert pop.guest.ask("xdp_sockets")[0]["zero_copy"]
        yield output
    finally:
        output.append(pop.guest.ask("stop_program"))
        print(*output)
        wait_for(lambda: not pop.guest.ask("xdp_sockets"), "the sockets' end", poll_s=POLL_S)
