# SPDX-License-Identifier: BSD-2-Clause
"""Tests that programs, scripts and files written for an earlier release keep working."""

from __future__ import annotations

import enum
import importlib
import pickle
import re
import shutil
from dataclasses import MISSING, fields, is_dataclass, replace
from pathlib import Path
from typing import Any, get_args, get_type_hints

import pytest

import pyxdp_gossip
import pyxdp_gossip as xg
from pyxdp_gossip import Config
from tests.released import surface, values

HERE = Path(__file__).parent
KEY_LINE = "1 " + "A" * 43 + "="

# The modules from which programs import the types that 0.1.0 did not export at the top level.
TYPES_BY_MODULE = {
    "_native": ["OwnershipLog"],
    "bpf_object": ["BpfMap"],
    "config": ["GossipConfig", "HostConfig", "PeerConfig", "TableConfig"],
    "config_dataplane": ["DataplaneConfig"],
    "gossip.events": [
        "AskKernel", "Closed", "Drain", "HistoryAsked", "HistoryTold", "Hurry", "KernelAnswer",
        "Leave", "Misses", "PathLimited", "QuestionAnswered", "QuestionWanted", "Refused",
        "Reported", "Served", "SetBack", "SocketEvents", "TryAgain", "Unserved", "WayChanged",
    ],
    "gossip.sealing": ["Envelope"],
    "key_file": ["Key"],
    "popbox": ["Box"],
    "popbox.crowd": ["Crowd"],
    "popbox.demo": ["result_table", "verdict"],
    "timing": ["Timing"],
}  # fmt: skip


@pytest.mark.parametrize("part", ["names", "commands", "counters", "steps", "events"])
def test_released_surface_is_still_present(part: str) -> None:
    lost = surface.lost(surface.KEPT[part], surface.describe()[part], part)
    assert [path for path in lost if not is_parameter_of_pythons_enum(path)] == []


def is_parameter_of_pythons_enum(path: str) -> bool:
    """Python 3.12 has changed the signatures that every enum inherits."""
    found = re.match(r"names\.(\w+)\.(__\w+__)?\(", path)
    return bool(found) and isinstance(getattr(pyxdp_gossip, found[1]), enum.EnumType)


@pytest.mark.parametrize("module", TYPES_BY_MODULE)
def test_released_types_keep_their_import_paths(module: str) -> None:
    found = importlib.import_module(f"pyxdp_gossip.{module}")
    assert [name for name in TYPES_BY_MODULE[module] if not hasattr(found, name)] == []


@pytest.mark.parametrize("path", sorted(HERE.glob("*.pickle")), ids=lambda path: path.stem)
def test_released_pickles_load_with_equal_values(path: Path) -> None:
    """The loaded values equal freshly built values.

    A field that the pickle lacks gets its default, and a missing counter is 0.
    """
    kept, made = pickle.loads(path.read_bytes()), values.make()
    assert kept.keys() == made.keys()
    pickled, current = kept.pop("explanation"), made.pop("explanation")
    # The releases sent an outer UDP checksum of 0.
    current = replace(current, output=current.output[:40] + bytes(2) + current.output[42:])
    # The texts of the steps and of the verdict may change.
    assert replace(pickled, steps=current.steps, sentence=current.sentence) == current
    error = made.pop("error")
    assert (type(kept["error"]), kept.pop("error").args) == (type(error), error.args)
    # A preset's values may change between releases. A pickled preset keeps its own values.
    gossip, timing = made["config"].gossip, kept["config"].gossip.timing
    assert (timing.heartbeat_ms, timing.suspect_after) == (100, 3)
    made["config"] = replace(made["config"], gossip=replace(gossip, timing=timing))
    timing = kept["timing"]
    made["timing"] = replace(
        made["timing"],
        services_most_ms=timing.services_most_ms,
        who_has_per_s=timing.who_has_per_s,
    )
    assert kept == made


def dataclasses_of(kind: Any, found: set[type]) -> set[type]:
    """Adds `kind`, if it is a dataclass, and all dataclasses nested in it to `found`."""
    if is_dataclass(kind) and isinstance(kind, type) and kind not in found:
        found.add(kind)
        for hint in get_type_hints(kind).values():
            dataclasses_of(hint, found)
    for part in get_args(kind):
        dataclasses_of(part, found)
    return found


VALUES = set[type]().union(*(dataclasses_of(getattr(xg, name), set()) for name in xg.__all__))


@pytest.mark.parametrize("kind", sorted(VALUES, key=str), ids=lambda kind: kind.__name__)
def test_pickle_without_the_newest_fields_gets_their_defaults(kind: Any) -> None:
    """Each public dataclass can therefore gain a field, if that field has a default."""
    defaults = {field.name: field.default for field in fields(kind) if field.default is not MISSING}
    needed = [field.name for field in fields(kind) if field.name not in defaults]
    value = object.__new__(kind)
    if defaults:
        value.__setstate__(dict.fromkeys(needed))
        assert {name: getattr(value, name) for name in defaults} == defaults


@pytest.mark.parametrize("name", ["group.toml", "members.toml"])
def test_released_configuration_with_every_key_loads(name: str, tmp_path: Path) -> None:
    shutil.copy(HERE / name, tmp_path)
    for key_file, text in {"gossip.key": KEY_LINE, "quic.key": "00" * 16}.items():
        (tmp_path / key_file).write_text(f"{text}\n")
        (tmp_path / key_file).chmod(0o600)
    config = Config.load(tmp_path / name)
    assert config.gossip.insecure == bool(config.warnings)


def function(first: int, second: int = 0, *, third: int = 0) -> None: ...
def renamed(first: int, other: int = 0, *, third: int = 0) -> None: ...
def reordered(second: int = 0, first: int = 0, *, third: int = 0) -> None: ...
def demanding(first: int, second: int, *, third: int = 0) -> None: ...
def grown_badly(first: int, second: int = 0, *, third: int = 0, fourth: int) -> None: ...
def grown(first: int, second: int = 0, third: int = 0, fourth: int = 0) -> None: ...


@pytest.mark.parametrize(
    ("new", "lost"),
    [
        (function, []),
        (grown, []),
        (renamed, ["f(second)"]),
        (reordered, ["f(first)", "f(second)"]),
        (demanding, ["f(second): required"]),
        (grown_badly, ["f(fourth): new and required"]),
    ],
    ids=lambda value: getattr(value, "__name__", ""),
)
def test_surface_check_reports_incompatible_signatures(new: Any, lost: list[str]) -> None:
    old, found = surface.parameters(function), surface.parameters(new)
    assert list(surface.lost({"f": old}, {"f": found})) == lost


def test_surface_check_reports_removed_names() -> None:
    old = {"commands": {"run": ["--config"]}, "Node": {"stop": None}}
    new = {"commands": {"run": []}, "Node": {}}
    assert list(surface.lost(old, new)) == ["commands.run --config", "Node.stop"]
