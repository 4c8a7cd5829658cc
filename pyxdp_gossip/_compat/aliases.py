# SPDX-License-Identifier: BSD-2-Clause
"""Keeps the module paths of earlier releases importable, because old code and pickles use them.

Type checkers do not know the old paths. New code imports the public names from `pyxdp_gossip`.
"""

from __future__ import annotations

import importlib
import sys
from types import ModuleType
from typing import Any, Final

MOVED: Final = {
    "agent.interface_watch": "agent.network.interfaces",
    "agent.node_events": "api.events",
    "agent.queue_watch": "agent.network.rx_queues",
    "bpf_object": "bpf.libbpf",
    "config_dataplane": "config.dataplane",
    "dataplane_settings": "forward.tunnel_receiver",
    "explanation": "forward.explanation",
    "features": "capabilities.report",
    "forwarder": "forward.forwarder",
    "gossip.context": "gossip.state.context",
    "gossip.messages": "gossip.wire.messages",
    "interface_watch": "agent.network.interfaces",
    "key_file": "config.key_file",
    "node_events": "api.events",
    "popbox.demo": "cli.demo",
    "queue_watch": "agent.network.rx_queues",
    "quic_lb": "forward.quic_lb",
    "stats": "forward.stats",
    "templates": "forward.templates",
    "timing": "config.timing",
    "tunnel_receiver": "forward.tunnel_receiver",
    "umem": "afxdp.umem",
    "xsk": "afxdp.xsk",
    "xsk_types": "afxdp.xsk_types",
}


class MovedModule(ModuleType):
    """Deprecated: an old module path. It imports the new one on first use, and forwards to it."""

    def __getattr__(self, name: str) -> Any:
        # Tools that inspect every entry of sys.modules must not trigger the import.
        if name.startswith("__") and name != "__all__":
            raise AttributeError(name)
        module = importlib.import_module(f"pyxdp_gossip.{MOVED[self.__name__.partition('.')[2]]}")
        if name == "__all__":
            return [name for name in vars(module) if not name.startswith("_")]
        return getattr(module, name)


def register() -> None:
    """Adds the old paths to sys.modules.

    No attribute is added to the package, so the old module `features` does not hide the function
    `pyxdp_gossip.features`.
    """
    for name in MOVED:
        path = f"pyxdp_gossip.{name}"
        docstring = f"Deprecated: this module is now pyxdp_gossip.{MOVED[name]}."
        sys.modules.setdefault(path, MovedModule(path, docstring))
