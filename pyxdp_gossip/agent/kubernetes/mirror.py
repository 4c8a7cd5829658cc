# SPDX-License-Identifier: BSD-2-Clause
"""Keeps a local copy of API objects, by listing them and then watching for changes.

lightkube's own watch is not used (core/generic_client.py). After a 410 it restarts without a new
list, so it misses deletions. It does not retry a refused connection. It has no read timeout, so it
hangs if the API server's machine loses power. And one object that it cannot decode ends the watch.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
import ssl
from collections.abc import AsyncGenerator, Callable
from pathlib import Path
from typing import Any, Final, Generic, TypeVar

import httpx2
import msgspec
from lightkube import ApiError, AsyncClient, KubeConfig
from lightkube import ConfigError as ClientConfigError
from lightkube.core.selector import build_selector
from lightkube.models.meta_v1 import Status

from pyxdp_gossip.agent.kubernetes.models import ApiObject, Identity
from pyxdp_gossip.agent.log.adapter import Logger
from pyxdp_gossip.errors import HostError

Object = TypeVar("Object", bound=ApiObject)

API_ERRORS: Final = (httpx2.HTTPError, OSError, ValueError, msgspec.DecodeError, ClientConfigError)
"""The exceptions that an API request can raise.

lightkube's `ApiError` is an `HTTPError`, and a garbled reply raises a `DecodeError`.
"""
# The lifetime of one watch request. Replacing the watch regularly ends any watch that hangs.
WATCH_S: Final = 60.0
RETRY_MIN_S, RETRY_MAX_S = 0.5, 8.0
RETRY_AFTER_MAX_S: Final = 300.0
PAGE: Final = 500  # The number of objects in one reply to a list request.
UNAUTHORIZED, FORBIDDEN, NOT_FOUND, CONFLICT, GONE = 401, 403, 404, 409, 410
# The name that the Helm chart gives to the DaemonSet, the Service and the Secret.
NAME: Final = "pyxdp-gossip"


def connect() -> AsyncClient:
    """Returns a client that authenticates as this pod's service account.

    Raises:
        HostError: this process does not run in a pod with a service account.
    """
    try:
        config: Any = KubeConfig.from_service_account().get()
        context = _tls_context(config.cluster.certificate_auth)
        transport = _TokenTransport(context, Path(config.user.token_file))
        # A proxy from the environment is meant for the Internet, not for the API server.
        return AsyncClient(config, transport=transport, trust_env=False)
    except (ClientConfigError, KeyError) as error:
        what = f"not running in a pod with a service account ({error}); install the Helm chart"
        raise HostError(what) from None


class _TokenTransport(httpx2.AsyncHTTPTransport):
    """Sends each request with the token that is in the file at that moment.

    The kubelet replaces the token within an hour, but by default the API server accepts the old one
    for a year, and audits each use as stale. lightkube reads the file again only after a 401.
    """

    def __init__(self, context: ssl.SSLContext, token_file: Path) -> None:
        super().__init__(verify=context)
        self._token_file = token_file

    async def handle_async_request(self, request: httpx2.Request) -> httpx2.Response:
        request.headers["Authorization"] = f"Bearer {self._token_file.read_text().strip()}"
        return await super().handle_async_request(request)


def _tls_context(ca_file: str) -> ssl.SSLContext:
    """Returns a context that verifies the API server's chain and name, alike on every Python.

    From Python 3.13 on, the default context refuses a CA without keyUsage. Before that, it refuses
    an intermediate CA as the trust anchor. Go's clients accept both, so clusters have them.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    context.load_verify_locations(ca_file)
    return context


class Unreadable(msgspec.Struct):
    """Stands for an object in which a field that is used has an unexpected type."""

    metadata: Identity
    reason: str = ""


class _WatchEvent(msgspec.Struct):
    type: str
    object: dict[str, Any]


def _decode(kind: type[Object], data: Any) -> Object | Unreadable:
    try:
        return msgspec.convert(data, kind)
    except msgspec.ValidationError as error:
        metadata = msgspec.convert(data, Unreadable).metadata
        name = f"{metadata.namespace}/{metadata.name}".removeprefix("/")
        return Unreadable(metadata, f"the {kind.__name__} {name} cannot be read: {error}")


def _request(client: Any, kind: type[Object], query: dict[str, Any], **params: Any) -> Any:
    """Prepares a list request on lightkube's generic client, which leaves the items undecoded."""
    labels, fields = query.get("labels"), query.get("fields")
    params["labelSelector"] = build_selector(labels) if labels else None
    params["fieldSelector"] = build_selector(fields, for_fields=True) if fields else None
    namespace = query.get("namespace")
    request = client._client.prepare_request("list", kind, namespace=namespace, params=params)
    request.response_type = dict
    return request


async def list_objects(
    client: AsyncClient, kind: type[Object], **query: Any
) -> tuple[list[Object | Unreadable], str]:
    """Returns the objects that match a query as for `Mirror`, and the list's resource version."""
    listing = client._client.list(_request(client, kind, query, limit=PAGE))
    return [_decode(kind, data) async for data in listing], listing.resourceVersion


