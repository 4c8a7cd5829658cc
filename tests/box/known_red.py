# SPDX-License-Identifier: BSD-2-Clause
"""Names the situations and combinations that are red in some plays, and so do not fail CI.

Each counts as a fault until a packet trace shows its cause. situations/reliability.md has the
reasons.
"""

from typing import Final

KNOWN_RED: Final = frozenset({
    "client redirected once, then a proxy stops",
    "switch down for 2 s",
    "switch down for 5 s, withdrawn",
    "switch down for 20 s",
    "agents on half of the hosts",
    "UDP: servers end",
    "real size: host killed; one agent was dead already",
    "uplink=two,file=announce,state=crowded,first=host-dies,second=host-dies",
    "server=HAProxy-on-device,file=members,state=agent-down,second=host-dies",
})  # fmt: skip
