# SPDX-License-Identifier: BSD-2-Clause
"""Keeps HTTP connections busy, and records which of them break."""

from __future__ import annotations

import itertools
import threading
from collections import Counter
from collections.abc import Callable, Collection
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from typing import Final, Self

from pyxdp_gossip.popbox import names
from tests.kernel.namespaces import Namespace

# The limit of a request. It only ends a connection that hangs.
TIMEOUT_S: Final = 120.0
PAUSE_S: Final = 3.0
NEW_PAUSE_S: Final = 0.02
CONNECTIONS: Final = 4
ATTEMPTS_MAX: Final = 500


class Clients:
    """Connections to both VIPs. Each sends a request every few seconds inside the `with` block.

    Attributes:
        broken: counts the broken connections by their host and the reason.
    """

    def __init__(self, namespace: Namespace) -> None:
        self._namespace = namespace
        self._owners: dict[HTTPConnection, str] = {}
        self._lock = threading.Lock()
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._keep_busy)
        self.broken: Counter[tuple[str, str]] = Counter()

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()
        for connection in self._owners:
            connection.close()

    def __len__(self) -> int:
        return len(self._owners)

    def open(self, hosts: Collection[str]) -> None:
        """Opens connections until each of these hosts serves CONNECTIONS of them for each VIP."""
        for vip in (names.VIP4, names.VIP6):
            missing = Counter(dict.fromkeys(hosts, CONNECTIONS))
            for _ in range(ATTEMPTS_MAX):
                connection = HTTPConnection(vip, names.VIP_PORT, timeout=TIMEOUT_S)
                self._namespace.run(connection.connect)
                connection.auto_open = False
                if not missing[owner := _request(connection)]:
                    connection.close()
                    continue
                missing[owner] -= 1
                with self._lock:
                    self._owners[connection] = owner
                if not missing.total():
                    break
            assert not missing.total(), f"too few connections to {vip} reach {list(+missing)}"

    def request_all(self) -> None:
        """Completes one request on each connection, or finds that the connection is broken."""
        with self._lock:
            for connection, owner in list(self._owners.items()):
                try:
                    reason = "" if _request(connection) == owner else "another host"
                except (OSError, HTTPException) as error:
                    reason = type(error).__name__
                if reason:
                    self.broken[owner, reason] += 1
                    del self._owners[connection]
                    connection.close()

    def _keep_busy(self) -> None:
        while not self._stop.wait(PAUSE_S):
            self.request_all()


def refused_during(namespace: Namespace, action: Callable[[], object]) -> int:
    """Opens one connection after the other while `action` runs, and counts the refused ones."""
    refused = 0
    with ThreadPoolExecutor(1) as thread:
        done = thread.submit(action)
        for vip in itertools.cycle((names.VIP4, names.VIP6)):
            if wait([done], NEW_PAUSE_S).done:
                break
            with closing(HTTPConnection(vip, names.VIP_PORT, timeout=TIMEOUT_S)) as connection:
                try:
                    namespace.run(connection.connect)
                except ConnectionRefusedError:
                    refused += 1
        done.result()
    return refused


def _request(connection: HTTPConnection) -> str:
    """Returns the name of the host that responds."""
    connection.request("GET", "/")
    with connection.getresponse() as response:
        response.read()
        return response.getheader("X-Host", "")
