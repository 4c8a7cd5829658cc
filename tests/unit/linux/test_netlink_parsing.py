# SPDX-License-Identifier: BSD-2-Clause
"""Tests the parsing of netlink messages and mount tables, including truncated messages."""

from __future__ import annotations

import errno
import socket
import struct
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import pytest
from pyroute2.netlink.rtnl.ifinfmsg import ifinfmsg
from pyroute2.netlink.rtnl.ndmsg import ndmsg
from pyroute2.netlink.rtnl.rtmsg import rtmsg
from pyroute2.netlink.rtnl.tcmsg import tcmsg

from pyxdp_gossip.linux.bpf.mounts import mount_points, type_at
from pyxdp_gossip.linux.netlink import messages as formats
from pyxdp_gossip.linux.netlink.device import AttachedProgram, DeviceState, device_state
from pyxdp_gossip.linux.netlink.route_messages import (
    neighbour_request,
    parse_neighbour,
    parse_route,
    route_request,
)
from pyxdp_gossip.linux.netlink.socket import (
    NLM_F_ACK_TLVS,
    NLM_F_REQUEST,
    NetlinkError,
    attributes,
    extended_text,
    host_error,
    messages,
    raise_if_refused,
)


def message(kind: int, flags: int, body: bytes) -> bytes:
    whole = struct.pack("=IHHII", 16 + len(body), kind, flags, 1, 0) + body
    return whole + bytes(-len(whole) % 4)


def test_datagram_is_split_into_messages_and_a_truncated_tail_is_ignored() -> None:
    parts = [message(16, 0, b"abc"), message(24, 2, b""), message(28, 0, b"12345678")]
    whole = b"".join(parts)
    assert [kind for kind, *_rest in messages(memoryview(whole))] == [16, 24, 28]
    ends = [len(b"".join(parts[: n + 1])) for n in range(3)]
    for length in range(len(whole)):
        found = list(messages(memoryview(whole)[:length]))
        assert len(found) in (sum(end <= length for end in ends), 1 if length >= 19 else 0)
    assert list(messages(memoryview(struct.pack("=IHHII", 0, 1, 0, 0, 0)))) == []


def refusal(code: int, text: bytes = b"", capped: bool = True) -> tuple[memoryview, int]:
    echoed = message(20, 0, b"" if capped else b"12345678")
    body = struct.pack("=i", -code) + echoed
    flags = 0x100 if capped else 0
    if text:
        flags |= NLM_F_ACK_TLVS
        cookie = struct.pack("=HH", 8, 3) + b"abcd"
        body += cookie + struct.pack("=HH", 5 + len(text), 1) + text + b"\0"
    return memoryview(message(2, flags, body)), flags


@pytest.mark.parametrize("capped", [True, False])
def test_netlink_error_carries_the_extended_ack_text(capped: bool) -> None:
    with pytest.raises(NetlinkError) as caught:
        raise_if_refused(*refusal(22, b"Invalid prefix", capped))
    assert caught.value.errno == 22
    assert str(host_error(caught.value, "do it")) == (
        "cannot do it: Invalid argument (Invalid prefix)"
    )


def test_dump_may_fail_in_its_last_message() -> None:
    text = struct.pack("=iHH", -2, 10, 1) + b"Error\0"
    refused = memoryview(message(3, NLM_F_ACK_TLVS, text))
    with pytest.raises(NetlinkError, match=r"No such file or directory \(Error\)") as caught:
        raise_if_refused(refused, NLM_F_ACK_TLVS, echoes=False)
    assert caught.value.errno == errno.ENOENT
    raise_if_refused(memoryview(message(3, 0, bytes(4))), 0, echoes=False)


def test_truncated_error_gives_a_prefix_of_its_text() -> None:
    data, flags = refusal(22, b"Invalid prefix", capped=False)
    for length in range(24, len(data)):
        assert "Invalid prefix".startswith(extended_text(data[:length], flags))


def test_acknowledgement_is_not_an_error() -> None:
    raise_if_refused(*refusal(0))


@pytest.mark.parametrize("code", [1, 13])
def test_a_missing_privilege_names_the_capability(code: int) -> None:
    with pytest.raises(NetlinkError) as caught:
        raise_if_refused(*refusal(code))
    text = str(host_error(caught.value, "join"))
    assert text == "cannot join: CAP_NET_ADMIN is missing; run as root"


MOUNTS = r"""sysfs /sys sysfs rw,nosuid 0 0
tmpfs /sys/fs/cgroup tmpfs rw 0 0
cgroup2 /sys/fs/cgroup/unified cgroup2 rw,nsdelegate 0 0
bpf /sys/fs/bpf bpf rw,mode=700 0 0
none /mnt/a\040b bpf rw 0 0
bpf /mnt/hidden bpf rw 0 0
tmpfs /mnt/hidden tmpfs rw 0 0
"""


@pytest.mark.parametrize(
    ("path", "kind"),
    [
        ("/sys/fs/bpf", "bpf"),
        ("/sys/fs/bpf/xg/host-3", "bpf"),
        ("/sys/fs/bpfx", "sysfs"),
        ("/mnt/a b/pins", "bpf"),
        ("/mnt/hidden/pins", "tmpfs"),
        ("/sys/fs/cgroup/unified/x", "cgroup2"),
        ("/home", ""),
    ],
)
def test_path_resolves_to_the_deepest_and_latest_mount(path: str, kind: str) -> None:
    assert type_at(Path(path), mount_points(MOUNTS)) == kind


