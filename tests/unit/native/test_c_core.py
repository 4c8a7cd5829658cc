# SPDX-License-Identifier: BSD-2-Clause
"""Tests the session table with concurrent readers, and that shared headers compile for BPF."""

import platform
import subprocess
from pathlib import Path

import pytest

from tests import c_programs
from tools.paths import ROOT


def readers_beside_the_writer(flags: tuple[str, ...], *arguments: str) -> str:
    """Runs the C test, and returns its output.

    It is built for ThreadSanitizer with clang, which `make setup` installs.
    """
    main = c_programs.PROGRAMS / "test_table_threads.c"
    program = c_programs.program(main, c_programs.TABLE, "clang", flags)
    return c_programs.run(program, *arguments)


@pytest.mark.slow
def test_concurrent_readers_miss_nothing_and_see_no_wrong_owner() -> None:
    assert readers_beside_the_writer(c_programs.RACING) == "ok\n"


@pytest.mark.slow
def test_concurrent_readers_survive_torn_reads_and_displacements() -> None:
    # This fails every time without the check in the meta word, or without the second lookup after a
    # cuckoo displacement. The sanitizer build is too slow to hit either race.
    assert readers_beside_the_writer(c_programs.OPTIMIZED, "300000") == "ok\n"


@pytest.mark.parametrize("word", ["service", "config", "heartbeat", "group", "copy", "copies"])
def test_reader_of_a_published_word_sees_the_data_before_it(word: str) -> None:
    main = c_programs.PROGRAMS / "test_publication.c"
    program = c_programs.program(main, (), "clang", c_programs.RACING)
    assert c_programs.run(program, word) == "ok\n"


@pytest.mark.parametrize("header", ["packet/siphash.h", "packet/session_lookup.h"])
def test_the_headers_shared_with_bpf_compile_for_bpf(header: str, tmp_path: Path) -> None:
    source = tmp_path / "shared.bpf.c"
    source.write_text(
        f'#include "{header}"\n'
        "__u64 hash(const __u64 *key, const __u64 *words);\n"
        "__u64 hash(const __u64 *key, const __u64 *words)\n"
        "{ return xg_siphash13_3(key, words) ^ xg_siphash13_1(key, words[0]); }\n"
    )
    command = ["clang", "-target", "bpf", "-mcpu=v3", "-O2", "-Wall", "-Wextra", "-Werror"]
    command += [
        "-idirafter",
        f"/usr/include/{platform.machine()}-linux-gnu",
        "-I",
        str(ROOT / "csrc"),
    ]
    subprocess.run([*command, "-c", str(source), "-o", str(tmp_path / "shared.o")], check=True)
