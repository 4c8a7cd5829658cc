# SPDX-License-Identifier: BSD-2-Clause
"""Tests that the public names are complete, documented, typed, and in the API reference."""

from __future__ import annotations

import ast
import dataclasses
import inspect
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from importlib import metadata
from ipaddress import ip_address
from pathlib import Path
from types import UnionType

import pytest

import pyxdp_gossip as xg
from pyxdp_gossip import _native, gossip
from pyxdp_gossip._native import rings
from tools.native_stubs import FOLDER, INTERNAL, STUBS, updated
from tools.paths import ROOT

# The names that mypy's stubtest cannot compare. Constructors of Cython classes have no signature at
# run time. Cython's own names, and constants that only Cython needs, are in no stub. The stub of
# the module `core` is the stub of its package.
NOT_COMPARED = """
pyxdp_gossip._native.core
pyxdp_gossip._native.structs.*
pyxdp_gossip._native.SessionKeys  # A subclass of bytes is a disjoint base only before Python 3.12.
pyxdp_gossip._native(.rings)?.__(reduce|setstate)_cython__
pyxdp_gossip._native(.rings)?.__test__
pyxdp_gossip._native.(ENCODE_MAX|SECTION_MAX|SECTION_MIN|DIGEST_BUCKETS|STATEMENTS)
pyxdp_gossip._native(.rings)?.[A-Z]\\w+.__init__
"""
DESIGNED = {
    "Config", "Explanation", "Forwarder", "GossipCore", "HeaderTemplate", "Node", "NodeEvent",
    "OwnerStates", "Service", "Session", "SessionTable", "Statistics", "explain",
}  # fmt: skip

# Programs get these from methods, which document the arguments.
STREAMS = (xg.EventStream, xg.PacketStream)

PUBLIC = {name: getattr(xg, name) for name in xg.__all__}
CLASSES = {name: value for name, value in PUBLIC.items() if isinstance(value, type)}


def members() -> Iterator[tuple[str, object, str]]:
    """Yields (qualified name, object, class docstring) for each public function and member."""
    for name, value in PUBLIC.items():
        if inspect.isfunction(value):
            yield name, value, ""
    for name, value in CLASSES.items():
        for part, found in vars(value).items():
            if isinstance(found, classmethod | staticmethod):
                found = found.__func__
            is_code = callable(found) or isinstance(found, property)
            if not part.startswith("_") and (is_code or inspect.isgetsetdescriptor(found)):
                yield f"{name}.{part}", found, inspect.getdoc(value) or ""


MEMBERS = list(members())
IDS = [name for name, _, _ in MEMBERS]
FUNCTIONS = [member for member in MEMBERS if callable(member[1])]


def parameters(function: object) -> list[str]:
    assert callable(function)
    return [name for name in inspect.signature(function).parameters if name not in ("self", "cls")]


def names(word: str, text: str) -> bool:
    """Returns whether a docstring mentions a parameter, either in Args or in backticks."""
    listed = rf"^ +(\w+, )*{word}(, \w+)*:"
    return bool(re.search(listed, text, re.M) or re.search(rf"`[^`]*\b{word}\b[^`]*`", text))


def test_dunder_all_is_sorted_and_complete() -> None:
    assert sorted(xg.__all__) == xg.__all__
    assert set(xg.__all__) >= DESIGNED
    assert len(set(xg.__all__)) == len(xg.__all__)
    errors = {name for name, value in vars(xg.errors).items() if isinstance(value, type)}
    assert set(xg.__all__) >= errors
    assert isinstance(xg.NodeEvent, UnionType)
    assert {kind.__name__ for kind in xg.NodeEvent.__args__} <= set(xg.__all__)


# The library creates these types and programs only read them, so they need not accept text.
RESULTS = {"Explanation", "MemberChanged", "ProbeWanted", "Statistics"}
# These types accept services as text, but their fields hold `Service` objects.
RECORDS = {"Config", "LocalHost", "ServicesChanged"}


def test_text_is_accepted_for_any_session_service_or_address() -> None:
    takes_objects_only = set()
    for name, value in [*PUBLIC.items(), *((name, found) for name, found, _ in MEMBERS)]:
        if not callable(value) or name.partition(".")[0] in RESULTS or name in RECORDS:
            continue
        try:
            signature = inspect.signature(value)
        except ValueError:  # Cython callables have no signature, and take bytes
            continue
        for parameter in signature.parameters.values():
            annotation = str(parameter.annotation)
            if re.search(r"\b(Address|Service|Session)\b", annotation) and not re.search(
                "str|Endpoint", annotation
            ):
                takes_objects_only.add(f"{name}.{parameter.name}")
    assert takes_objects_only == set()


