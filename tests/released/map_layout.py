# SPDX-License-Identifier: BSD-2-Clause
"""Describes the pinned maps. As a program, it writes map_layout.txt.

The maps and their types come from the BTF of the built XDP program. That lacks whatever a map holds
as plain integers, so the lists below name it, and a probe is compiled from the program's headers.
"""

from __future__ import annotations

import platform
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

from pyxdp_gossip.agent.dataplane.maps import udp_maps
from pyxdp_gossip.agent.dataplane.maps.pins import CACHES, LAYOUT_ID, MAPS
from tests.released.btf import BtfType, read_types
from tools.paths import ROOT

LISTING = ROOT / "tests/released/map_layout.txt"
HEADING = f"""\
# The pinned maps, and the constants that give their bytes a meaning. Offsets are in bytes.
# The types and flags of maps are those of linux/bpf.h. The loader sizes the maps of sessions.
# Read "Changing a pinned map" in CONTRIBUTING.md before you change this file.
LAYOUT_ID = 0x{LAYOUT_ID:016X}
"""
TYPES = (
    "struct xg_table_header", "struct xg_key4", "struct xg_key6", "union open_mark",
    "union closed_socket",
    "enum xg_encapsulation", "enum xg_refusal", "enum xg_listener", "enum xg_udp_server",
)  # fmt: skip
MACROS = (
    r"XG_(OWNER|META|SERVICE|TEMPLATE|LIMIT|STAMP|BACKLOG)_\w+", r"XG_TABLE_(MAGIC|LAYOUT)",
    "XG_HOST_UNOWNED", "XG_NO_TEMPLATE", "NO_FORWARDER", r"SYN_\w+", "PASSED_SEQ", r"DEDUP_\w+",
)  # fmt: skip
# These calls show the hash functions, the choice of an array's element, and the units of time.
VECTORS = (
    "xg_hash4(KEY, WORD)", "xg_hash6(KEY, WORDS)", "xg_hash_check(WORD)",
    "xg_hash_bucket1(WORD, 1000000)", "xg_hash_bucket2(WORD, 1000000)", "xg_meta_make(1, 2, 3, 4)",
    "xg_service_hash(ADDRESS, 443, 6)", "xg_quic_id_key(WORDS)", "folded_vip(ADDRESS)",
    "flow_slot_of(WORD)", "dedup_entry(WORD)", "marks_at((void *)WORDS)", "coarse_seconds(WORD)",
    "PASSED_TIME(WORD)",
)  # fmt: skip
PRELUDE = """
#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>
/* Unused functions are not compiled, and a lookup returns its index. */
#undef __noinline
#define __noinline static
#define bpf_map_lookup_elem(map, index) ((void *)(long)*(const __u32 *)(index))
/* The probe runs on the host, which lacks the assembly and the builtins of BPF. */
#define asm(...)
#define volatile(...) ("")
#define __builtin_preserve_field_info(...) 0
#define __builtin_preserve_type_info(...) 0
#define __builtin_preserve_enum_value(...) 0
#define __builtin_btf_type_id(...) 0
"""
ARGUMENTS = """
#define WORD 0x0123456789abcdefull
#define KEY ((__u64[]){ 1, 2 })
#define WORDS ((__u64[]){ WORD, WORD / 3, WORD / 7 })
#define ADDRESS ((__u32[]){ 0x10, 0x2000, 0x300000, 0x40000000 })
"""


