# SPDX-License-Identifier: BSD-2-Clause
"""Tests the data path of a host on a VLAN, on real NIC drivers.

Most of these drivers strip the VLAN tag before the XDP program sees the frame, even in native mode.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

import pytest

from pyxdp_gossip.forward.stats import VERDICTS
from pyxdp_gossip.linux import netlink
from tests.golden.world import OWN_MAC
from tests.kernel.dataplane_fixture import DEVICE
from tests.kernel.namespaces import Namespace
from tests.vm.guest.host_link import Ends, Link, first, linked
from tests.vm.rows import Row, golden_rows, more_rows

TAG: Final = 7
VLAN: Final = f"{DEVICE}.{TAG}"
ETHERNET_BYTES: Final = 14
SHORTEST: Final = 60  # A NIC pads frames that have fewer bytes.
LONGEST: Final = 1500  # The most bytes in a client's IP packet.
ANSWERED: Final = ("probe_answered", "too_big_answered")
MODES: Final = [  # Each row has the NIC model, the configured mode and the mode that results.
    ("igb", "auto", "copy"),
    ("igb", "zero-copy", "zero-copy"),
    ("igb", "xdp", "xdp"),
    ("igb", "stand-by", "stand-by"),
    ("vmxnet3", "auto", "copy"),
    ("e1000e", "auto", "skb"),
]

Linked = tuple[Link, Ends]


@pytest.fixture(scope="module", params=MODES, ids=lambda case: f"{case[0]}-{case[2]}")
def nic(link_of: Callable[[str], Ends], request: pytest.FixtureRequest) -> Iterator[Linked]:
    """Yields a host whose data path is attached to a VLAN device on the NIC."""
    model, requested, mode = request.param
    ends = link_of(model)
    inside, _ = ends
    inside.ip(f"link add link {DEVICE} name {VLAN} type vlan id {TAG}")
    inside.ip(f"link set {VLAN} up")
    try:
        with linked(ends, mode, configured_mode=requested, interface=VLAN) as link:
            yield link, ends
    finally:
        inside.ip(f"link del {VLAN}")


def tagged(frame: bytes) -> bytes:
    """Returns the frame with a VLAN tag inserted."""
    return frame[:12] + b"\x81\0" + TAG.to_bytes(2) + frame[12:]


def check(link: Link, row: Row) -> None:
    """Sends the row's frame with a tag, and checks its verdict and any output."""
    sent = Row(row.description, tagged(row.frame), row.ending, row.output, True)
    risen = link.check_verdict(sent)
    if VERDICTS[row.ending] != "tx":
        return
    is_icmp_error = row.ending == "too_big_answered"
    got = (link.far.receive_too_big if is_icmp_error else link.far.receive_tunnelled)(OWN_MAC)
    expected = tagged(row.output) if row.ending in ANSWERED else row.output
    if link.host.plane.mode == "skb" and "handed_over" not in risen:
        # The client's tag stays, in place of any that a golden template has.
        has_own = expected[12:14] == b"\x81\0"
        expected = tagged(expected[:12] + expected[16:] if has_own else expected)
    assert got[: len(expected)] == expected, row.description
    assert not any(got[len(expected) :]), f"{row.description}: more than padding follows"


def untagged(rows: tuple[Row, ...]) -> list[Row]:
    """Returns the untagged rows for a running agent that the link carries without a change."""
    return [
        row
        for row in rows
        if row.agent_alive
        and row.frame[12:14] in (b"\x08\0", b"\x86\xdd")
        and (len(row.frame) >= SHORTEST or VERDICTS[row.ending] == "tx")
    ]


def long_stray() -> Row:
    """Returns a stray of the maximum length, whose expected output is only the inner packet."""
    row = first("stray_forwarded")
    assert row.frame[12:15] == b"\x08\0\x45"  # The frame is IPv4 without options.
    before = int.from_bytes(row.frame[16:18])
    rest = bytes(n % 251 for n in range(LONGEST - before))
    frame = row.frame[:16] + LONGEST.to_bytes(2) + row.frame[18 : ETHERNET_BYTES + before] + rest
    return Row("a long stray", tagged(frame), row.ending, frame[ETHERNET_BYTES:], True)


def check_long(link: Link) -> None:
    """Asserts that a full-size stray is forwarded intact behind its outer headers."""
    row = long_stray()
    link.check_verdict(row)
    assert link.far.receive_tunnelled(OWN_MAC).endswith(row.output)


def test_replies_built_in_place_keep_the_vlan_tag(nic: Linked) -> None:
    rows = [row for row in untagged((*golden_rows(), *more_rows())) if row.ending in ANSWERED]
    assert {row.ending for row in rows} == set(ANSWERED)
    for row in rows:
        check(nic[0], row)


def test_golden_packets_and_long_strays_have_the_right_bytes(nic: Linked) -> None:
    for row in untagged(golden_rows()):
        check(nic[0], row)
    check_long(nic[0])


def skip_on_vmxnet3(inside: Namespace) -> None:
    """Skips the test on vmxnet3, which test_agent.py covers."""
    if inside.run(netlink.link, DEVICE).kind == "vmxnet3":
        pytest.skip("the driver forgets the program, and only an agent puts it on again")


def test_data_path_continues_after_the_link_was_down(nic: Linked) -> None:
    link, (inside, _) = nic
    skip_on_vmxnet3(inside)
    mode = link.host.plane.forwarding
    for state in ("down", "up"):
        inside.ip(f"link set {DEVICE} {state}")
    link.wait_for_carrier()
    link.host.plane.xsk.check()
    assert link.host.plane.forwarding == mode
    for _ in range(10):
        check_long(link)


def test_mtu_change_does_not_affect_packets_that_fit(nic: Linked) -> None:
    link, (inside, _) = nic
    skip_on_vmxnet3(inside)  # An MTU change takes the link down.
    for mtu in (1600, 1700):
        inside.ip(f"link set {DEVICE} mtu {mtu}")
        link.wait_for_carrier()
        for _ in range(5):
            check_long(link)
