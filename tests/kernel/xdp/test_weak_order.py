# SPDX-License-Identifier: BSD-2-Clause
"""Tests the BPF objects as they are compiled for weakly ordered CPUs, such as arm64.

No test can make a CPU reorder its loads. So these tests check that the objects work, and that the
verifier keeps the instructions on which the argument of csrc/bpf/lib/ordering.h relies.
"""

from __future__ import annotations

import re
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from pyxdp_gossip.linux.bpf.libbpf import BpfObject
from tests import bpf_builds
from tests.kernel.dataplane_fixture import HostUnderTest, Pair, host_under_test
from tests.kernel.xdp.golden_check import ROWS, check_golden

pytestmark = pytest.mark.slow

# The load of a session table's `moves`, which is at offset 32 of the header.
LOAD_OF_MOVES = r"r\d = \*\(u64 \*\)\(r\d \+32\)"


@pytest.fixture(scope="module")
def weak_host(pair: Pair) -> Iterator[HostUnderTest]:
    with bpf_builds.substituted(bpf_builds.weakly_ordered()), host_under_test(pair[0]) as made:
        made.set_flood()
        yield made


@pytest.fixture(scope="module")
def functions(weak_host: HostUnderTest) -> dict[str, str]:
    """Returns the instructions of each function of the XDP program, as the JIT gets them."""
    about = Path(f"/proc/self/fdinfo/{weak_host.plane.maps.program_fd('xg_redirect')}").read_text()
    (number,) = re.findall(r"^prog_id:\s*(\d+)", about, re.M)
    command = ["bpftool", "prog", "dump", "xlated", "id", number]
    listing = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    _, *parts = re.split(r"^\w[^(\n]* (\w+)\(.*\):$", listing, flags=re.M)
    return {
        name: "\n".join(re.findall(r"^ *\d+: \(\w\w\) (.*)$", body, re.M))
        for name, body in zip(parts[::2], parts[1::2], strict=True)
    }


def dependencies(instructions: str) -> int:
    """Counts the instances of `zero_after()`."""
    return len(re.findall(r"^r\d &= 0$", instructions, re.M))


@pytest.mark.parametrize("name", bpf_builds.ORDERED)
def test_verifier_accepts_the_object(name: str) -> None:
    with bpf_builds.substituted(bpf_builds.weakly_ordered()), closing(BpfObject(name)) as loaded:
        assert "services" in loaded.maps


def test_golden_packets_get_their_verdicts(weak_host: HostUnderTest) -> None:
    check_golden(weak_host, [row for row in ROWS if row.flood and row.agent_alive])


@pytest.mark.parametrize("name", ["handle_session", "handle_portless"])
def test_session_lookup_has_a_dependency_and_a_barrier_for_each_family(
    functions: dict[str, str], name: str
) -> None:
    assert dependencies(functions[name]) >= 2
    after_barriers = re.findall(r"atomic_xchg.*((?:\n.*){4})", functions[name])
    assert sum(bool(re.search(LOAD_OF_MOVES, code)) for code in after_barriers) >= 2


def test_service_lookup_has_a_dependency_for_its_pointer_and_its_index(
    functions: dict[str, str],
) -> None:
    assert dependencies(functions["xg_redirect"]) >= 1
    assert dependencies(functions["service_index"]) >= 2


def test_lookup_before_a_reset_begins_with_a_barrier(functions: dict[str, str]) -> None:
    before_barrier, barrier, _ = functions["is_still_current"].partition("atomic_xchg")
    assert barrier
    assert "map[" not in before_barrier


def test_owner_of_a_connection_id_is_loaded_as_one_word(functions: dict[str, str]) -> None:
    # The kernel inlines the lookup, which ends by setting the result for a missing element.
    after_lookup = functions["xg_template_by_id"].rpartition("\nr0 = 0\n")[2]
    assert re.findall(r"= \*\((u\d+) \*\)\(r\d \+[0-7]\)", after_lookup) == ["u64"]
