# SPDX-License-Identifier: BSD-2-Clause
"""Tests the configuration's defaults, and that each mistake gives one clear line."""

import base64
import errno
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import pytest

from pyxdp_gossip.config.config import Config, PeerConfig
from pyxdp_gossip.config.dataplane import loops_stand_by, uses_loops
from pyxdp_gossip.config.key_file import Key, generate_key_line, parse_keys
from pyxdp_gossip.config.timing import PRESETS, Timing
from pyxdp_gossip.errors import ConfigError
from pyxdp_gossip.session import Service
from tests.unit.config.sample_toml import KEY_LINE, MINIMAL_TOML, PEER, SECRET, SERVICE, UDP


def minimal_config() -> dict[str, Any]:
    return {
        "host": {"id": 3, "interface": "eth0"},
        "gossip": {"group": "239.192.7.1:7946", "insecure": True},
        "service": [{"vip": "198.51.100.1", "port": 443, "protocol": "tcp"}],
    }


def load(folder: Path, text: str = MINIMAL_TOML, key: str = KEY_LINE) -> Config:
    path = folder / "gossip.key"
    path.write_text(key + "\n")
    path.chmod(0o600)
    (folder / "pop.toml").write_text(text)
    return Config.load(folder / "pop.toml")


def test_minimal_file_gets_the_defaults(tmp_path: Path) -> None:
    config = load(tmp_path)
    assert (config.host.id, config.host.interface, config.host.address) == (3, "eth0", None)
    assert config.gossip.group == ip_address("239.192.7.1")
    assert config.gossip.flood_group == ip_address("239.192.7.2")
    assert config.gossip.port == 7946
    assert config.gossip.keys == (Key(1, SECRET),)
    assert config.gossip.timing == Timing()
    assert config.services == (Service(ip_address("198.51.100.1"), 443, "tcp"),)
    assert (config.dataplane.plane, config.dataplane.tunnel_port) == ("xsk", 6080)
    assert config.dataplane.pins == Path("/sys/fs/bpf/pyxdp-gossip/host-3")
    assert config.control_socket == Path("/run/pyxdp-gossip/host-3.sock")
    assert (config.table.sessions_v4, config.table.sessions_v6) == (1_048_576, 262_144)
    assert (config.peers, config.warnings, config.metrics_listen) == ((), (), None)


def test_a_key_that_others_can_read_is_a_warning(tmp_path: Path) -> None:
    load(tmp_path)
    (tmp_path / "gossip.key").chmod(0o644)
    (warning,) = Config.load(tmp_path / "pop.toml").warnings
    assert "chmod 600" in warning


def test_a_secret_is_never_shown() -> None:
    assert "0x" not in repr(Key(1, SECRET))
    assert str(SECRET) not in repr(Key(1, SECRET))


def test_unicast_members_take_the_place_of_the_group() -> None:
    data = minimal_config()
    data["gossip"] = UNICAST
    gossip = Config.from_dict(data).gossip
    assert gossip.group is None
    assert gossip.flood_group is None
    assert gossip.members == (ip_address("10.8.0.11"), ip_address("10.8.0.12"))


@pytest.mark.parametrize("seeds", [{"members": ["10.8.0.11"]}, {"members_file": "members"}])
def test_members_beside_a_group_keep_multicast(seeds: dict[str, Any]) -> None:
    data = minimal_config() | {"dataplane": {"plane": "xdp"}}
    data["gossip"] |= seeds
    gossip = Config.from_dict(data).gossip
    assert (str(gossip.group), str(gossip.flood_group)) == ("239.192.7.1", "239.192.7.2")
    assert gossip.members or gossip.members_file


UNICAST = {"members": ["10.8.0.11", "10.8.0.12"], "port": 7946, "insecure": True}


