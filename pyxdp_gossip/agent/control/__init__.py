# SPDX-License-Identifier: BSD-2-Clause
"""Serves the control socket, through which operators and programs reach a running agent.

Each request and each reply is one line of JSON on a Unix stream socket. `pyxdp_gossip/api/` has the
clients.
"""
