# SPDX-License-Identifier: BSD-2-Clause
"""Tests a host that was booted with `ipv6.disable=1`, where rtnetlink has no IPv6 handlers."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from tests.vm import image
from tests.vm.machine import COUNTED_TIME, Machine
from tools import debian_packages
from tools.paths import ROOT

TIMEOUT_S = 900
MODULES = ("veth", "sch_ingress", "cls_bpf", "tcp_diag", "udp_diag", "xsk_diag")

pytestmark = [pytest.mark.core, pytest.mark.timeout(2 * TIMEOUT_S)]


@pytest.fixture(scope="module")
def results() -> dict[str, Any]:
    """Boots the guest, and returns the result of each step of `inside.py`."""
    parts = debian_packages.parts(debian_packages.OLDEST)
    images = image.build_product(parts, MODULES, ["ip"], trees=[Path(__file__).parent])
    arguments = [str(Path(__file__).with_name("inside.py"))]
    job = {"arguments": arguments, "folder": str(ROOT), "environment": {}, "sends_output": True}
    with Machine(
        parts, images, job, name="no-ipv6", hardware=COUNTED_TIME, parameters="ipv6.disable=1"
    ) as guest:
        *messages, ended = guest.messages(TIMEOUT_S)
    lines = [message["line"] for message in messages if message["kind"] == "output"]
    assert ended["code"] == 0, "".join(lines)
    return {step: result for line in lines for step, result in json.loads(line).items()}


def test_ipv6_dumps_have_no_ipv4_rows(results: dict[str, Any]) -> None:
    assert results["addresses"] == ["10.8.0.11"]
    assert "has no global IPv6 address" in results["first_address"]
    assert results["routes"] == ["203.0.113.0"]
    assert results["diverted"] == ["203.0.113.0/24"]


def test_ipv6_lookups_find_no_route(results: dict[str, Any]) -> None:
    assert results["default_interface"] is None
    assert results["local"] == ["198.51.100.1"]


def test_ipv6_group_counts_as_already_left(results: dict[str, Any]) -> None:
    assert results["left_group"] is False


@pytest.mark.parametrize("command", ["init", "doctor", "run", "detach"])
def test_command_succeeds_without_ipv6(results: dict[str, Any], command: str) -> None:
    status, output = results[command]
    assert status == 0, output


def test_agent_is_ready_and_reports_only_that_it_is_alone(results: dict[str, Any]) -> None:
    status = json.loads(results["status"][1])
    assert status["ready"]
    assert [problem["code"] for problem in status["problems"]] == ["alone"]
