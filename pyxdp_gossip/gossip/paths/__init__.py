# SPDX-License-Identifier: BSD-2-Clause
"""Checks the paths by which strays reach the members.

`path_mtu.py` probes the tunnel to each member, to detect a blocked tunnel or a smaller MTU.
`detours.py` finds a third host that reaches a member whose liveness probes fail.
"""
