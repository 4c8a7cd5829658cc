# SPDX-License-Identifier: BSD-2-Clause
"""Decides when a client is reset: only when no reachable host has its session.

================  ===========  =======================================  ==========================
The client        Noticed by   What happens                             Where
================  ===========  =======================================  ==========================
sends, and no     XDP, which   The agent queries all hosts. It resets   admission.py
table has its     floods and   the client at once if all deny the       verdicts.py
session           reports the  session, or after the grace period if    agent/reset/resets.py
                  miss         a host does not reply.

is one of too     the agent's  The agent checks that the tables are     overflow.py
many misses to    query rate   complete. XDP then passes the client's   completeness.py
query             limit        next retransmission to the stack, which  lib/lost_clients.h
                               resets it. An ICMP error makes a quiet   agent/reset/follow_ups.py
                               client retransmit (RFC 6069).

retransmits to    XDP of the   XDP tries another path, and the agent    lib/retransmits.h
a live owner      forwarding   queries the owner. There is no reset     verdicts.py
                  host         unless the owner denies the session.
                               In that case the first row applies.

sends, and its    the failure  XDP floods its packets during the        failed_hosts.py
owner failed      detector or  grace period. After that period it       lib/lost_clients.h
                  path probes  passes a packet to the stack, which
                               resets the client.

has backed off,   XDP, which   After the grace period, a tickle or an   agent/reset/follow_ups.py
and its owner     reports it   ICMP error makes the client send again.  agent/reset/scheduler.py
failed            to the agent The previous row then applies.

is idle, and its  the agent    The client gets a tickle if this host    agent/reset/scheduler.py
owner failed                   recently forwarded its packets, or if
                               `reset_idle_after_s` is set. Its reply
                               leads to the reset.

arrives at a      XDP there,   The running agent with the lowest host   lib/retransmits.h
host whose agent  which marks  id acts for that host: it sends the      admission.py
is down           its floods   queries and the reset.                   agent/reset/resets.py

arrives at a      XDP there,   The third host's agent acts for that     lib/detour.h
host that has a   which marks  host, in the same way.
detour            its packets

is in no table,   XDP          XDP floods its packets. Once the client  lib/lost_clients.h
and no agent                   has retransmitted for nearly half the
runs in the POP                grace period, the stack resets it.

never gets its    the owner's  There is no reset. The agent only        agent/health/
owner's replies   agent        reports the problem.                     lost_replies.py
================  ===========  =======================================  ==========================

In the table, "lib/" stands for `csrc/bpf/lib/`, and files without a folder are in this package.
The grace period is `Timing.silence_ms` (`[dataplane] silence_s`, 3 s by default). It gives a host
that is briefly unreachable the time to come back. `state/grace.py` has its rule.

A single client gets an `OwnerCheck` (`owner_check.py`), which passes through these files in order:

1. `admission.py` starts the check, if the rate limits allow it.
2. `pending.py` keeps the check until its query is due.
3. `owner_checker.py` queries the hosts, through `socket_queries.py`.
4. `verdicts.py` ends or retries the check. `cause.py` names the cause of a reset for the history.

`FailedHosts` decides once for all clients of a host. Nothing here sends a packet to a client: the
agent acts on the events `ResetWanted`, `RetransmitWanted`, `SessionsLost` and `TablesComplete`.
"""
