# SPDX-License-Identifier: BSD-2-Clause
"""Compares Python's enums, and the constants that only BPF headers define, with the C sources.

Python spells these out, because type checkers need an enum's members, and because the extension
cannot include a BPF header.
"""

from __future__ import annotations

import re
import subprocess
from enum import IntEnum

import pytest

from pyxdp_gossip.agent.dataplane.maps.uplink_maps import VLAN_KEPT
from pyxdp_gossip.agent.formats.control_messages import Echo
from pyxdp_gossip.agent.formats.hand_off_rules import ListenerLookup, Refusal
from pyxdp_gossip.agent.kubernetes.desired import GONE_MAX
from pyxdp_gossip.event_records import CloseReason, EventKind, KernelView, ResetCause
from tests.c_programs import CSRC

# Each enum has its header, and the prefix of its members in C.
ENUMS = {
    EventKind: ("packet/xg_types.h", "XG_EVENT_"),
    CloseReason: ("packet/xg_types.h", "XG_END_"),
    ResetCause: ("packet/xg_types.h", "XG_RESET_"),
    KernelView: ("packet/decide.h", "XG_SOCK_"),
    Echo: ("packet/decap.h", "XG_ECHO_"),
    Refusal: ("packet/hand_off.h", "XG_REFUSAL_"),
    ListenerLookup: ("packet/hand_off.h", "XG_LISTENER_"),
}
# These members keep their released names in Python.
RENAMED = {
    "XG_END_TIMEOUT": "SILENT",
    "XG_SOCK_NONE": "ABSENT",
    "XG_SOCK_OUT_OF_WINDOW": "UNCONFIRMED",
    "XG_SOCK_ESTABLISHED": "FULL",
}
# The XDP program reports these as XG_SOCK_ESTABLISHED, so Python never receives them.
ONLY_IN_C = {"XG_SOCK_NAT", "XG_SOCK_REWRITTEN"}


@pytest.mark.parametrize("enum", ENUMS)
def test_enum_has_every_member_of_the_header_with_its_value(enum: type[IntEnum]) -> None:
    header, prefix = ENUMS[enum]
    found = re.findall(rf"^(?:\t|#define )({prefix}\w+)", (CSRC / header).read_text(), re.MULTILINE)
    names = set(found) - ONLY_IN_C
    values = {name: enum[RENAMED.get(name, name.removeprefix(prefix))].value for name in names}
    assert set(values.values()) | {0} == set(enum) | {0}  # C has no name for Echo.NONE.
    source = f'#include "{header}"\n' + "".join(
        f'_Static_assert({name} == {value}, "{name}");\n' for name, value in values.items()
    )
    command = ["gcc", "-fsyntax-only", f"-I{CSRC}", "-xc", "-"]
    done = subprocess.run(command, input=source, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize(
    ("header", "name", "value"),
    [("vlan.h", "XG_VLAN_KEPT", VLAN_KEPT), ("conntrack.h", "XG_GONE_BACKENDS", GONE_MAX)],
)
def test_constant_has_the_value_of_its_bpf_header(header: str, name: str, value: int) -> None:
    text = (CSRC / "bpf" / "lib" / header).read_text()
    (written,) = re.findall(rf"^#define {name} (\w+?)u?\b", text, re.MULTILINE)
    assert int(written, 0) == value
