# SPDX-License-Identifier: BSD-2-Clause
"""Defines what `Node` and `RemoteNode` share, so that a worker need not import the agent.

status.py     the result of `status()`
sessions.py   the result of `find()`, the checks of a session, and the queue of claims
events.py     the events, and the queue from which a program reads them
event_log.py  the recent events, which other processes read through the control socket
awaited.py    turns blocking methods into coroutines
"""
