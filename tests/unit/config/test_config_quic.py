# SPDX-License-Identifier: BSD-2-Clause
"""Tests the configuration of QUIC services: defaults, keys and one-line errors."""

from __future__ import annotations

from dataclasses import replace
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import pytest

from pyxdp_gossip.config.config import Config
from pyxdp_gossip.errors import ConfigError
from pyxdp_gossip.forward.quic_lb import QuicLb
from pyxdp_gossip.session import Service

KEY = bytes(range(16))
SERVICE = {"vip": "198.51.100.1", "port": 443, "protocol": "udp", "quic": True}


def read(layouts: list[dict[str, Any]], folder: Path | None = None, **service: Any) -> Config:
    data = {
        "host": {"id": 3, "interface": "eth0"},
        "gossip": {"group": "239.192.7.1:7946", "insecure": True},
        "service": [SERVICE | service],
        "quic": layouts,
    }
    return Config.from_dict(data, folder=folder)


def key_file(folder: Path, text: str = KEY.hex() + "\n", mode: int = 0o600) -> Path:
    path = folder / "quic.key"
    path.write_text(text)
    path.chmod(mode)
    return path


def test_quic_layout_has_defaults_and_the_service_is_marked_quic() -> None:
    config = read([{}])
    assert config.quic == (QuicLb(0, 2, 6, None),)
    assert config.services[0].quic


def test_quic_layouts_are_distinguished_by_config_id(tmp_path: Path) -> None:
    key_file(tmp_path)
    sealed = {"config_id": 6, "server_id_length": 3, "nonce_length": 13, "key_file": "quic.key"}
    config = read([{"config_id": 1}, sealed], tmp_path)
    assert config.quic == (QuicLb(1), QuicLb(6, 3, 13, KEY))
    assert "key" not in repr(config.quic)


def test_a_key_that_others_can_read_is_a_warning(tmp_path: Path) -> None:
    key_file(tmp_path, mode=0o644)
    warnings = read([{"key_file": "quic.key"}], tmp_path).warnings
    assert [warning for warning in warnings if "quic.key: other users can read this key" in warning]


@pytest.mark.parametrize(
    ("layouts", "message"),
    [
        ([], r"a \[\[service\]\] has `quic = true`, but there is no \[\[quic\]\]"),
        ([{"config_id": 7}], r"\[quic\] config_id is 7, expected .* 0\.\.6"),
        (
            [{}, {"nonce_length": 7}],
            r"\[quic\] config_id \(entry 2\): 0 ",
        ),
        ([{"server_id_length": 1}], r"server_id_length is 1, expected .* 2\.\.15"),
        ([{"server_id_length": 14}], "set nonce_length = 5"),
        ([{"nonce_length": 18}], r"nonce_length is 18, expected .* 4\.\.17"),
        ([{"nonce": 6}], "unknown key `nonce` in \\[quic\\]; .* `nonce_len"),
        ([{"key_file": 3}], r"\[quic\] key_file is 3, expected a path"),
        ([{"config_id": number} for number in range(8)], r"8 \[\[quic\]\] .* 7"),
    ],
    ids=str,
)
def test_invalid_quic_layout_gives_a_one_line_error(
    layouts: list[dict[str, Any]], message: str
) -> None:
    with pytest.raises(ConfigError, match=message) as caught:
        read(layouts)
    assert "\n" not in str(caught.value)


@pytest.mark.parametrize("text", ["", "00" * 15, "00" * 17, "zz" * 16, "sécret", KEY.hex() * 2])
def test_invalid_key_file_gives_one_line_without_its_contents(tmp_path: Path, text: str) -> None:
    key_file(tmp_path, text)
    with pytest.raises(ConfigError, match="expected a file with 32 hexadecimal digits") as caught:
        read([{"key_file": "quic.key"}], tmp_path)
    assert "\n" not in str(caught.value)
    assert not text or text not in str(caught.value)


def test_missing_key_file_gives_a_one_line_error(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"quic\.key: No such file"):
        read([{"key_file": "quic.key"}], tmp_path)


def test_a_tcp_service_has_no_connection_ids() -> None:
    with pytest.raises(ConfigError, match=r"\[service\] quic: .*UDP"):
        read([{}], protocol="tcp")
    with pytest.raises(ConfigError, match=r"\[service\] quic is 1, expected true or false"):
        read([{}], quic=1)


def test_service_equality_ignores_the_quic_flag() -> None:
    service = Service(ip_address("198.51.100.1"), 443, "udp")
    assert replace(service, quic=True) == service
    assert len({replace(service, quic=True), service}) == 1


def test_changes_of_layouts_or_the_quic_flag_need_a_restart() -> None:
    old = read([{}])
    assert old.waits_for_restart(read([{}])) == []
    assert old.waits_for_restart(read([{"nonce_length": 8}])) == ["[quic]"]
    assert old.waits_for_restart(read([{}], quic=False)) == ["[quic]"]


def test_a_preset_takes_quic_services_and_layouts() -> None:
    config = Config.lan(
        host_id=3,
        interface="eth0",
        services=[Service(ip_address("198.51.100.1"), 443, "udp", quic=True)],
        tables={"quic": [{"config_id": 2}]},
        group="239.192.7.1:7946",
        insecure=True,
    )
    assert (config.services[0].quic, config.quic) == (True, (QuicLb(2),))