@pytest.mark.parametrize(
    ("keys", "stand_by"),
    [
        ({}, True),
        ({"cpus": [0]}, True),
        ({"busy_poll": True}, False),
        ({"mode": "zero-copy"}, False),
    ],
)
def test_xdp_plane_has_loops_only_with_members(keys: dict[str, Any], stand_by: bool) -> None:
    config = Config.from_dict({"gossip": UNICAST, "dataplane": {"plane": "xdp"} | keys})
    assert uses_loops(config.dataplane, config.gossip)
    assert loops_stand_by(config.dataplane) == stand_by
    assert not uses_loops(config.dataplane, Config.from_dict(minimal_config()).gossip)


def test_format_without_marks_is_refused_without_multicast() -> None:
    data = minimal_config() | {"gossip": UNICAST, "dataplane": {"encapsulation": "vxlan"}}
    with pytest.raises(ConfigError, match=r"\[dataplane\] encapsulation: .*members") as caught:
        Config.from_dict(data)
    assert "\n" not in str(caught.value)


def test_insecure_is_a_warning() -> None:
    config = Config.from_dict(minimal_config())
    assert config.gossip.keys == ()
    assert "insecure = true" in config.warnings[0]


def test_idle_clients_are_reset_only_if_that_is_configured() -> None:
    assert Config.from_dict(minimal_config()).dataplane.reset_idle_after_s is None
    data = minimal_config() | {"dataplane": {"reset_idle_after_s": 50}}
    assert Config.from_dict(data).dataplane.reset_idle_after_s == 50


def test_peers_are_read() -> None:
    data = minimal_config()
    data["peer"] = [{"id": 4, "address": "10.8.0.14", "gateway_mac": "02:00:00:00:00:0a"}]
    assert Config.from_dict(data).peers == (
        PeerConfig(4, ip_address("10.8.0.14"), bytes.fromhex("02000000000a")),
    )


def test_default_timing_detects_a_dead_host_in_1100_ms() -> None:
    timing = Timing()
    silence_ms = timing.heartbeat_ms * timing.suspect_after
    assert silence_ms + timing.probe_interval_ms * timing.probe_attempts == 1100


def test_a_preset_and_the_flush_interval_choose_the_timing() -> None:
    data = minimal_config()
    data["gossip"] |= {"preset": "loopback", "flush_interval_ms": 5}
    timing = Config.from_dict(data).gossip.timing
    assert timing.calm_interval_ms == 5
    assert timing.suspect_after == PRESETS["loopback"].suspect_after