def test_dataclasses_accept_services_as_text() -> None:
    web = xg.Service.tcp("198.51.100.1:443")
    lan = xg.Config.lan(
        host_id=3, interface="eth0", group="239.192.7.1:7946", insecure=True,
        services=["198.51.100.1:443", "udp 198.51.100.1:443"], address=ip_address("10.8.0.13"),
    )  # fmt: skip
    assert lan.services[0] == web
    assert dataclasses.replace(lan, services=("198.51.100.1:443",)).services == (web,)
    services = {0: "198.51.100.1:443"}
    local = xg.LocalHost(3, "10.8.0.13", 6080, services)  # type: ignore[arg-type]
    assert (local.address, local.services) == (ip_address("10.8.0.13"), {0: web})
    changed = xg.ServicesChanged({0: "198.51.100.1:443"})  # type: ignore[dict-item]
    assert changed.services == {0: web}


def test_headers_and_keys_can_be_built_from_text() -> None:
    """Text arguments give the same result as the objects that they name."""
    objects = xg.HeaderTemplate.build(
        source=ip_address("10.8.0.13"), destination=ip_address("10.8.0.17"),
        source_mac=bytes.fromhex("020000000003"), destination_mac=bytes.fromhex("020000000007"),
        tunnel_port=6080, cookie=bytes(8), mtu=1544,
    )  # fmt: skip
    assert objects == xg.HeaderTemplate.build(
        source="10.8.0.13", destination="10.8.0.17",
        source_mac="02:00:00:00:00:03", destination_mac="02:00:00:00:00:07",
        tunnel_port=6080, cookie=bytes(8), mtu=1544,
    )  # fmt: skip
    web = xg.Session.tcp("203.0.113.9:51000", "198.51.100.1:443")
    key = xg.session_key(web, {5: web.service})
    assert key == xg.session_key("203.0.113.9:51000 -> 198.51.100.1:443", {5: "198.51.100.1:443"})


@pytest.mark.parametrize("mtu", [0, -1, 44])
def test_mtu_too_small_for_the_outer_headers_is_refused(mtu: int) -> None:
    with pytest.raises(ValueError, match=f"mtu is {mtu}, too small"):
        xg.HeaderTemplate.build(
            source="10.8.0.13", destination="10.8.0.17", source_mac=bytes(6),
            destination_mac=bytes(6), tunnel_port=6080, cookie=bytes(8), mtu=mtu,
        )  # fmt: skip
    fit = xg.HeaderTemplate.build(
        source="10.8.0.13", destination="10.8.0.17", source_mac=bytes(6),
        destination_mac=bytes(6), tunnel_port=6080, cookie=bytes(8), mtu=45,
    )  # fmt: skip
    with pytest.raises(ValueError, match=f"mtu is {mtu}, too small"):
        fit.with_mtu(mtu)


def test_version_matches_the_package_metadata() -> None:
    assert xg.__version__ == metadata.version("pyxdp-gossip")


def test_dir_hides_the_gossip_core_but_it_stays_importable() -> None:
    shown = {name for name in dir(xg) if not name.startswith("_")}
    core = set(gossip.__all__)
    assert shown == set(xg.__all__) - core
    assert {name: getattr(gossip, name) for name in core} == {n: PUBLIC[n] for n in core}
    assert {kind.__name__ for kind in xg.NodeEvent.__args__} <= shown  # type: ignore[attr-defined]


def test_package_has_a_py_typed_marker() -> None:
    assert (ROOT / "pyxdp_gossip" / "py.typed").exists()


@pytest.mark.parametrize("name", sorted({*CLASSES, *(n for n in IDS if "." not in n)}))
def test_every_public_name_has_a_docstring_of_its_own(name: str) -> None:
    doc = inspect.getdoc(PUBLIC[name])
    assert doc
    assert not doc.startswith(f"{name}("), "made by dataclass"
    assert ".pyi" not in doc, "it is in the stub, which no program shows"


@pytest.mark.parametrize(("name", "found", "above"), MEMBERS, ids=IDS)
def test_every_public_method_and_property_has_a_docstring(
    name: str, found: object, above: str
) -> None:
    assert inspect.getdoc(found)


@pytest.mark.parametrize(
    ("name", "found", "above"), FUNCTIONS, ids=[name for name, _, _ in FUNCTIONS]
)
def test_a_docstring_names_every_parameter(name: str, found: object, above: str) -> None:
    text = f"{inspect.getdoc(found)}\n{above}"
    assert [word for word in parameters(found) if not names(word, text)] == []


@pytest.mark.parametrize(  # A compiled constructor has no signature.
    "name", [n for n, c in CLASSES.items() if inspect.isfunction(vars(c).get("__init__"))]
)
def test_class_docstring_names_every_constructor_parameter(name: str) -> None:
    found = CLASSES[name]
    if dataclasses.is_dataclass(found) or found in STREAMS:
        return
    text = inspect.getdoc(found) or ""
    assert [word for word in parameters(vars(found)["__init__"]) if not names(word, text)] == []


