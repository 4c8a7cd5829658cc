# SPDX-License-Identifier: BSD-2-Clause
"""Tests files as editors, spreadsheets and databases save them.

Each file is either read, or refused with the cause.
"""

from __future__ import annotations

import codecs
import csv
import io
import json
from collections.abc import Callable
from pathlib import Path

import pytest

from pyxdp_gossip import Config, ConfigError
from pyxdp_gossip.cli.replay.session_file import SESSIONS_MAX, read_sessions
from pyxdp_gossip.config.member_list import MemberList
from pyxdp_gossip.config.text_file import CONFIG_MAX, decode
from tests.unit.cli.golden_files import Commands, commands, golden_sessions, session_rows
from tests.unit.config.sample_toml import MINIMAL_TOML

__all__ = ["commands"]  # a fixture

CONFIG = f"# a POP{MINIMAL_TOML}"
KEYS = f"# keys\n\n7\t{'A' * 43}=\n"
SAVED: dict[str, Callable[[str], bytes]] = {
    "plain": lambda text: text.encode(),
    "byte-order mark": lambda text: codecs.BOM_UTF8 + text.encode(),
    "Windows": lambda text: text.replace("\n", "\r\n").encode(),
    "old Mac": lambda text: text.replace("\n", "\r").encode(),
    "UTF-16": lambda text: text.encode("utf-16"),
    "UTF-16, big-endian": lambda text: codecs.BOM_UTF16_BE + text.encode("utf-16-be"),
    "UTF-16 without a mark": lambda text: text.encode("utf-16-le"),
    "UTF-16, big-endian without a mark": lambda text: text.encode("utf-16-be"),
    "UTF-32": lambda text: text.encode("utf-32"),
    "no last line end": lambda text: text.rstrip("\n").encode(),
}


@pytest.mark.parametrize("saved", SAVED)
def test_configuration_key_and_members_are_read_in_any_encoding(saved: str, tmp_path: Path) -> None:
    path, members = tmp_path / "pop.toml", tmp_path / "members"
    path.write_bytes(SAVED[saved](CONFIG))
    (tmp_path / "gossip.key").write_bytes(SAVED[saved](KEYS))
    members.write_bytes(SAVED[saved]("10.8.0.11 # one\n\nproxy-2.example.net\n"))
    config = Config.load(path)
    assert (config.host.id, config.gossip.keys[0].id, len(config.services)) == (3, 7, 1)
    assert len(MemberList.load(members).addresses + MemberList.load(members).names) == 2


@pytest.mark.parametrize("saved", SAVED)
@pytest.mark.parametrize("text", ["", "7", "#7", "#\n7", "\n\n7"])
def test_very_short_file_is_read_in_any_encoding(text: str, saved: str) -> None:
    assert decode(SAVED[saved](text), "file") == text


@pytest.mark.parametrize(
    ("data", "said"),
    [
        (codecs.BOM_UTF8 + b"#\n\xe9\n", "pop.toml:2: not valid UTF-8"),
        ("#\n#".encode("utf-16")[:-1], "pop.toml:2: not valid UTF-16"),
        (CONFIG.replace("a POP", "caf\xe9").encode("latin-1"), "pop.toml:1: not valid UTF-8"),
        (CONFIG.replace('"eth0"', "\u201ceth0\u201d").encode(), "typographic quotation mark"),
        (CONFIG.replace("id = 3", "id\xa0= 3").encode(), "no-break space"),
        (CONFIG.replace("id = 3", f"id = {'9' * 4301}").encode(), "cannot be read"),
        (CONFIG.replace("id = 3", f"id = {'[' * 5000}").encode(), "cannot be read"),
        (CONFIG.replace("id = 3", "id = True # it\u2019s").encode(), "lower case"),
        (CONFIG.replace('"198.51.100.1"', "198.51.100.1").encode(), "in quotes"),
        (CONFIG.replace('"eth0"', "eth0").encode(), "in quotes"),
        (f"{CONFIG}[gossip]\n".encode(), "merge the tables"),
        (b"#" * (CONFIG_MAX + 1), f"is larger than {CONFIG_MAX} bytes"),
    ],
)
def test_unreadable_configuration_gives_an_error_with_the_cause(
    data: bytes, said: str, tmp_path: Path
) -> None:
    path = tmp_path / "pop.toml"
    path.write_bytes(data)
    with pytest.raises(ConfigError) as caught:
        Config.load(path)
    assert said in str(caught.value)


def table(*, separator: str = ",", title: str = "", names: Callable[[str], str] = str) -> str:
    """Returns the golden sessions as CSV."""
    file = io.StringIO()
    rows = session_rows()
    file.write(title)
    writer = csv.writer(file, delimiter=separator)
    writer.writerow([names(key) for key in rows[0]])
    writer.writerows(row.values() for row in rows)
    return file.getvalue()


def with_columns(text: str) -> str:
    """Adds one column at the start of each row, and one at the end."""
    title, *lines = text.splitlines()
    return "\n".join([f"no,{title},seen", *(f"{at},{line},x" for at, line in enumerate(lines))])


LISTS = {
    "comma": table(),
    "semicolon": table(separator=";"),
    "tab": table(separator="\t"),
    "title row": table(title="Sessions of the POP\n\n"),
    "letter case": table(names=lambda name: f" {name.replace('_', ' ').title()} "),
    "further columns": with_columns(table()),
    "empty rows": table().replace("\n", "\n,,,,,,\n\n"),
    "blanks": table().replace(",", " , "),
    "floats": table().replace(",443,", ",443.0,"),
    "upper-case values": table().replace("tcp", "TCP").replace("unowned", "Unowned"),
    "JSON": json.dumps(session_rows()),
}


@pytest.mark.parametrize("saved", SAVED)
@pytest.mark.parametrize("form", LISTS)
def test_a_list_of_sessions_is_read_in_any_form(form: str, saved: str, tmp_path: Path) -> None:
    path = tmp_path / "sessions.txt"
    path.write_bytes(SAVED[saved](LISTS[form]))
    assert list(read_sessions(path)) == golden_sessions()


def test_control_characters_of_a_name_never_reach_a_terminal(
    tmp_path: Path, commands: Commands
) -> None:
    output = commands.refused("config", "check", tmp_path / "\x1b]0;owned\x07.toml")
    assert r"\x1b]0;owned\x07.toml: cannot be read" in output


def test_error_in_a_repeated_table_names_the_entry_number(tmp_path: Path) -> None:
    path = tmp_path / "pop.toml"
    service = CONFIG[CONFIG.index("[[service]]") :]
    path.write_text(CONFIG + service.replace("443", "444") + service.replace("443", "0"))
    (tmp_path / "gossip.key").write_text(KEYS)
    with pytest.raises(ConfigError, match=r"\[service\] port \(entry 3\) is 0"):
        Config.load(path)


def test_oversized_session_list_is_refused_before_it_is_parsed(tmp_path: Path) -> None:
    path = tmp_path / "long.csv"
    path.write_text("no such titles\n" * (SESSIONS_MAX + 100))
    with pytest.raises(ConfigError, match=f"more than {SESSIONS_MAX} sessions"):
        list(read_sessions(path))
