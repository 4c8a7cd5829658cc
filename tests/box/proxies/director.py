# SPDX-License-Identifier: BSD-2-Clause
"""Runs examples/director.py on hosts of a box, in front of the other hosts' nginx."""

import re
import signal
import socket
import sys
import time
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path

from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.namespaces import call_inside
from pyxdp_gossip.session import Service
from tests.released.manuals import tree_of
from tests.waiting import WAIT_TIMEOUT_S, wait_for


def prepare_site(box, directors):
    """Sets up the hosts as examples/README.md describes. All but the directors are backends."""
    box.set_next_hops(directors)
    for host in box.host_ids:
        script = "ip address flush lo scope global"  # The box gives the VIP to all hosts.
        if host not in directors:  # A box's MAC addresses are those that the tunnel expects.
            script += f"""
                ip link add vx0 up mtu 1550 address {names.host_address(host).mac} \\
                    type vxlan id 7 dstport 4789
                ip address add {box.vip} dev vx0 {"nodad" if ":" in box.vip else ""}
                sysctl net.ipv4.conf.vx0.rp_filter=2"""
        box.run_in(box.host_namespace(host), ["sh", "-ec", script])


class Director(ExitStack):
    """A running director and its clients. Without `host`, it is the only one, on host 1."""

    def __init__(
        self, box, *options, python=sys.executable, host=None, backends=(2,), release=None
    ):
        super().__init__()
        if host is None:
            prepare_site(box, [host := 1])
        self.box, self.host, self._file = box, host, box.host_folder(host) / "backends.txt"
        self._write(backends)
        service = str(Service.tcp(box.vip, box.port)).split()[1]
        words = ["eth0", names.host_address(host).ipv4, service, str(self._file), *options]
        # With -E, an installed wheel is used instead of the checkout.
        self._argv = [python, "-E", str(tree_of(release) / "examples/director.py"), *words]
        self._start()

    def _start(self):
        self._process = self.box.start_on_host(self.host, "director", self._argv)
        self._process.wait_until(lambda: "ready" in self.lines(), "the director")
        maps = Path(f"/proc/{self._process.pid}/maps").read_text()
        for table in set(re.findall(r"/run/director-\w+\.table", maps)):
            self.callback(Path(table).unlink, missing_ok=True)

    def kill(self):
        assert self._process.stop(signal.SIGKILL) == -signal.SIGKILL, self.lines()

    def start_another(self):
        """Runs the same command again, and returns its exit status and its output."""
        process = self.box.start_on_host(self.host, "second-director", self._argv)
        return process.popen.wait(WAIT_TIMEOUT_S), process.log.read_text()

    def restart(self, *options):
        """Kills the director, and starts it again with further options."""
        self.kill()
        self._process.log.unlink()
        self._argv += options
        self._start()

    def flap(self, down_s):
        """Takes the link down while the director has a SYN to send."""
        space = self.box.host_namespace(self.host)
        self._process.freeze()
        with call_inside(self.box.client_namespace(1), socket.socket) as client:
            client.setblocking(False)
            client.connect_ex((self.box.vip, self.box.port))
        self.box.run_in(space, ["ip", "link", "set", "eth0", "down"])
        self._process.send(signal.SIGCONT)
        time.sleep(down_s)
        self.box.run_in(space, ["ip", "link", "set", "eth0", "up"])

    def memory_kib(self):
        status = Path(f"/proc/{self._process.pid}/status").read_text()
        return int(re.search(r"VmRSS:\s+(\d+)", status)[1])

    def lines(self):
        return self._process.log.read_text().splitlines()

    def _write(self, accepting, draining=()):
        with self._file.open("w") as file:
            for host in (*accepting, *draining):
                address = names.host_address(host)
                print(host, address.ipv4, address.mac, "drain" * (host in draining), file=file)

    def reload(self, accepting, draining=()):
        """Changes the backends, and returns the director's message."""
        before = len(self.lines())
        self._write(accepting, draining)
        self._process.send(signal.SIGHUP)
        wait_for(lambda: len(self.lines()) > before, "the reload")
        return self.lines()[-1]

    def connect(self, count=32):
        """Opens connections, and maps each to the host that serves it."""
        clients = [
            HTTPConnection(self.box.vip, self.box.port, WAIT_TIMEOUT_S) for _ in range(count)
        ]
        for client in clients:
            client.auto_open = False  # It would reconnect from the test's own namespace.
            call_inside(self.box.client_namespace(1), self.enter_context(closing(client)).connect)
        return backends_of(clients)


def backends_of(clients):
    """Sends a request of full-size segments on each connection. A reset gives None."""
    found = dict.fromkeys(clients)
    for client in clients:
        try:
            client.request("GET", "/small", headers={"X-Padding": "x" * 5000})
            reply = client.getresponse()
        except ConnectionError:
            continue
        assert (reply.status, len(reply.read())) == (200, 200)
        found[client] = int(reply.headers["X-Host"])
    return found


def keep_connections(director):
    """Adds, drains and removes backends. Only the removed one's connections may break."""
    first = director.connect()
    assert set(first.values()) == {2}
    assert director.reload([3, 2]) == "reloaded"
    second = director.connect()
    assert set(second.values()) == {2, 3}
    assert director.reload([4], draining=[2, 3]) == "reloaded"
    assert "the backends are unchanged" in director.reload([])
    third = director.connect()
    assert set(third.values()) == {4}
    clients = first | second | third
    assert backends_of(clients) == clients
    assert director.reload([4, 3]) == "reloaded"
    assert backends_of(clients) == {
        client: None if host == 2 else host for client, host in clients.items()
    }