class Declarations:
    """Describes BTF types. `structs` collects the lines of each struct or enum that was named."""

    def __init__(self, built: Path) -> None:
        self._types = read_types(built)
        self.variables = {
            found.name: found.size_or_type for found in self._types if found.kind == "variable"
        }
        self.structs: dict[str, list[str]] = {}

    def describe_map(self, name: str) -> str:
        attributes = []
        for attribute, pointer, _ in sorted(self._types[self.variables[name]].members):
            target = self._types[pointer].size_or_type
            # __uint() stores its number as the length of an array.
            is_type = attribute in ("key", "value")
            value = self.name_of(target) if is_type else self._types[target].extra[2]
            attributes.append(f"{attribute} {value}")
        return f"map {name}: {', '.join(attributes)}"

    def name_of(self, type_id: int) -> str:
        found = self._types[type_id]
        if found.kind == "array":
            return f"{self.name_of(found.extra[0])}[{found.extra[2]}]"
        if found.kind == "enum":
            self.structs[found.name] = [f"{name} = {value}" for name, value in found.members]
        elif found.kind in ("struct", "union"):
            size = f"{found.kind} {found.name}: {found.size_or_type} bytes"
            self.structs[found.name] = [size, *self._fields(found, found.name, 0)]
        elif found.kind != "int" and not found.name.startswith("__"):
            return self.name_of(found.size_or_type)
        return found.name

    def _fields(self, parent: BtfType, prefix: str, start: int) -> Iterator[str]:
        for name, type_id, offset in parent.members:
            width, bit = divmod(start + offset, 1 << 24)
            member, path = self._types[type_id], f"{prefix}.{name}".rstrip(".")
            if member.kind in ("struct", "union") and not member.name:
                yield from self._fields(member, path, bit)
            else:
                bits = f", {width} bits from bit {bit % 8}" if width else ""
                yield f"  {path} at {bit // 8}: {self.name_of(type_id)}{bits}"


def compile_probe(csrc: Path, code: str, *flags: str | Path) -> str:
    """Runs clang on the XDP program's headers and `code`, and returns its output."""
    includes = re.findall(r'#include ".*\n', (csrc / "bpf/redirect.bpf.c").read_text())
    system = f"/usr/include/{platform.machine()}-linux-gnu"
    done = subprocess.run(
        ["clang", "-std=gnu11", "-w", f"-I{csrc}", "-idirafter", system, *flags, "-xc", "-"],
        input="".join((PRELUDE, *includes, ARGUMENTS, code)),
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def constants(csrc: Path, program: Path) -> list[str]:
    """Returns the values of the macros and vectors, and the counters' indexes."""
    source = compile_probe(csrc, "", "-E", "-dD")
    macros = sorted({row[0] for row in re.findall(rf"#define ({'|'.join(MACROS)}) \S", source)})
    counters = dict.fromkeys(re.findall(r"\bXG_COUNT_\w+", source))
    calls = "".join(
        f'__builtin_printf("{name} = {style}\\n", (__u64)({name}));'
        for names, style in ((macros, "%#llx"), (VECTORS, "%#llx"), (counters, "%llu"))
        for name in names
    )
    compile_probe(csrc, f"int main(void) {{ {calls} }}", "-o", program)
    return subprocess.check_output([program], text=True).splitlines()


def describe(tree: Path) -> str:
    """Returns the listing for a built source tree, without its heading."""
    built = Declarations(next((tree / "pyxdp_gossip").rglob("redirect.bpf.o")))
    names = sorted({*MAPS, *CACHES, *udp_maps.NAMES} & built.variables.keys())
    maps = [built.describe_map(name) for name in names]
    with TemporaryDirectory() as folder:
        target = Path(folder, "probe")
        source = compile_probe(tree / "csrc", "", "-E")
        types = [name for name in TYPES if f"{name} {{" in source]  # A release lacks later ones.
        variables = "".join(f"{name} listed{index};" for index, name in enumerate(types))
        compile_probe(tree / "csrc", variables, "-target", "bpf", "-O2", "-g", "-c", "-o", target)
        probe = Declarations(target)
        values = constants(tree / "csrc", target)
    for index in range(len(types)):
        probe.name_of(probe.variables[f"listed{index}"])
    structs = [lines for _, lines in sorted((probe.structs | built.structs).items())]
    return "".join("\n" + "\n".join(lines) + "\n" for lines in (maps, *structs, values))


if __name__ == "__main__":
    LISTING.write_text(HEADING + describe(ROOT))
