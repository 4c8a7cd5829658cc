# SPDX-License-Identifier: BSD-2-Clause
"""Defines the scenes whose clients send single datagrams from a fixed port."""

from __future__ import annotations

import select
import signal
import socket
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack, suppress
from functools import partial
from typing import Final, Literal

from pyxdp_gossip.popbox.processes import Process
from tests.box.situations.events.udp.pop import (
    DATAGRAM_MAX,
    PATIENCE_S,
    POLL_S,
    REPLY_GAP_S,
    VIP,
    Count,
    Counts,
    Pop,
    service_on,
)
from tests.waiting import wait_for
from tools import udp_programs

CLIENTS: Final = 45
ECHO_PORT: Final = 7000  # This port has no default of its own for `sessions`.
DNS_PORT: Final = 5353
BACKEND: Final = ("127.0.0.1", 5300)
WEB_SERVER: Final = "127.0.0.1:8083"
CHECKED_DNS: Final = {**service_on(DNS_PORT), "check": f"http://{WEB_SERVER}/health"}
# This DNS query asks for the TXT record of host.test (RFC 1035, section 4.1).
QUERY: Final = b"\x12\x34\x01\0\0\1\0\0\0\0\0\0\4host\4test\0\0\x10\0\1"
MARK: Final = b"host-"  # A good reply ends with this mark and the digit of its host.
RESEND_S: Final = 0.5

Fault = Literal["errors", "hangs", "stopped"]


def exchange(
    clients: Iterable[socket.socket], request: bytes, accept: Callable[[bytes], bool]
) -> dict[socket.socket, bytes]:
    """Repeats a request until each client has an acceptable reply, and returns those replies.

    A client without such a reply after PATIENCE_S is missing from the result.
    """
    waiting, replies = set(clients), {}
    for client in waiting:
        _receive_all(client)
    deadline, resend_at = time.monotonic() + PATIENCE_S, 0.0
    while waiting and (now := time.monotonic()) < deadline:
        if now >= resend_at:
            resend_at = now + RESEND_S
            for client in waiting:
                with suppress(ConnectionRefusedError):
                    client.send(request)
        for client in select.select(waiting, [], [], POLL_S)[0]:
            for reply in filter(accept, _receive_all(client)):
                replies[client] = reply
                waiting.discard(client)
    return replies


def _receive_all(client: socket.socket) -> list[bytes]:
    received = []
    with suppress(BlockingIOError, ConnectionRefusedError):
        while True:
            received.append(client.recv(DATAGRAM_MAX))
    return received


def hosts_of(clients: Iterable[socket.socket]) -> dict[socket.socket, int]:
    """Returns the host that serves each client. Clients that no host serves are left out."""
    replies = exchange(clients, QUERY, lambda reply: reply[:-1].endswith(MARK))
    return {client: int(reply[-1:]) for client, reply in replies.items()}


def open_sessions(pop: Pop, port: int) -> dict[socket.socket, int]:
    """Returns new clients and their hosts, once all agents have their sessions."""
    owners = hosts_of(pop.connect(port) for _ in range(CLIENTS))
    assert len(owners) == CLIENTS

    def are_known() -> bool:
        return hosts_of(owners) == owners and pop.knows_owners(owners)

    wait_for(are_known, "the sessions in all tables", poll_s=POLL_S)
    return owners


def txt_reply(host: int, query: bytes) -> bytes:
    """Returns the reply to a DNS query without EDNS. Its one TXT record names the host."""
    text = MARK + b"%d" % host
    record = b"\xc0\x0c\0\x10\0\1\0\0\0\0\0" + bytes([len(text) + 1, len(text)]) + text
    return query[:2] + b"\x81\x80\0\1\0\1\0\0\0\0" + query[12:] + record


def second_host_sends(pop: Pop) -> Counts:
    """Host 3 sends to the clients of the other hosts, as a SIP proxy does for an incoming call.

    The next hops never change.
    """
    servers = {
        host: pop.stack.enter_context(
            pop.responder(host, (VIP, ECHO_PORT), partial(txt_reply, host))
        )
        for host in pop.box.host_ids
    }
    pop.start_agents(ECHO_PORT)
    owners = {client: host for client, host in open_sessions(pop, ECHO_PORT).items() if host != 3}
    for _ in range(2):
        for client in owners:
            servers[3].sendto(b"ring", client.getsockname())
        time.sleep(REPLY_GAP_S)
    moved = owners.items() - hosts_of(owners).items()
    # A host that has wrongly claimed a client gets its datagrams at least when they arrive there.
    pop.box.set_next_hops([3])
    strayed = owners.items() - hosts_of(owners).items()
    return {
        "clients lose their host": Count(len(moved), len(owners)),
        "they lose it when routed to the sender": Count(len(strayed), len(owners)),
    }


def start_dnsdist(pop: Pop, host: int) -> Process:
    """Starts dnsdist. While its backend is down, it replies SERVFAIL and its health page fails."""
    file = pop.box.host_folder(host) / "dnsdist.conf"
    file.write_text(f"""setSecurityPollSuffix("")
setLocal("{VIP}:{DNS_PORT}")
setACL("0.0.0.0/0")
setServFailWhenNoServer(true)
newServer({{address="{BACKEND[0]}:{BACKEND[1]}", checkTimeout=10000}})
webserver("{WEB_SERVER}")
setWebserverConfig({{dashboardRequiresAuthentication=false}})
registerWebHandler("/health", function(request, response)
  response.status = getServer(0):isUp() and 200 or 503
end)
""")
    words = ["--supervised", "--disable-syslog", "--config", str(file)]
    argv = [*udp_programs.service_command("bin/dnsdist"), *words]
    return pop.start_server(host, "dnsdist", argv, DNS_PORT)


def server_fails(pop: Pop, fault: Fault) -> Counts:
    """dnsdist fails on host 3, and the router withdraws that host.

    Args:
        fault: With "errors" its backend ends, and with "hangs" it gets SIGSTOP. With "stopped" the
            backend ends, and the operator then stops dnsdist.
    """
    backends, servers = {}, {}
    for host in pop.box.host_ids:
        backends[host] = pop.stack.enter_context(ExitStack())
        backends[host].enter_context(pop.responder(host, BACKEND, partial(txt_reply, host)))
        servers[host] = start_dnsdist(pop, host)
    pop.start_agents(DNS_PORT)
    clients = [client for client, host in open_sessions(pop, DNS_PORT).items() if host == 3]
    if fault == "hangs":
        servers[3].send(signal.SIGSTOP)
    else:
        backends[3].close()
        assert len(exchange(clients, QUERY, lambda reply: MARK not in reply)) == len(clients)
    pop.box.set_next_hops([1, 2])
    if fault == "stopped":
        servers[3].stop(signal.SIGTERM)
    served = exchange(clients, QUERY, lambda reply: reply.endswith((MARK + b"1", MARK + b"2")))
    return {"clients are not served": Count(len(clients) - len(served), len(clients))}
