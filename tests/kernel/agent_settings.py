# SPDX-License-Identifier: BSD-2-Clause
"""Configures an agent's services and capabilities, and reads its status."""

from __future__ import annotations

from typing import Any

from pyxdp_gossip.api.client import send_request
from tests.kernel.agent_host import AgentHost

NEW = {"vip": "198.51.100.1", "port": 443, "protocol": "tcp"}


def configure(host: AgentHost, *services: dict[str, Any], **changes: Any) -> None:
    host.tables["service"] = list(services)
    host.tables["table"] |= changes
    host.configure({})


def status(host: AgentHost) -> dict[str, Any]:
    found: dict[str, Any] = send_request(host.folder / "control.sock", "status")
    return found


UNIT_CAPABILITIES = "+bpf,+perfmon,+net_admin,+net_raw,+ipc_lock,+dac_read_search,+chown"
