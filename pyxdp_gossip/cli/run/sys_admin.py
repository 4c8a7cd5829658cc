# SPDX-License-Identifier: BSD-2-Clause
"""Uses CAP_SYS_ADMIN once, to open the BTF of nf_conntrack, and then drops it."""

from __future__ import annotations

from pathlib import Path

from pyxdp_gossip.cli.hardening import CAP_SYS_ADMIN, drop_capabilities
from pyxdp_gossip.config.text_file import read_toml
from pyxdp_gossip.errors import ConfigError, HostError
from pyxdp_gossip.linux.bpf import dispatcher, kfuncs


def drop_sys_admin(config: Path | None) -> bool:
    """Drops CAP_SYS_ADMIN, unless libxdp's dispatcher needs it. Call it before any thread starts.

    Returns:
        Whether the daemon must call `exit_if_conntrack_loaded` from now on.
    """
    conntrack_is_missing = kfuncs.link() is kfuncs.Obstacle.NOT_LOADED
    restart_would_help = _may_use_dispatcher(config) or drop_capabilities([CAP_SYS_ADMIN])
    return conntrack_is_missing and restart_would_help


def exit_if_conntrack_loaded() -> None:
    """Raises HostError once nf_conntrack is loaded, as by a firewall or a container runtime.

    The service manager restarts the agent with the capability, and the programs keep forwarding
    meanwhile. The restart must not wait for a service that needs the module: that service is only
    observed until then, which breaks the connections that this host forwards or has handed off.
    """
    if kfuncs.CONNTRACK_LOADED.exists():
        raise HostError("exiting to be restarted: nf_conntrack was loaded after the agent started")


def _may_use_dispatcher(config: Path | None) -> bool:
    if any(dispatcher.PINS.glob("dispatch-*")):
        return True
    try:
        return config is not None and "run_priority" in read_toml(config).get("dataplane", {})
    except (ConfigError, TypeError):  # The error is reported when the configuration is loaded.
        return False