WRONG = [
    ("service", [UDP | {"sessions": "tcp"}], "sessions is 'tcp', expected"),
    ("service", [UDP | {"protocol": "tcp", "sessions": "quic"}], "sessions: .*UDP"),
    ("table", {"clients_udp": 0}, "clients_udp is 0"),
    ("host", {"id": 65001, "interface": "eth0"}, "id is 65001"),
    ("host", {"id": -1, "interface": "eth0"}, "id is -1"),
    ("host", {"id": True, "interface": "eth0"}, "id is True"),
    ("host", {"id": 1, "interface": "far too long a name"}, "expected an interface name"),
    ("host", {"id": 1, "interface": ".."}, "expected an interface name"),
    ("host", {"id": 1, "interface": "eth0", "address": "10.8.0.13/24"}, 'write "10.8.0.13"'),
    ("host", {"id": 1, "interface": "eth0", "address": "239.1.1.1"}, "address is .* unicast"),
    ("host", {"id": 1, "interface": "eth0", "address": "fe80::1"}, "link-local"),
    ("host", {"id": 1, "interface": "eth0", "adress": "x"}, "`adress` in .host.; .* `address`"),
    ("gossip", {"groop": "239.1.1.1:1", "insecure": True}, "unknown key `groop`.*`group`"),
    ("gossip", {"group": "10.0.0.1:1", "insecure": True}, "expected a multicast address"),
    ("gossip", {"group": ":1", "insecure": True}, "ADDRESS:PORT"),
    ("gossip", {"group": "239.1.1.1:0", "insecure": True}, "ADDRESS:PORT"),
    ("gossip", {"group": "239.255.255.255:1", "insecure": True}, "group: .*`flood_group`"),
    ("gossip", {"group": "239.1.1.1:1", "port": 5, "insecure": True}, "port: 5 .*`group`"),
    ("gossip", {"members": ["x:1"], "port": 1, "insecure": True}, "members: 'x:1'"),
    ("gossip", {"members": ["239.1.1.1"], "port": 1, "insecure": True}, "members: .*unicast"),
    ("gossip", {"members": ["0.0.0.0"], "port": 1, "insecure": True}, "members: .*unicast"),
    (
        "gossip",
        {"members": ["10.0.0.1"], "port": 1, "insecure": True, "flood_group": "239.1.1.2"},
        "flood_group: .*`members`",
    ),
    ("gossip", {"group": "239.1.1.1:1"}, "key_file is missing.*keygen.*insecure = true"),
    ("gossip", {"group": "239.1.1.1:1", "key_file": "absent"}, "key_file.*No such file"),
    (
        "gossip",
        {"group": "239.1.1.1:1", "key_file": "k", "insecure": True},
        "insecure: .*`key_file`",
    ),
    ("gossip", {"group": "239.1.1.1:1", "insecure": 1}, "true or false"),
    ("gossip", {"group": "239.1.1.1:1", "insecure": True, "site": 65536}, "0..65535"),
    ("gossip", {"group": "239.1.1.1:1", "insecure": True, "preset": "wan"}, '"lan" or "loopback"'),
    ("gossip", {"group": "239.1.1.1:1", "insecure": True, "flood_group": "10.0.0.1"}, "multicast"),
    ("gossip", {"group": "239.1.1.1:1", "insecure": True, "flood_group": "239.1.1.1"}, "`group`"),
    ("gossip", {"group": "239.1.1.1:1", "insecure": True, "cipher": "rot13"}, "aes-256-gcm"),
    ("service", [SERVICE, SERVICE | {"forward": "observe"}], "forward .entry 2.: .* entry 1"),
    ("service", [SERVICE | {"vip": "www.example.org"}], "vip is 'www.example.org'"),
    ("service", [SERVICE | {"vip": 3}], "vip is 3"),
    ("service", [SERVICE | {"vip": "239.1.1.1"}], "a unicast address"),
    ("service", [SERVICE | {"port": 0}], "1..65535"),
    ("service", [SERVICE | {"protocol": "sctp"}], '"tcp" or "udp"'),
    ("service", [SERVICE | {"prot": "tcp"}], "unknown key `prot`.*`protocol`|`port`"),
    ("dataplane", {"plane": "dpdk"}, '"xsk" or "xdp"'),
    ("dataplane", {"mode": "fast"}, '"auto" or "zero-copy" or "copy" or "native"'),
    ("dataplane", {"flood_rate_pps": 0}, "flood_rate_pps is 0"),
    ("dataplane", {"too_big_rate_pps": 0}, "too_big_rate_pps is 0"),
    ("dataplane", {"reset_idle_after_s": 0}, r"reset_idle_after_s is 0, expected .* 1\.\.50"),
    ("dataplane", {"reset_idle_after_s": 51}, "reset_idle_after_s is 51"),
    ("dataplane", {"reset_idle_after_s": True}, "reset_idle_after_s is True"),
    ("dataplane", {"mss": 535}, 'mss is 535, .* 536..32767 or "auto"'),
    ("dataplane", {"mss": 32768}, "mss is 32768"),
    ("dataplane", {"mss": True}, "mss is True"),
    ("dataplane", {"mss": "all"}, "mss is 'all'"),
    ("dataplane", {"cpus": [-1]}, r"cpus is \[-1\], expected a list of 1 to 128 integers in 0"),
    ("dataplane", {"cpus": [2, -1]}, r"cpus: -1 "),
    ("dataplane", {"cpus": [8192]}, "cpus is "),
    ("dataplane", {"cpus": [True]}, "cpus is "),
    ("dataplane", {"cpus": [0] * 129}, "expected a list of 1 to 128"),
    ("dataplane", {"busy_poll": 1}, "busy_poll is 1, expected true or false"),
    ("dataplane", {"plane": "xdp", "cpus": [0]}, "cpus: .*xsk"),
    ("dataplane", {"plane": "xdp", "busy_poll": True}, "busy_poll: .*xsk"),
    ("dataplane", {"run_priority": 0}, r"run_priority is 0, expected .* 1\.\.65535"),
    (
        "dataplane",
        {"run_priority": 5, "next_program": "/sys/fs/bpf/filter"},
        "next_program: .*`run_priority`",
    ),
    ("dataplane", {"tunnel_port": 7946}, "tunnel_port: 7946"),
    ("dataplane", {"cgroup": ""}, "cgroup is ''"),
    ("dataplane", 3, r"expected a table \[dataplane\]"),
    ("table", {"sessions_v4": 0}, "sessions_v4 is 0"),
    ("metrics", {"listen": "localhost:http"}, "ADDRESS:PORT"),
    ("peer", [PEER, PEER | {"address": "10.8.0.15"}], r"id \(entry 2\): "),
    ("peer", [PEER, PEER | {"id": 5}], r"address \(entry 2\): "),
    ("peer", [PEER | {"id": 3}], "not this host's own"),
    ("peer", [PEER | {"mac": "2:0:0:0:0:1"}], "expected a MAC address"),
    ("peer", [PEER | {"gateway_mac": "02:00:00:00:00:0b"}], "either `mac` or `gateway_mac`"),
    ("hosts", {}, "unknown key `hosts` in the file; .* `host`"),
]


