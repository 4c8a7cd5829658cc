# SPDX-License-Identifier: BSD-2-Clause
"""Tests the BPF objects as newer versions of clang compile them.

`tests/vm/guest61` loads the same objects on Linux 6.1.
"""

from __future__ import annotations

from contextlib import closing

import pytest

from pyxdp_gossip.linux.bpf.libbpf import BpfObject
from tests import bpf_builds
from tests.kernel.dataplane_fixture import Pair, host_under_test
from tests.kernel.xdp.golden_check import ROWS, check_golden

pytestmark = [pytest.mark.slow, pytest.mark.full, pytest.mark.needs("namespaces", "btf", "conda")]


@pytest.mark.parametrize("build", bpf_builds.NEWER_BUILDS, ids=str)
def test_objects_load_and_give_the_golden_verdicts(
    pair: Pair, build: bpf_builds.NewerBuild
) -> None:
    build.compile()
    with bpf_builds.substituted(build.objects):
        for name in build.objects:
            with closing(BpfObject(name)):
                pass
        with host_under_test(pair[0]) as host:
            host.set_flood()
            check_golden(host, [row for row in ROWS if row.flood and row.agent_alive])
