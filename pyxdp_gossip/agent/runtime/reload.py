# SPDX-License-Identifier: BSD-2-Clause
"""Changes the live settings of a running agent, either all of them or none.

`AgentContext.config` is the configuration in effect, and only `apply` replaces it. The `reload`
command and each `change_*` method of a `Node` build the configuration that they want, and call it.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

from pyxdp_gossip.agent.runtime.parts import AgentParts
from pyxdp_gossip.config.config import Config
from pyxdp_gossip.config.dataplane import check_hand_off
from pyxdp_gossip.config.host import HostConfig
from pyxdp_gossip.config.key_file import Key
from pyxdp_gossip.errors import HostError
from pyxdp_gossip.gossip.events import KeysChanged
from pyxdp_gossip.session import Service


def apply(
    parts: AgentParts,
    config: Config,
    announced: Sequence[Service] | None,
    pause: Callable[[], None],
) -> None:
    """Puts a configuration into effect, which differs from the present one only in live settings.

    Args:
        announced: the services whose VIPs [announce] applies to. None means that neither the
            services nor [announce] change.
        pause: is called between the steps, which together outlast a heartbeat with many services.

    Raises:
        ConfigError, HostError: a setting was refused, and nothing was changed. The exception is a
            failure of `Announcing.withdraw_old_tables`, whose message says so.
    """
    before, announcing = parts.context.config, parts.serving.announcing
    dataplane_config = config.dataplane
    check_hand_off(
        dataplane_config.encapsulation, dataplane_config.hand_off, dataplane_config.hand_off_exempt
    )
    if announced is not None:
        parts.service_changes.prepare(config.services)
        pause()
        # This is the last step that may refuse, and the first one that changes a setting.
        announcing.change(config.announce, announced if config.announce else config.services, pause)
    # From here on, a query that fails is logged, and the housekeeping repeats it.
    parts.context.config = config
    if config.gossip.keys != before.gossip.keys:
        _change_keys(parts, config.gossip.keys)
    if announced is not None:
        _change_services(parts, pause)
    if dataplane_config != before.dataplane:
        parts.hand_off.on_config_changed()
    parts.hand_off.housekeeping(time.monotonic_ns())
    parts.health.report_soon()
    pause()
    if announced is not None:
        announcing.withdraw_old_tables()


def reload_reply(before: Config, after: Config, new: Config, host: HostConfig) -> dict[str, Any]:
    """Builds the reply of the `reload` command.

    Args:
        before, after: the configurations in effect before and after the reload.
        new: the configuration that was requested.
        host: [host] as the file had it at the start, without the id and the interface that the
            agent chose.
    """
    kept = set(before.services).intersection(after.services)
    return {
        "added": [str(service) for service in after.services if service not in kept],
        "removed": [str(service) for service in before.services if service not in kept],
        "waits": replace(after, host=host).waits_for_restart(new),
        "keys": [key.id for key in after.gossip.keys],
    }


def _change_services(parts: AgentParts, pause: Callable[[], None]) -> None:
    pause()
    parts.service_changes.apply(pause)
    parts.lookups.check()
    pause()
    vips = (service.vip for service in parts.context.slots)
    parts.serving.addresses.check(vips, time.monotonic_ns())
    pause()
    parts.serving.update(time.monotonic_ns())
    pause()


def _change_keys(parts: AgentParts, keys: Sequence[Key]) -> None:
    parts.core.handle_event(KeysChanged(tuple(keys)), time.monotonic_ns())
    try:
        parts.network.change_keys(keys)
    except (HostError, OSError) as error:
        parts.context.errors.log_once(error)
    ids = [key.id for key in keys]
    parts.context.log.info("keys changed", first=ids[0], keys=len(ids), ids=ids)
