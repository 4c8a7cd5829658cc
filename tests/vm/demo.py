# SPDX-License-Identifier: BSD-2-Clause
"""`python -m tests.vm.demo` runs a small demo in an emulated machine, which needs no privileges.

`make demo` uses it where the demo cannot start. The guest has the kernel of this machine's
distribution, and runs this machine's nginx and agents.
"""

from __future__ import annotations

import sys
from typing import Final

from tests.vm import image
from tests.vm.machine import COUNTED_TIME, GuestError, Machine
from tools import debian_packages
from tools.needs import CannotRunError
from tools.paths import ROOT

DEMO: Final = "-m pyxdp_gossip demo --hosts 3 --connections 30 --changes 3"
MODULES: Final = ("veth", "bridge", "sch_ingress", "cls_bpf", "tcp_diag", "udp_diag", "xsk_diag")
PROGRAMS: Final = ("sh", "ip", "tc", "bridge", "ethtool", "nsenter", "unshare", "setpriv", "nginx")
TIMEOUT_S: Final = 3600


def play() -> int:
    """Boots the guest, prints the demo's output, and returns its exit status."""
    parts = debian_packages.own_parts()
    print(f"booting {parts}", flush=True)
    images = image.build_product(parts, MODULES, PROGRAMS)
    job = {"arguments": DEMO.split(), "folder": str(ROOT), "environment": {}, "sends_output": True}
    with Machine(parts, images, job, name="demo", hardware=COUNTED_TIME) as machine:
        for message in machine.messages(TIMEOUT_S):
            if message["kind"] == "broken":
                raise GuestError(message["why"])
            # The guest lacks aioquic on purpose, so the advice to install it would mislead.
            if message["kind"] == "output" and "pip install aioquic" not in message["line"]:
                print(message["line"], end="", flush=True)
    return int(message["code"])


def main() -> int:
    print(
        "Running a smaller demo, without HTTP/3, in an emulated machine that needs no privileges.\n"
        "It downloads QEMU and a kernel into build/, and takes several minutes.",
        flush=True,
    )
    try:
        return play()
    except (CannotRunError, GuestError, OSError) as error:
        print(f"the emulated machine cannot run either: {error}", file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        return 0


if __name__ == "__main__":
    sys.exit(main())
