# SPDX-License-Identifier: BSD-2-Clause
"""Executes the requests that a running agent receives on its control socket."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final, Protocol

from pyxdp_gossip.addresses import Address, format_address, format_endpoint, parse_client
from pyxdp_gossip.agent.thread import AgentThread, is_remote_call
from pyxdp_gossip.api.sessions import Found
from pyxdp_gossip.api.stats_reply import StatsWriter
from pyxdp_gossip.api.status import Status
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.errors import ConfigError
from pyxdp_gossip.forward.stats import Statistics
from pyxdp_gossip.session import Service, Session

SESSIONS_MAX: Final = 10_000
"""The most sessions that one reply lists. The reply's count still includes all sessions."""
# The upper limit for a history request's `since`, in seconds since 1970. Any time below the limit
# still fits into a gossip message after it is converted to milliseconds.
SECONDS_MAX: Final = 1 << 40
SUPERVISED: Final = ("reload", "upgrade", "leave")
EVENTS_WAIT_S: Final = 10.0  # The longest wait for an event. The client's timeout is longer.


class ControlledNode(Protocol):
    """The public members of `Node` that the requests use. `node.py` imports this package."""

    config: Config

    @property
    def host_id(self) -> int: ...
    @property
    def is_ready(self) -> bool: ...
    @property
    def is_draining(self) -> bool: ...
    def status(self) -> Status: ...
    def stats(self) -> Statistics: ...
    def owner(self, session: Session) -> int | None: ...
    def find(self, client: Address, port: int | None) -> list[tuple[Session, Found]]: ...
    def history(self, client: Address, port: int | None, since: float) -> dict[str, Any]: ...
    def claim(self, session: str) -> None: ...
    def release(self, session: str) -> None: ...
    def drain(self, *, persist: bool) -> None: ...
    def undrain(self) -> None: ...
    def announce(self) -> None: ...
    def forget(self, host: int) -> None: ...


class Supervisor(Protocol):
    """The object that runs the node's process, and can reload its configuration or stop it."""

    def reload(self) -> dict[str, Any]: ...
    def update_ready_file(self) -> None: ...
    def end_for_upgrade(self) -> None: ...
    def leave(self, withdraw: bool) -> None: ...
    def status(self) -> Status: ...


