# SPDX-License-Identifier: BSD-2-Clause
"""A small API server on loopback, with lists, watches, gets, creations and merge patches."""

from __future__ import annotations

import json
import queue
import threading
import time
from base64 import b64encode
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urlsplit

from lightkube import AsyncClient, KubeConfig
from lightkube.config.models import Cluster, User

from pyxdp_gossip.agent.kubernetes.labels import READY

PLURALS = (
    "services",
    "endpointslices",
    "secrets",
    "nodes",
    "leases",
    "daemonsets",
    "events",
    "jobs",
    "pods",
)
# A bookmark is an empty object, which still has the fields that the schema requires.
BOOKMARKS = {"endpointslices": {"addressType": "", "endpoints": None, "ports": None}}


def merged(target: Any, patch: Any) -> Any:
    """Applies a JSON merge patch (RFC 7386)."""
    if not isinstance(patch, dict):
        return patch
    both = {**(target or {}), **{key: merged((target or {}).get(key), patch[key]) for key in patch}}
    return {key: value for key, value in both.items() if value is not None}


class FakeApi(ThreadingHTTPServer):
    """A fake API server, which ignores namespaces, and most selectors.

    While `status` is not 0, the server replies to every request with that HTTP status, and with
    `retry_after` as that header. `requests` has the time and the path of each request.
    `fails_once` maps a method and a plural to the status of the next such request for one object.
    """

    def __init__(self, token_file: Path) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.objects: dict[str, dict[str, Any]] = {plural: {} for plural in PLURALS}
        self.watches: list[tuple[str, queue.SimpleQueue[Any]]] = []
        self.requests: list[tuple[float, str]] = []
        self.fails_once: dict[tuple[str, str], int] = {}
        self.status = self.version = self.retry_after = 0
        self._token_file = token_file
        self.rotate_token("first")
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()

    def client(self) -> AsyncClient:
        cluster = Cluster(server=f"http://127.0.0.1:{self.server_port}")
        user = User(token_file=str(self._token_file))
        return AsyncClient(KubeConfig.from_one(cluster=cluster, user=user), trust_env=False)

    def rotate_token(self, token: str) -> None:
        self._token_file.write_text(token)
        self.token = token

    def put(self, plural: str, name: str, changes: dict[str, Any]) -> dict[str, Any]:
        self.version += 1
        own = {"metadata": {"name": name, "uid": name, "resourceVersion": str(self.version)}}
        found = merged(merged(self.objects[plural].get(name), changes), own)
        for key, text in found.pop("stringData", {}).items():
            found["data"] = {key: b64encode(text.encode()).decode()}
        self.objects[plural][name] = found
        self._notify(plural, "MODIFIED", found)
        return found

    def delete(self, plural: str, name: str) -> None:
        self._notify(plural, "DELETED", self.objects[plural].pop(name))

    def expire_watches(self) -> None:
        """Ends each watch as the API server does when its version has been compacted."""
        watches, self.watches = self.watches, []
        for _, events in watches:
            events.put({"type": "ERROR", "object": {"kind": "Status", "code": 410}})

    def _notify(self, plural: str, change: str, found: Any) -> None:
        for watched, events in self.watches:
            if watched == plural:
                events.put({"type": change, "object": found})


class Handler(BaseHTTPRequestHandler):
    server: FakeApi

    def handle(self) -> None:
        with suppress(ConnectionError):  # A test may cancel its client during a request.
            super().handle()

    def log_message(self, *_: Any) -> None:
        pass

    def _reply(self, status: int, body: Any = None) -> None:
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Retry-After", str(self.server.retry_after))
        self.end_headers()
        self.wfile.write(
            json.dumps(body or {"code": status, "message": f"status {status}"}).encode()
        )

    def _handle(self) -> None:
        api, url = self.server, urlsplit(self.path)
        length = int(self.headers.get("Content-Length", 0))
        if len(data := self.rfile.read(length)) < length:
            return None  # The client has cancelled its request.
        body = json.loads(data or "{}")
        api.requests.append((time.monotonic(), self.path))
        if api.status or self.headers["Authorization"] != f"Bearer {api.token}":
            return self._reply(api.status or 401)
        *_, before, last = url.path.split("/")
        query = {key: values[0] for key, values in parse_qs(url.query).items()}
        if "watch" in query:
            return self._watch(last, query)
        if self.command == "POST":
            name = body["metadata"]["name"]
            is_new = name not in api.objects[last]
            return self._reply(201, api.put(last, name, body)) if is_new else self._reply(409)
        if last in PLURALS:
            version, items = (
                str(api.version),
                list(filter(self._selects, api.objects[last].values())),
            )
            first = int(query.get("continue", 0))
            end = first + int(query.get("limit", len(items)))
            metadata = {"resourceVersion": version, "continue": str(end) * (end < len(items))}
            return self._reply(200, {"metadata": metadata, "items": items[first:end]})
        if status := api.fails_once.pop((self.command, before), 0):
            return self._reply(status)
        found = api.objects[before].get(last)
        if self.command in ("GET", "DELETE"):
            return self._reply(200, found) if found else self._reply(404)
        expected = body["metadata"].get("resourceVersion")
        if expected and expected != found["metadata"]["resourceVersion"]:
            return self._reply(409)
        return self._reply(200, api.put(before, last, body))

    do_DELETE = do_GET = do_PATCH = do_POST = _handle  # noqa: N815 # The base class needs them.

    def _selects(self, found: Any) -> bool:
        labels = found.get("metadata", {}).get("labels", {})
        if parse_qs(urlsplit(self.path).query).get("labelSelector") == [READY]:
            return READY in labels
        return labels.get("kubernetes.io/service-name", "") in self.path

    def _watch(self, plural: str, query: dict[str, str]) -> None:
        since, version = int(query["resourceVersion"]), str(self.server.version)
        events: queue.SimpleQueue[Any] = queue.SimpleQueue()
        self.server.watches.append((plural, events))
        for item in list(self.server.objects[plural].values()):
            if int(item["metadata"]["resourceVersion"]) > since:
                events.put({"type": "MODIFIED", "object": item})
        if query.get("allowWatchBookmarks") == "true":
            empty = {"metadata": {"resourceVersion": version}, **BOOKMARKS.get(plural, {})}
            events.put({"type": "BOOKMARK", "object": empty})
        self.send_response(200)
        self.end_headers()
        while True:
            event = events.get()
            try:
                if "/nodes" in self.path or self._selects(event["object"]):
                    self.wfile.write(json.dumps(event, ensure_ascii=False).encode() + b"\n")
            except OSError:
                return
            if event["type"] == "ERROR":
                return
