# SPDX-License-Identifier: BSD-2-Clause
"""Defines the scene of IKEv2, in which strongSwan is both the gateways and the clients.

A client sends IKE_SA_INIT to port 500 and IKE_AUTH to port 4500, and both must reach one host. The
IKE SAs are childless (RFC 6023), so the kernel needs no ESP.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from pyxdp_gossip.popbox.processes import Process
from tests.box.situations.events.udp.pop import (
    PATIENCE_S,
    POLL_S,
    REPLY_GAP_S,
    VIP,
    Count,
    Counts,
    Pop,
)
from tools import udp_programs

CLIENTS: Final = 24
PORTS: Final = (500, 4500)
SECRETS: Final = 'secrets {\n ike {\n  secret = "the key of this test"\n }\n}\n'


def connection(name: str, local: str, remote: str) -> str:
    """Returns a section of swanctl.conf. Dead peer detection keeps port 4500 busy."""
    return f"""{name} {{
  version = 2
  local_addrs = {local}
  remote_addrs = {remote}
  proposals = aes128-sha256-x25519
  childless = force
  dpd_delay = 1s
  local {{
    auth = psk
    id = {local}
  }}
  remote {{
    auth = psk
  }}
}}
"""


class Charon:
    """strongSwan's daemon in one namespace, with its connections loaded."""

    def __init__(
        self,
        pop: Pop,
        namespace: str,
        folder: Path,
        start: Callable[[str, list[str]], Process],
        connections: str,
    ) -> None:
        self._run = partial(pop.box.run_in, namespace)
        self._settings = folder / "strongswan.conf"
        vici = folder / "charon.vici"
        vici.unlink(missing_ok=True)
        self._settings.write_text(f"""charon-systemd {{
  load = random nonce openssl kernel-netlink socket-default vici
  dos_protection = no
  install_routes = no
  journal {{
    default = -1
  }}
  filelog {{
    stderr {{
      default = 0
    }}
  }}
  plugins {{
    vici {{
      socket = unix://{vici}
    }}
  }}
}}
swanctl {{
  load = random openssl
  socket = unix://{vici}
}}
""")
        daemon = start("charon", self._command("sbin/charon-systemd"))
        daemon.wait_until(vici.exists, "the control socket", PATIENCE_S)
        (folder / "swanctl.conf").write_text(f"connections {{\n{connections}}}\n{SECRETS}")
        self.swanctl("--load-all", "--file", str(folder / "swanctl.conf"))

    def _command(self, program: str) -> list[str]:
        return ["env", f"STRONGSWAN_CONF={self._settings}", *udp_programs.service_command(program)]

    def swanctl(self, *words: str) -> str:
        return self._run([*self._command("sbin/swanctl"), *words])

    def establish(self, names: list[str]) -> set[str]:
        """Initiates an IKE SA for each connection, and returns those that are not established."""
        for name in names:
            self.swanctl("--initiate", "--ike", name, "--timeout", "-1")
        missing, deadline = set(names), time.monotonic() + PATIENCE_S
        while missing and time.monotonic() < deadline:
            time.sleep(POLL_S)
            listed = self.swanctl("--list-sas")
            missing -= set(re.findall(r"(?m)^(\w+): #\d+, ESTABLISHED.*\n.*\n.*\[4500\]", listed))
        return missing


def host_is_added(pop: Pop) -> Counts:
    """After host 3 is added, the old clients establish their IKE SAs again, and new ones join."""
    box = pop.box
    addresses = {f"client{n}": address for n, address in enumerate(pop.hash_addresses(2 * CLIENTS))}
    for host in box.host_ids:
        start, gateway = partial(box.start_on_host, host), connection("gateway", VIP, "%any")
        Charon(pop, box.host_namespace(host), box.host_folder(host), start, gateway)
    pop.start_agents(*PORTS)
    connections = "".join(connection(name, address, VIP) for name, address in addresses.items())
    start = partial(box.start_on_client, 1)
    clients = Charon(pop, box.client_namespace(1), box.folder, start, connections)
    old, new = list(addresses)[:CLIENTS], list(addresses)[CLIENTS:]
    box.set_next_hops([1, 2])
    assert not clients.establish(old)
    time.sleep(2 * REPLY_GAP_S)
    box.set_next_hops([1, 2, 3])
    for name in old:
        clients.swanctl("--terminate", "--ike", name, "--force")
    failed = clients.establish(old + new)
    return {
        "re-established IKE SAs fail": Count(len(failed.intersection(old)), CLIENTS),
        "new IKE SAs fail": Count(len(failed.intersection(new)), CLIENTS),
    }