@pytest.mark.parametrize(("table", "value", "message"), WRONG)
def test_invalid_value_gives_one_line_with_the_allowed_values(
    table: str, value: object, message: str
) -> None:
    with pytest.raises(ConfigError, match=message) as caught:
        Config.from_dict(minimal_config() | {table: value}, label="pop.toml")
    assert str(caught.value).startswith("pop.toml: ")
    assert "\n" not in str(caught.value)


@pytest.mark.parametrize("mss", [None, "auto", 536, 32767])
def test_mss_is_a_number_or_auto_or_absent(mss: object) -> None:
    table = {} if mss is None else {"mss": mss}
    assert Config.from_dict(minimal_config() | {"dataplane": table}).dataplane.mss == mss


def test_missing_or_invalid_toml_file_gives_a_one_line_error(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="cannot be read: No such file"):
        Config.load(tmp_path / "none.toml")
    with pytest.raises(ConfigError, match="not valid TOML"):
        load(tmp_path, "[host")


def test_unreadable_file_advises_root_and_not_creating_the_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise PermissionError(errno.EACCES, "Permission denied")

    monkeypatch.setattr("pyxdp_gossip.config.gossip.read_secret", refuse)
    with pytest.raises(ConfigError, match=r"gossip.key: Permission denied; run as root$"):
        load(tmp_path, MINIMAL_TOML)
    monkeypatch.setattr(Path, "open", refuse)
    with pytest.raises(ConfigError, match=r"cannot be read: Permission denied; run as root$"):
        Config.load(tmp_path / "pop.toml")


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "has no key"),
        ("# only a comment\n\n", "has no key"),
        ("1", ":1: expected `id base64"),
        (f"0 {KEY_LINE.split()[1]}", ":1: expected"),
        (f"65536 {KEY_LINE.split()[1]}", ":1: expected"),
        (f"{KEY_LINE}\n2 {base64.b64encode(b'short').decode()}", ":2: expected"),
        (f"{KEY_LINE}\n2 %%%", ":2: expected"),
        (f"{KEY_LINE}\n{generate_key_line(bytes)}", ":2: key id 1 "),
        ("\n".join(f"{i} {KEY_LINE.split()[1]}" for i in range(1, 18)), "has 17 keys"),
    ],
)
def test_a_wrong_key_file_names_the_line_and_no_secret(text: str, message: str) -> None:
    with pytest.raises(ConfigError, match=message) as caught:
        parse_keys(text, "gossip.key")
    assert KEY_LINE.split()[1] not in str(caught.value)


