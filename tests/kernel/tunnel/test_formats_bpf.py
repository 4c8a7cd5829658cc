# SPDX-License-Identifier: BSD-2-Clause
"""Tests each tunnel format in the XDP program, and over a link with the AF_XDP loop.

The inputs are the golden packets, and random or mutated packets that are compared with the model.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import replace

import pytest

from tests.golden.formats import Flavour, flavoured_world, format_rows
from tests.golden.packets import Golden
from tests.kernel.cases import FLAVOURS, FORMATS, GENEVE_IPV4, GUE_IPV6, only
from tests.kernel.dataplane_fixture import HostUnderTest, host_under_test, make_pair, own_namespaces
from tests.kernel.golden_link import HANDED_OVER, linked
from tests.kernel.namespaces import connect
from tests.kernel.xdp.golden_check import check_golden
from tests.model.data_path import run
from tests.mutations import fuzzed_frames
from tests.unit.forward.tunnel_formats import name_of

MUTATIONS = 1500


@pytest.fixture(scope="module", params=FORMATS, ids=name_of)
def flavour(request: pytest.FixtureRequest) -> Flavour:
    """Returns a tunnel format over IPv4 or IPv6."""
    chosen: Flavour = request.param
    return chosen


@pytest.fixture(scope="module")
def host(flavour: Flavour) -> Iterator[HostUnderTest]:
    """Yields a data path with this tunnel format, loaded but not attached."""
    with own_namespaces() as make:
        inside, _ = make_pair(make, connect)
        with host_under_test(inside, flavoured_world(flavour)) as made:
            made.set_flood()
            yield made


@pytest.mark.slow
@pytest.mark.linux61
def test_bpf_program_matches_the_golden_packets_of_each_format(
    host: HostUnderTest, flavour: Flavour
) -> None:
    check_golden(host, format_rows(flavour))


@pytest.mark.slow
def test_mutated_packets_of_each_format_get_the_models_verdict(
    host: HostUnderTest, flavour: Flavour
) -> None:
    originals = [row.frame for row in format_rows(flavour) if len(row.frame) < 400]
    frames = fuzzed_frames(originals, MUTATIONS, random.Random(name_of(flavour)))
    world = replace(flavoured_world(flavour), has_earlier_connections=False)
    for frame, verdict in zip(frames, host.run_all(frames), strict=True):
        ending, output = run(world, frame)
        assert verdict.ending == ending, frame.hex()
        assert verdict.action == "drop" or verdict.frame == output, frame.hex()


@pytest.mark.parametrize("flavour", only((GUE_IPV6, GENEVE_IPV4), FLAVOURS), ids=name_of)
def test_xdp_and_loop_match_the_golden_packets_of_each_format(
    flavour: Flavour,
) -> None:
    with linked(world=flavoured_world(flavour)) as link:
        link.host.set_flood()
        for row in format_rows(flavour):
            risen = link.check(row)
            is_looped = row.ending in HANDED_OVER or fails_at_encapsulation(row)
            # The XDP program sends all fragments itself.
            is_looped = is_looped and "fragment" not in row.description
            assert risen.get("handed_over", 0) == is_looped


def fails_at_encapsulation(row: Golden) -> bool:
    """Returns whether the row is a stray whose fault is found only when it is encapsulated."""
    return row.ending in ("too_big", "too_big_answered") and "ABSENT" not in row.description
