# SPDX-License-Identifier: BSD-2-Clause
"""Reruns the property tests with sanitizers in the Cython extension, to find out-of-bounds access.

Each frame is in a heap block of exactly its size, so that an overrun of one byte is detected.
"""

import re
import shutil
from pathlib import Path

import pytest

from tests import c_programs, sanitized_native

pytestmark = pytest.mark.full  # test_c_frames.py runs the C code alone under sanitizers.

CHECKED = {
    f"tests/unit/forward/test_{name}.py"
    for name in (
        "any_frame", "fragmenting", "golden_formats", "golden_forwarder", "in_place", "quic_lb",
        "templates",
    )
}  # fmt: skip
TRUNCATED = "tests/unit/forward/test_any_frame.py::test_every_truncation_of_every_golden_shape"


def assert_all_passed(output: str, count: int) -> None:
    assert re.search(rf"= {count} passed(, \d+ warnings?)? in ", output.splitlines()[-1])


def test_property_tests_pass_without_a_sanitizer_report(tmp_path: Path) -> None:
    done = sanitized_native.run_pytest(sanitized_native.build(tmp_path), *CHECKED)
    assert done.returncode == 0, done.stdout[-2000:] + done.stderr[-4000:]
    assert "Sanitizer" not in done.stdout + done.stderr
    assert "runtime error" not in done.stdout + done.stderr
    passed = re.findall(r"^(\S+)::.+ PASSED", done.stdout, re.MULTILINE)
    assert set(passed) == CHECKED
    assert_all_passed(done.stdout, len(passed))


@pytest.mark.needs("namespaces", "btf", "cgroups")
def test_calls_in_any_order_pass_without_a_sanitizer_report(tmp_path: Path) -> None:
    extension = sanitized_native.build(tmp_path)
    done = sanitized_native.run_pytest(extension, "tests/kernel/afxdp/test_any_order.py")
    assert done.returncode == 0, done.stdout[-2000:] + done.stderr[-4000:]
    assert_all_passed(done.stdout, 3)


def test_sanitizer_detects_a_parser_that_reads_one_byte_too_many(tmp_path: Path) -> None:
    sources = tmp_path / "csrc"
    shutil.copytree(c_programs.CSRC, sources)
    parser, right = sources / "packet" / "packet_parse.h", "(const void *)(eth + 1) > end"
    text = parser.read_text()
    assert text.count(right) == 1
    parser.write_text(text.replace(right, f"{right} + 1"))
    wrong = sanitized_native.rebuilt_with("forward/explain.c", sources, tmp_path)
    done = sanitized_native.run_pytest(wrong, TRUNCATED)
    assert done.returncode != 0
    assert "ERROR: AddressSanitizer: heap-buffer-overflow" in done.stdout + done.stderr


@pytest.mark.needs("namespaces")
@pytest.mark.parametrize(
    ("flags", "library"),
    [(sanitized_native.THREADS, "libtsan.so"), (sanitized_native.ADDRESSES, "libasan.so")],
    ids=["threads", "addresses"],
)
def test_run_beside_other_threads_causes_no_sanitizer_report(tmp_path, flags, library):
    extension, tests = (
        sanitized_native.build(tmp_path, flags),
        "tests/kernel/afxdp/test_forwarder_run.py",
    )
    done = sanitized_native.run_pytest(extension, tests, library=library)
    assert done.returncode == 0, done.stdout[-2000:] + done.stderr[:6000]
    assert " passed in " in done.stdout.splitlines()[-1], "none failed, none skipped"