class RequestHandlers:
    """Dispatches each request to its handler, in the calling thread.

    Args:
        node: A running node.
        runner: The thread of the node's agent.
        supervisor: The handler of `reload`, `upgrade` and `leave`, or None if the program that
            embeds the node does not support these requests.
    """

    def __init__(
        self, node: ControlledNode, runner: AgentThread, supervisor: Supervisor | None = None
    ) -> None:
        self._node = node
        self._runner = runner
        self._supervisor = supervisor
        stats_writer = StatsWriter()
        self._handlers: dict[str, Callable[[Mapping[str, Any]], Any]] = {
            "status": lambda _: node.status(),
            "state": self._state,
            "members": self._members,
            "stats": lambda request: stats_writer.reply(node.stats(), request),
            "events": self._events,
            "session_owner": lambda request: node.owner(_session(request.get("session"))),
            "owner": self._owner,
            "sessions": self._sessions,
            "history": self._history,
            "drain": self._drain,
            "undrain": lambda _: node.undrain(),
            "forget": self._forget,
            "ready": lambda _: node.announce(),
            "claim": lambda request: _for_each_session(request, node.claim),
            "release": lambda request: _for_each_session(request, node.release),
        }
        if supervisor:
            self._handlers["reload"] = lambda _: supervisor.reload()
            self._handlers["upgrade"] = lambda _: supervisor.end_for_upgrade()
            self._handlers["leave"] = lambda request: supervisor.leave(
                bool(request.get("withdraw"))
            )
            self._handlers["status"] = lambda _: supervisor.status()

    def __call__(self, request: Mapping[str, Any]) -> Any:
        """Executes a request, and returns the reply as JSON values.

        Raises:
            ConfigError: The request is unknown, or its arguments are invalid.
            GossipError, RuntimeError: The node could not execute the request.
        """
        name = request.get("do")
        if name in SUPERVISED and name not in self._handlers:
            raise ConfigError(
                "this request is not available, because the node is embedded in another program"
            )
        if not isinstance(name, str) or name not in self._handlers:
            raise ConfigError(
                f"unknown request {name!r}, expected one of {', '.join(self._handlers)}"
            )
        token = is_remote_call.set(True)
        try:
            return self._handlers[name](request)
        finally:
            is_remote_call.reset(token)

    def _state(self, _request: Mapping[str, Any]) -> dict[str, Any]:
        node, synced = self._node, self._runner.synced
        self._runner.check_running()
        return {
            "host": node.host_id,
            "synced": None if synced is None else not synced.partial,
            "ready": node.is_ready,
            "draining": node.is_draining,
        }

    def _members(self, _request: Mapping[str, Any]) -> dict[str, Any]:
        runner = self._runner
        runner.check_running()
        states = runner.agent.members() if runner.agent else {}
        return {"members": [{"host": host, "state": state.value} for host, state in states.items()]}

    def _events(self, request: Mapping[str, Any]) -> dict[str, Any]:
        position = request.get("position", 0)
        if type(position) is not int or position < 0:
            raise ConfigError(f"position is {position!r}, expected that of the last reply")
        return self._runner.event_log.read(request.get("log"), position, EVENTS_WAIT_S)

    def _drain(self, request: Mapping[str, Any]) -> dict[str, Any] | None:
        reply = None
        if request.get("if_replaced"):
            reply = self._runner.drain_if_replaced()
        else:
            self._node.drain(persist=bool(request.get("persist", True)))
        if self._supervisor:  # The next status must show whether the ready file could be removed.
            self._supervisor.update_ready_file()
        return reply

    def _forget(self, request: Mapping[str, Any]) -> None:
        host = request.get("host")
        if type(host) is not int:
            raise ConfigError(f"host is {host!r}, expected a host id")
        self._node.forget(host)

    def _history(self, request: Mapping[str, Any]) -> dict[str, Any]:
        since = request.get("since", 0)
        if not isinstance(since, int | float) or not 0 <= since < SECONDS_MAX:
            raise ConfigError(f"since is {since!r}, expected seconds since 1970")
        return self._node.history(*_client(request), since)

    def _owner(self, request: Mapping[str, Any]) -> list[dict[str, Any]]:
        return [
            {
                **_row(session),
                "owner": found.owner,
                "closed": found.is_closed,
                "confirmed": found.is_confirmed,
            }
            for session, found in self._node.find(*_client(request))
        ]

    def _sessions(self, request: Mapping[str, Any]) -> dict[str, Any]:
        client, port = _client(request) if request.get("client") is not None else (None, None)
        service = _service(request["service"]) if request.get("service") is not None else None
        count, sessions = self._runner.list_sessions().select(client, port, service, SESSIONS_MAX)
        return {"count": count, "sessions": list(map(_row, sessions))}


def _row(session: Session) -> dict[str, Any]:
    return {
        "client": format_address(session.client),
        "port": session.client_port,
        "service": f"{session.protocol} {format_endpoint(session.vip, session.port)}",
    }


def _for_each_session(request: Mapping[str, Any], action: Callable[[str], None]) -> None:
    texts = request.get("sessions")
    if not isinstance(texts, list):
        raise ConfigError(f"sessions is {texts!r}, expected a list")
    try:
        for text in texts:
            action(str(text))
    except ValueError as error:
        raise ConfigError(str(error)) from None


def _session(text: object) -> Session:
    try:
        return Session.parse(str(text))
    except ValueError as error:
        raise ConfigError(f"invalid session: {error}") from None


def _service(text: object) -> Service:
    try:
        return Service.parse(str(text))
    except ValueError as error:
        raise ConfigError(f"invalid service: {error}") from None


def _client(request: Mapping[str, Any]) -> tuple[Address, int | None]:
    """Returns the client address in a request, and the port if the request has one."""
    try:
        return parse_client(str(request.get("client")), request.get("port"))
    except ValueError as error:
        raise ConfigError(f"invalid client: {error}") from None
