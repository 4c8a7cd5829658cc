# SPDX-License-Identifier: BSD-2-Clause
"""Makes curl visit the proxies of `proxies.py`, and end its connections in each usual way."""

import subprocess
from concurrent.futures import ThreadPoolExecutor
from itertools import count, product
from typing import NamedTuple

from pyxdp_gossip.popbox.commands import in_namespace
from tests.box.distance.proxies import IDLE_S, VIPS
from tests.waiting import WAIT_TIMEOUT_S
from tools import udp_programs

VERSIONS = "--http1.1", "--http2", "--http3-only"
AT_ONCE = 24
UPLOAD_BYTES = 1 << 20
UPLOAD = "--data-binary", "@-", "--header", "Expect:"
ROUNDS = 3
PORTS = 2 * ROUNDS  # A visit opens at most two connections.
_ports = count(20_000, PORTS)


class Ending(NamedTuple):
    """`paths` are requested in turn. `status` is that of the first, unless the proxy aborts it."""

    paths: tuple[str, ...]
    options: tuple[str, ...] = ()
    status: str | None = "200"


ENDINGS = {
    "the client closes": Ending(("/",)),
    "the proxy closes after its reply": Ending(("/",), ("--header", "Connection: close")),
    "the proxy closes an idle connection": Ending(("/", "/"), ("--rate", f"{30 // IDLE_S}/m")),
    "the client abandons a download": Ending(("/big",), ("--max-filesize", "1000")),
    "the client fails in a download": Ending(("/big",), ("--output", "/dev/full")),
}
ABORTS = {
    "the proxy refuses an upload": Ending(("/",), UPLOAD, None),
    "the proxy drops an upload": Ending(("/dropped",), UPLOAD, None),
}


def visit(box, client, version, vip, ending, ports):
    """Returns the local port of each connection. curl takes the first free one of `ports`."""
    argv = [*udp_programs.debian_command("bin/curl"), "-s", "--insecure", "--globoff", version]
    argv += ["--local-port", f"{ports[0]}-{ports[-1]}", *ending.options]
    argv += ["--write-out", "%{response_code} %{num_connects} %{local_port}\n"]
    for path in ending.paths:
        argv += ["--output", "/dev/null", f"https://{vip}{path}"]
    done = subprocess.run(
        [*in_namespace(box.client_namespace(client)), *argv],
        input="x" * UPLOAD_BYTES * (ending.options == UPLOAD),
        capture_output=True, text=True, check=False, timeout=WAIT_TIMEOUT_S,
    )  # fmt: skip
    replies = [line.split() for line in done.stdout.splitlines()]
    assert ending.status in (None, replies[0][0]), (argv, done)
    return [int(port) for _, opened, port in replies if int(opened)]


def visit_in_every_way(box, endings):
    """Returns the local port of each connection.

    A TCP client reuses its port as soon as it is free. QUIC clients do not, because a handshake
    with HAProxy then often hangs, without agents too.
    """

    def play(first_port, ending, client, version, vip):
        used = []
        for number in range(ROUNDS):
            start = first_port + 2 * number * (version == "--http3-only")
            used += visit(box, client, version, vip, ending, range(start, first_port + PORTS))
        return used

    ways = product(endings.values(), box.client_ids, VERSIONS, VIPS)
    with ThreadPoolExecutor(AT_ONCE) as pool:
        plays = [pool.submit(play, next(_ports), *way) for way in ways]
        return [port for each in plays for port in each.result()]