class Mirror(Generic[Object]):
    """The objects of one kind that match a query.

    Args:
        on_change: is called after each change of `objects`.
        log: a logger as returned by `log_of()`.
        query: the arguments `namespace`, `labels` and `fields` of lightkube's `list`.

    Attributes:
        objects: maps each uid to its object, or is None until the first list has arrived. While the
            API server is unreachable, the objects stay as they are.
        unreadable: maps the uid of each object that is left out of `objects` to the reason.
    """

    def __init__(
        self,
        client: AsyncClient,
        kind: type[Object],
        on_change: Callable[[], None],
        log: Logger,
        **query: Any,
    ) -> None:
        self._client: Any = client
        self._kind = kind
        self._on_change = on_change
        self._log = log
        self._query = query
        self._retry_s = RETRY_MIN_S
        self.objects: dict[str, Object] | None = None
        self.unreadable: dict[str, str] = {}

    @property
    def first(self) -> Object | None:
        """The only object of a query that selects one object by name, or None if there is none."""
        return next(iter((self.objects or {}).values()), None)

    @property
    def all(self) -> list[Object]:
        """The objects, of which there are none until the first list has arrived."""
        return list((self.objects or {}).values())

    async def run(self) -> None:
        """Follows the objects until the task is cancelled."""
        while True:
            try:
                await self._list_and_watch()
            except API_ERRORS as error:
                if status_of(error) != GONE and self._retry_s == RETRY_MIN_S:
                    self._log.warning("API request failed", reason=describe(error))
                await asyncio.sleep(retry_after_s(error))
            # The jitter keeps the nodes from listing at the same moment after an outage.
            await asyncio.sleep(self._retry_s * (1 + os.urandom(1)[0] / 256))
            self._retry_s = min(2 * self._retry_s, RETRY_MAX_S)

    async def _list_and_watch(self) -> None:
        listed, version = await list_objects(self._client, self._kind, **self._query)
        uids = {resource.metadata.uid for resource in listed}
        self.unreadable = {uid: text for uid, text in self.unreadable.items() if uid in uids}
        objects: dict[str, Object] = {}
        for resource in listed:
            self._store(objects, resource)
        self.objects = objects
        self._on_change()
        while True:
            watch = self._watch(version)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(WATCH_S), contextlib.aclosing(watch):
                    async for event in watch:
                        if event.type == "ERROR":
                            raise ApiError(status=msgspec.convert(event.object, Status))
                        resource = _decode(self._kind, event.object)
                        version = resource.metadata.resourceVersion
                        if event.type == "BOOKMARK":
                            continue
                        if event.type == "DELETED":
                            objects.pop(resource.metadata.uid, None)
                            self.unreadable.pop(resource.metadata.uid, None)
                        else:
                            self._store(objects, resource)
                        self._on_change()
            self._retry_s = RETRY_MIN_S

    def _store(self, objects: dict[str, Object], resource: Object | Unreadable) -> None:
        uid = resource.metadata.uid
        if isinstance(resource, Unreadable):
            objects.pop(uid, None)
            if self.unreadable.get(uid) != resource.reason:
                self._log.warning("API object ignored", reason=resource.reason)
            self.unreadable[uid] = resource.reason
        else:
            objects[uid] = resource
            self.unreadable.pop(uid, None)

    async def _watch(self, version: str) -> AsyncGenerator[_WatchEvent, None]:
        """Yields the changes and bookmarks after a resource version.

        A bookmark advances the version although no selected object has changed (KEP-956). Without
        bookmarks, the version expires in a busy cluster, and the next watch needs a new list. The
        server sends one two seconds before `timeoutSeconds` (nextBookmarkTime() in
        k8s.io/apiserver).
        """
        params = {
            "watch": "true",
            "allowWatchBookmarks": "true",
            "timeoutSeconds": math.ceil(WATCH_S),
            "resourceVersion": version,
        }
        generic = self._client._client
        request = _request(self._client, self._kind, self._query, **params)
        request.timeout = generic._watch_timeout
        response = await generic.send(generic.build_adapter_request(request), stream=True)
        async with contextlib.aclosing(response):
            response.raise_for_status()
            # `aiter_lines` would also split at U+0085, which Go's JSON encoder does not escape.
            rest = b""
            async for chunk in response.aiter_bytes():
                *lines, rest = (rest + chunk).split(b"\n")
                for line in lines:
                    yield msgspec.json.decode(line, type=_WatchEvent)


def status_of(error: BaseException) -> int:
    """Returns the HTTP status of a failed request, or 0 if the API server did not reply."""
    return error.status.code or 0 if isinstance(error, ApiError) else 0


def retry_after_s(error: BaseException) -> float:
    """Returns the pause that an overloaded API server has asked for, or 0."""
    response = getattr(error, "response", None)
    text = "" if response is None else response.headers.get("Retry-After", "")
    return min(int(text), RETRY_AFTER_MAX_S) if text.isdecimal() else 0


def describe(error: BaseException) -> str:
    """Returns an error's message, or its type if it has none, as for a timeout."""
    return str(error) or type(error).__name__
