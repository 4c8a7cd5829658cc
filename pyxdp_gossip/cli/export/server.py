# SPDX-License-Identifier: BSD-2-Clause
"""Serves scrapes over HTTP, with limits so that stalled requests cannot block the exporter."""

from __future__ import annotations

import contextlib
import math
import socket
import threading
from collections.abc import Callable, Iterable, Iterator
from socketserver import TCPServer, ThreadingMixIn
from typing import Any, Final
from wsgiref.simple_server import WSGIRequestHandler, WSGIServer
from wsgiref.types import StartResponse, WSGIEnvironment

from prometheus_client import make_wsgi_app
from prometheus_client.core import Metric
from prometheus_client.registry import Collector

from pyxdp_gossip.addresses import Address
from pyxdp_gossip.cli.export.collector import SCRAPE_TIMEOUT_S, HostCollector

# The timeout for each read of a request. Prometheus sends its request in one piece.
READ_TIMEOUT_S: Final = 5.0
# The maximum number of open connections. A small limit is enough, because a POP has only a few
# Prometheus servers, and each of them occupies one thread during a scrape.
CONNECTIONS_MAX: Final = 16


class FilteredCollector(Collector):
    """Wraps a collector so that a scrape can select some of its metrics with `?name[]=`.

    For such a scrape, the registry of prometheus_client returns nothing unless the collector has
    described its metrics in advance. HostCollector could only do that while an agent is running.
    """

    def __init__(
        self, metrics: Callable[[], Iterable[Metric]], names: frozenset[str] = frozenset()
    ):
        self._metrics = metrics
        self._names = names

    def collect(self) -> Iterator[Metric]:
        """Yields all metrics, or only those selected by sample name or by family name."""
        for family in self._metrics():
            if not self._names or family.name in self._names:
                yield family
            elif samples := [sample for sample in family.samples if sample.name in self._names]:
                part = Metric(family.name, family.documentation, family.type)
                part.samples = samples
                yield part

    def restricted_registry(self, names: Iterable[str]) -> FilteredCollector:
        """Returns a collector for these names. prometheus_client calls this for `?name[]=`."""
        return FilteredCollector(self._metrics, frozenset(names))


def _timeout_s_of(request: WSGIEnvironment) -> float:
    """Returns the `scrape_timeout` that Prometheus sends with each request, or its default."""
    with contextlib.suppress(KeyError, ValueError):
        if 0 < (seconds := float(request["HTTP_X_PROMETHEUS_SCRAPE_TIMEOUT_SECONDS"])) < math.inf:
            return seconds
    return SCRAPE_TIMEOUT_S


class _Handler(WSGIRequestHandler):
    timeout = READ_TIMEOUT_S

    def handle(self) -> None:
        # The client may disconnect, or never finish its request.
        with contextlib.suppress(TimeoutError, ConnectionError):
            super().handle()

    def log_message(self, format: str, *args: Any) -> None:
        """Suppresses the access log."""


class MetricsServer(ThreadingMixIn, WSGIServer):
    """Serves each scrape in its own thread, until `close()`.

    If more than `CONNECTIONS_MAX` connections are open, the oldest is closed, so that every new
    scrape is served.

    Args:
        address, port: The endpoint to listen on.
        collector: The source of the metrics.

    Raises:
        OSError: The address cannot be bound.
    """

    daemon_threads = True

    def __init__(self, address: Address, port: int, collector: HostCollector) -> None:
        self.address_family = socket.AF_INET if address.version == 4 else socket.AF_INET6
        self._collector = collector
        self._connections: list[object] = []
        self._lock = threading.Lock()
        super().__init__((str(address), port), _Handler)
        self.set_app(self._scrape)
        self._thread = threading.Thread(target=self.serve_forever, daemon=True)
        self._thread.start()

    def _scrape(self, request: WSGIEnvironment, start: StartResponse) -> Iterable[bytes]:
        metrics = FilteredCollector(lambda: self._collector.collect(_timeout_s_of(request)))
        reply: Iterable[bytes] = make_wsgi_app(metrics)(request, start)
        return reply

    def server_bind(self) -> None:
        """Binds the socket without the base class's DNS lookup of the host name, which can hang."""
        TCPServer.server_bind(self)
        self.server_name, self.server_port = str(self.server_address[0]), self.server_address[1]
        self.setup_environ()

    def process_request(self, request: Any, client_address: Any) -> None:
        """Serves the request in a new thread. Closes the oldest connection if too many are open."""
        with self._lock:
            self._connections.append(request)
            oldest = self._connections.pop(0) if len(self._connections) > CONNECTIONS_MAX else None
        if isinstance(oldest, socket.socket):
            with contextlib.suppress(OSError):  # The connection may have just closed.
                oldest.shutdown(socket.SHUT_RDWR)
        super().process_request(request, client_address)

    def shutdown_request(self, request: Any) -> None:
        """Closes a finished request, and removes it from the open connections."""
        with self._lock, contextlib.suppress(ValueError):
            self._connections.remove(request)
        super().shutdown_request(request)

    def close(self) -> None:
        """Stops serving and closes the listening socket."""
        self.shutdown()
        self._thread.join()
        self.server_close()
