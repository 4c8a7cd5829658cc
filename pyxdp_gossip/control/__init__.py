# SPDX-License-Identifier: BSD-2-Clause
"""Implements the control socket, through which operators and programs reach a running agent.

Each request and each reply is one line of JSON on a Unix stream socket. In the agent:

    listener.py    listens on a socket and serves each client in a thread
    access.py      finds out why a group cannot reach its socket
    server.py      serves root and `[control] group`
    readers.py     serves `[control] readers`, on a second socket
    turns.py       queues the requests of workers
    handlers.py    executes the requests
    stats_reply.py writes the reply to "stats", and reads it in the client

In other processes:

    client.py      finds the socket and sends a request, for the commands and the classes below
    claims.py      has `RemoteClaims`, which a `Node` also uses in a forked child
    remote_node.py, async_remote_node.py   extend it to the rest of a node's API
    event_feed.py  reads the agent's events for them
"""