@pytest.mark.parametrize(
    ("name", "found", "above"),
    [member for member in FUNCTIONS if inspect.isfunction(member[1])],
    ids=[member[0] for member in FUNCTIONS if inspect.isfunction(member[1])],
)
def test_a_docstring_names_every_exception_that_is_raised_here(
    name: str, found: object, above: str
) -> None:
    assert inspect.isfunction(found)
    raised = set(re.findall(r"\braise (\w+Error)\(", inspect.getsource(found)))
    text = f"{inspect.getdoc(found)}\n{above}"
    assert {error for error in raised if not re.search(rf"{error}[:,]", text)} == set()


# ---- the compiled module ----


@pytest.mark.parametrize("path", STUBS, ids=lambda path: path.name)
def test_stub_has_the_current_docstrings(path: Path) -> None:
    assert updated(path.read_text(), STUBS[path]) == path.read_text(), "run `make stubs`"


@pytest.mark.parametrize("body", [" ...", '\n        """Stale.\n\n        Text.\n        """'])
def test_missing_or_stale_docstring_of_a_stub_is_replaced(body: str) -> None:
    stub = f"class OwnerStates:\n    @final\n    def void(self, host: int) -> None:{body}\n"
    (found,) = ast.parse(updated(stub, _native)).body
    assert ast.get_docstring(found) == inspect.getdoc(xg.OwnerStates)
    assert ast.get_docstring(found.body[1]) == inspect.getdoc(xg.OwnerStates.void)


def test_ring_classes_and_their_methods_have_docstrings() -> None:
    for node in ast.walk(ast.parse((FOLDER / "rings.pyi").read_text())):
        if isinstance(node, ast.ClassDef) and node.name in vars(rings).keys() - INTERNAL:
            methods = [child for child in node.body if isinstance(child, ast.FunctionDef)]
            for definition in (node, *methods):
                assert definition.name.startswith("__") or ast.get_docstring(definition), (
                    definition.name
                )


@pytest.mark.full
def test_the_stub_has_the_names_and_arguments_of_the_compiled_module(tmp_path: Path) -> None:
    allowed = tmp_path / "allowed"
    allowed.write_text(NOT_COMPARED)
    command = [
        sys.executable, "-m", "mypy.stubtest", "--concise", "--allowlist", str(allowed),
        "--ignore-unused-allowlist", "pyxdp_gossip._native",
    ]  # fmt: skip
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (0, done.stdout), done.stdout + done.stderr


@pytest.mark.full
def test_a_strictly_typed_program_may_use_the_package(tmp_path: Path) -> None:
    program = tmp_path / "program.py"
    program.write_text(
        "import pyxdp_gossip as xg\n"
        "async def follow(node: xg.Node) -> int:\n"
        "    counted: int = node.stats().stray_forwarded + node.stats()['miss_flooded']\n"
        "    async for event in node.events():\n"
        "        match event:\n"
        "            case xg.MemberChanged(host=host, state=xg.MemberState.DEAD):\n"
        "                counted += host\n"
        "            case xg.EventsLost(count=count):\n"
        "                counted += count\n"
        "    why = node.explain(b'')\n"
        "    reveal_type(why.steps[0].reason)\n"
        "    node.no_such_method()\n"
        "    return counted\n"
    )
    command = [sys.executable, "-m", "mypy", "--strict", "--no-error-summary", str(program)]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.stdout.replace("builtins.", "").splitlines() == [
        'program.py:11: note: Revealed type is "str"',
        'program.py:12: error: "Node" has no attribute "no_such_method"  [attr-defined]',
    ], done.stderr


# ---- the reference ----


@pytest.mark.full
def test_the_api_reference_builds_without_a_warning_and_has_all_names(tmp_path: Path) -> None:
    done = subprocess.run(
        [
            "make", "-s", "--old-file=setup", "docs", f"API={tmp_path}",
            f"BIN={os.path.relpath(Path(sys.executable).parent, ROOT)}",
        ],
        cwd=ROOT, capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")
    pages = {"pyxdp_gossip.html": dir(xg), "pyxdp_gossip/gossip.html": gossip.__all__}
    for page, shown in pages.items():
        anchors = set(re.findall(r'id="([\w.]+)"', (tmp_path / page).read_text()))
        documented = {name for name in (*xg.__all__, *IDS) if name.partition(".")[0] in shown}
        assert documented <= anchors
        hidden = {name for name in anchors if name.partition(".")[0] in xg.__all__} - documented
        assert {name for name in hidden if "." not in name} == set()
