# SPDX-License-Identifier: BSD-2-Clause
"""Implements the control socket, through which operators and programs reach a running agent.

Each request and each reply is one line of JSON on a Unix stream socket. `server.py` is the agent's
entry point, and `client.py` and `remote_node.py` are those of other processes.
"""
