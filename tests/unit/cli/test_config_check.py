# SPDX-License-Identifier: BSD-2-Clause
"""Tests that `config check` reports all errors at once, even before the file is installed."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.unit.config.sample_toml import KEY_LINE, MINIMAL_TOML


def check(*words: str | Path) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "pyxdp_gossip", "config", "check", *map(str, words)]
    return subprocess.run(command, capture_output=True, text=True, check=False)


@pytest.fixture
def path(tmp_path: Path) -> Path:
    (tmp_path / "gossip.key").write_text(KEY_LINE + "\n")
    (tmp_path / "gossip.key").chmod(0o600)
    (tmp_path / "pop.toml").write_text(MINIMAL_TOML)
    return tmp_path / "pop.toml"


def test_config_check_reports_all_errors_at_once(path: Path) -> None:
    text = MINIMAL_TOML.replace("id = 3", 'id = "one"').replace("port = 443", "port = 0\nvpi = 1")
    text = text.replace("gossip.key", "absent.key").replace('vip = "198.51.100.1"', "")
    path.write_text(text + '[tabel]\nsize = 1\n[table]\nsessions_v4 = "many"\n')
    done = check(path, "--json")
    assert done.returncode == 2
    wrong = json.loads(done.stdout)["mistakes"]
    assert done.stderr.splitlines() == [f"pyxdp-gossip: {line}" for line in wrong]
    wanted = (
        "unknown key `tabel`", "[host] id is 'one'", "[gossip] key_file: ", "unknown key `vpi`",
        "[service] vip is missing", "[service] port is 0", "[table] sessions_v4 is 'many'",
    )  # fmt: skip
    for words in wanted:
        assert sum(words in line for line in wrong) == 1, (words, wrong)
    assert len(wrong) == len(wanted)


def test_config_check_accepts_a_valid_file(path: Path) -> None:
    done = check(path)
    assert (done.returncode, done.stdout, done.stderr) == (0, f"{path}: host 3, 1 service\n", "")
    assert json.loads(check(path, "--json").stdout) == {"mistakes": [], "warnings": []}


def test_config_check_as_treats_a_copy_as_the_installed_file(path: Path) -> None:
    """Ansible's `validate` checks a temporary copy like this."""
    copy = path.parent / "tmp" / "source"
    copy.parent.mkdir()
    copy.write_text(MINIMAL_TOML)
    assert check(copy).returncode == 2
    assert check("--as", path, copy).returncode == 0


@pytest.mark.parametrize(
    ("more", "wrong"),
    [
        ("[dataplane]\ntunnel_port = 7946\n", "tunnel_port: 7946"),
        (MINIMAL_TOML[MINIMAL_TOML.index("[[") :] + 'forward = "observe"', "forward (entry 2)"),
        ('[[quic]]\nkey_file = "absent"\n', "a file with 32 hexadecimal digits"),
    ],
)
def test_config_check_reports_a_contradiction_as_one_error(
    path: Path, more: str, wrong: str
) -> None:
    path.write_text(MINIMAL_TOML + more)
    (line,) = check(path).stderr.splitlines()
    assert wrong in line


def test_config_check_names_the_udp_services_that_are_not_kept_by_default(path: Path) -> None:
    service = '[[service]]\nvip = "198.51.100.1"\nport = [500, 4500, 51820]\nprotocol = "udp"\n'
    path.write_text(MINIMAL_TOML + service)
    note, _ = check(path).stdout.splitlines()
    assert all(word in note for word in (":500", ":4500", "IKE", '"none"'))
    assert "51820" not in note
    path.write_text(MINIMAL_TOML + service + 'sessions = "datagrams"\n')
    assert "note" not in check(path).stdout.removeprefix(str(path))


def test_config_check_warns_of_announce_without_services(path: Path) -> None:
    tables = f'[announce]\ntable = 7946\n[control]\nsocket = "{path.parent}/s"\n'
    path.write_text(MINIMAL_TOML.partition("[[service]]")[0] + tables)
    done = check(path)
    assert (done.returncode, "withdraws every VIP" in done.stdout) == (0, True)


def with_members_file(path: Path, name: str) -> Path:
    path.write_text(f"[gossip]\ninsecure = true\nmembers_file = {json.dumps(name)}\n")
    return path


def test_config_check_reports_an_overlong_name_of_the_members_file(path: Path) -> None:
    done = check(with_members_file(path, "m" * 5000))
    assert done.returncode == 2
    assert done.stderr.startswith("pyxdp-gossip: [gossip] members_file ")
    assert done.stderr.endswith("cannot be read: File name too long\n")


def test_newline_in_a_file_name_begins_no_line_of_config_check(path: Path) -> None:
    done = check(with_members_file(path, "m\nfake").rename(path.with_name("pop\nfake")))
    assert (done.stdout.count("\\nfake"), done.stdout.count("\nfake")) == (2, 0)