def test_the_first_key_line_is_the_first_key() -> None:
    keys = parse_keys(f"# rotated in May\n7 {KEY_LINE.split()[1]}\n{KEY_LINE}\n", "gossip.key")
    assert [key.id for key in keys] == [7, 1]


def test_only_keys_and_services_change_without_a_restart(tmp_path: Path) -> None:
    before = load(tmp_path)
    after = load(
        tmp_path,
        MINIMAL_TOML.replace('"eth0"', '"eth1"') + '[[service]]\nvip = "198.51.100.1"\nport = 80\n'
        'protocol = "tcp"\n[table]\nsessions_v4 = 9\n[control]\nsocket = "/run/other.sock"\n',
        generate_key_line(lambda size: bytes(size)),
    )
    assert before.waits_for_restart(before) == []
    assert before.waits_for_restart(after) == ["[host]", "[table]", "[control]"]
    assert before.waits_for_restart(
        load(tmp_path, MINIMAL_TOML + "[dataplane]\nflood_rate_pps = 9\n")
    ) == ["[dataplane]"]
    observing = MINIMAL_TOML + 'forward = "on"\n[dataplane]\nforward = "observe"\n'
    assert before.waits_for_restart(load(tmp_path, observing)) == []
    other = MINIMAL_TOML.replace("7946", "7947")
    assert before.waits_for_restart(load(tmp_path, other)) == ["[gossip]"]


def test_service_inherits_forward_from_the_dataplane_table() -> None:
    data = minimal_config()
    data["service"] += [
        {"vip": "198.51.100.1", "port": 80, "protocol": "tcp", "forward": "on"},
        {"vip": "198.51.100.1", "port": 81, "protocol": "tcp", "forward": "observe"},
    ]
    for plane, first in ({}, "on"), ({"forward": "observe"}, "observe"):
        found = Config.from_dict(data | {"dataplane": plane}).services
        assert [service.forward for service in found] == [first, "on", "observe"]
    services = [Service(ip_address("198.51.100.1"), 80, "tcp", forward="observe")]
    made = Config.lan(
        host_id=3, interface="eth0", services=services, group="239.192.7.1:7946", insecure=True
    )
    assert made.services[0].forward == "observe"
    data["service"][0]["forward"] = "off"
    with pytest.raises(ConfigError, match=r"forward .* is 'off', expected"):
        Config.from_dict(data)


def test_key_in_systemd_credentials_falls_back_to_its_source_file(tmp_path: Path) -> None:
    named = MINIMAL_TOML.replace(
        '"gossip.key"', '"/run/credentials/pyxdp-gossip.service/gossip.key"'
    )
    assert load(tmp_path, named).gossip.keys == (Key(1, SECRET),)


@pytest.mark.parametrize(
    ("port", "more", "sessions"),
    [
        (443, {}, "quic"),
        (853, {}, "quic"),
        (53, {}, "none"),
        (51820, {}, "auto"),
        (5060, {}, "none"),
        (4500, {}, "none"),
        (5060, {"sessions": "datagrams"}, "datagrams"),
        (4433, {"quic": True}, "quic"),
        (443, {"sessions": "datagrams"}, "datagrams"),
        (443, {"protocol": "tcp"}, None),
    ],
)
def test_udp_session_type_defaults_by_port(
    port: int, more: dict[str, Any], sessions: str | None
) -> None:
    service = {"vip": "198.51.100.1", "port": port, "protocol": "udp"} | more
    config = Config.from_dict(minimal_config() | {"service": [service], "quic": [{}]})
    assert config.services[0].sessions == sessions


def test_timing_has_the_keys_that_set_it() -> None:
    gossip = {"insecure": True, "flush_interval_ms": 20, "forget_after_s": 60}
    timing = Config.from_dict({"gossip": gossip, "dataplane": {"silence_s": 10}}).gossip.timing
    assert (timing.calm_interval_ms, timing.silence_ms, timing.forget_ms) == (20, 10_000, 60_000)
