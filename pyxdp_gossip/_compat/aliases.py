# SPDX-License-Identifier: BSD-2-Clause
"""Resolves the module paths in stored pickles whose classes have moved since."""

from __future__ import annotations

import importlib
import sys
from types import ModuleType
from typing import Any, Final

MOVED: Final = {
    "agent.interface_watch": "agent.network.interfaces",
    "agent.node_events": "api.events",
    "agent.queue_watch": "agent.network.rx_queues",
    "config_dataplane": "config.dataplane",
    "control": "api",  # A fresh process imports this parent before the three modules below.
    "control.async_remote_node": "api.async_remote_node",
    "control.claims": "api.claims",
    "control.remote_node": "api.remote_node",
    "dataplane_settings": "forward.tunnel_receiver",
    "explanation": "forward.explanation",
    "features": "capabilities.report",
    "gossip.context": "gossip.state.context",
    "gossip.messages": "api.members",
    "interface_watch": "agent.network.interfaces",
    "key_file": "config.key_file",
    "node_events": "api.events",
    "queue_watch": "agent.network.rx_queues",
    "quic_lb": "forward.quic_lb",
    "stats": "forward.stats",
    "templates": "forward.templates",
    "timing": "config.timing",
    "tunnel_receiver": "forward.tunnel_receiver",
    "xsk": "afxdp.xsk_types",
    "xsk_types": "afxdp.xsk_types",
}


class MovedModule(ModuleType):
    """A former module path. It imports the current one on first use, and forwards to it."""

    def __getattr__(self, name: str) -> Any:
        # Tools that inspect every entry of sys.modules must not trigger the import.
        if name.startswith("__"):
            raise AttributeError(name)
        module = importlib.import_module(f"pyxdp_gossip.{MOVED[self.__name__.partition('.')[2]]}")
        return getattr(module, name)


def register() -> None:
    """Adds the old paths to sys.modules.

    No attribute is added to the package, so the old module `features` does not hide the function
    `pyxdp_gossip.features`.
    """
    for name in MOVED:
        path = f"pyxdp_gossip.{name}"
        sys.modules.setdefault(path, MovedModule(path))