@pytest.mark.parametrize(("vrf", "lengths"), [(0, {1: 4}), (7, {1: 4, 4: 4})])
def test_route_request_names_the_vrf_as_the_output_interface(
    vrf: int, lengths: dict[int, int]
) -> None:
    """The request matches that of `ip route get 10.8.0.12 vrf NAME`.

    It has RTA_DST, and RTA_OIF with the VRF's device.
    """
    request = memoryview(route_request(ip_address("10.8.0.12"), vrf))
    found = {kind: bytes(value) for kind, value in attributes(request, 28)}
    assert {kind: len(value) for kind, value in found.items()} == lengths
    assert found[1] == bytes((10, 8, 0, 12))
    assert found.get(4, bytes(4)) == struct.pack("=I", vrf)


# ---- comparison with pyroute2, an independent implementation ----


def encode(
    message_class: Any, kind: int, flags: int, fields: dict[str, Any], values: list[Any]
) -> bytes:
    """Returns a request as pyroute2 encodes it."""
    message = message_class()
    message.update(fields)
    message["attrs"] = values
    message["header"].update(type=kind, flags=flags | NLM_F_REQUEST, sequence_number=1)
    message.encode()
    return bytes(message.data)


def reply(message_class: Any, fields: dict[str, Any], values: list[Any]) -> memoryview:
    return memoryview(encode(message_class, 0, 0, fields, values))


def test_requests_match_those_of_pyroute2() -> None:
    for name, family in (("10.8.0.12", socket.AF_INET), ("fd08::12", socket.AF_INET6)):
        address = ip_address(name)
        fields = {"family": family, "dst_len": address.max_prefixlen, "flags": 0x2000}
        values: list[Any] = [("RTA_DST", name), ("RTA_OIF", 7)]
        assert route_request(address, 7, 0x2000) == encode(rtmsg, 26, 0, fields, values)
        fields = {"family": family, "ifindex": 3}
        expected = encode(ndmsg, 30, 0, fields, [("NDA_DST", name)])
        assert neighbour_request(3, address) == expected


@pytest.mark.parametrize("name", ["a", "abc", "abcd", "abcdefghijklmno"])
def test_strings_nests_and_numbers_are_packed_as_by_pyroute2(name: str) -> None:
    place = formats.TRAFFIC_CONTROL.pack(0, 3, 0x5847, 0xFFFFFFF2, 0x70300)
    options = {formats.TCA_BPF_FD: formats.u32(9), formats.TCA_BPF_NAME: formats.text(name)}
    values = {
        formats.TCA_KIND: formats.text("bpf"),
        formats.TCA_OPTIONS: formats.pack_attributes(options),
    }
    fields = {"index": 3, "handle": 0x5847, "parent": 0xFFFFFFF2, "info": 0x70300}
    nest = {"attrs": [("TCA_BPF_FD", 9), ("TCA_BPF_NAME", name)]}
    expected = encode(tcmsg, 44, 5, fields, [("TCA_KIND", "bpf"), ("TCA_OPTIONS", nest)])
    packed = formats.build_request(44, 5, place, values)
    assert packed == expected
    _, found = formats.read(memoryview(packed), formats.TRAFFIC_CONTROL)
    assert formats.string(found[formats.TCA_KIND]) == "bpf"
    inner = formats.nested(found[formats.TCA_OPTIONS])
    assert formats.number(inner[formats.TCA_BPF_FD]) == 9
    assert formats.string(inner[formats.TCA_BPF_NAME]) == name


@pytest.mark.parametrize(
    ("mode", "expected"), [(1, "native"), (2, "skb"), (3, "offload"), (4, "several"), (0, None)]
)
def test_a_links_xdp_program_is_read_as_pyroute2_writes_it(mode: int, expected: str | None) -> None:
    fields = {"index": 3, "flags": 0x1003}
    nest = {"attrs": [("IFLA_XDP_ATTACHED", mode), ("IFLA_XDP_PROG_ID", 77)]}
    found = device_state(reply(ifinfmsg, fields, [("IFLA_IFNAME", "eth0"), ("IFLA_XDP", nest)]))
    assert found == DeviceState(True, AttachedProgram(expected, 77) if expected else None)


@pytest.mark.parametrize(
    ("values", "gateway"),
    [
        ([("RTA_GATEWAY", "10.8.0.1")], "10.8.0.1"),
        ([("RTA_VIA", {"family": socket.AF_INET6, "addr": "fd08::1"})], "fd08::1"),
        ([], None),
    ],
)
def test_a_route_is_read_as_pyroute2_writes_it(values: list[Any], gateway: str | None) -> None:
    metrics = ("RTA_METRICS", {"attrs": [("RTAX_MTU", 1400)]})
    common = [("RTA_DST", "10.8.0.12"), ("RTA_OIF", 7), ("RTA_PREFSRC", "10.8.0.11"), metrics]
    fields = {"family": socket.AF_INET, "dst_len": 24, "type": 1}
    found = parse_route(reply(rtmsg, fields, [*common, *values]))
    assert (found.kind, found.prefix_len, found.index, found.mtu) == (1, 24, 7, 1400)
    assert found.gateway == (ip_address(gateway) if gateway else None)


def test_a_neighbour_is_read_as_pyroute2_writes_it() -> None:
    fields = {"family": socket.AF_INET, "ifindex": 3, "state": 2, "flags": 0x10}
    values = [("NDA_DST", "10.8.0.12"), ("NDA_PROTOCOL", 88), ("NDA_FLAGS_EXT", 1)]
    found = parse_neighbour(reply(ndmsg, fields, values))
    assert (found.state, found.flags, found.extended, found.protocol) == (2, 0x10, 1, 88)
    assert found.mac is None
    values.append(("NDA_LLADDR", "02:00:0a:08:00:0c"))
    assert parse_neighbour(reply(ndmsg, fields, values)).mac == bytes((2, 0, 10, 8, 0, 12))
