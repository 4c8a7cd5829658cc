# SPDX-License-Identifier: BSD-2-Clause
"""Validates the arguments that a program passes to a running node.

The agent stores these values and uses them later, where an exception would end it. They are
therefore checked first, in the caller's thread.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import replace
from ipaddress import ip_network
from typing import Final, get_args

from pyxdp_gossip.addresses import Prefix
from pyxdp_gossip.config import announce, gossip
from pyxdp_gossip.config.key_file import Key, key_list, validate_keys
from pyxdp_gossip.config.redaction import redacted
from pyxdp_gossip.config.schema import Setting
from pyxdp_gossip.errors import ConfigError
from pyxdp_gossip.session import Forward, Service, ServiceLike, Sessions, service_list, service_of

SINCE_MAX_S: Final = 2**63 // 1000  # A history query has 64 bits for its time in ms.


def check_flag(name: str, value: object) -> None:
    """Raises TypeError for a text, because "false" would count as true."""
    if isinstance(value, str | bytes):
        raise TypeError(f"{name} is {value!r}, expected True or False")


def whole_number(name: str, value: float) -> int:
    """Returns the value as an int, or raises TypeError."""
    if not hasattr(value, "__index__") and not (isinstance(value, float) and value.is_integer()):
        raise TypeError(f"{name} is {value!r}, expected an integer")
    return int(value)


def expected_hosts(expect: int | None) -> int | None:
    """Returns a valid `[gossip] expect`, or raises TypeError or ConfigError."""
    if expect is not None:
        expect = whole_number("expect", expect)
        _check_setting("expect", expect, gossip.KEYS["expect"])
    return expect


def since_ms(since: float) -> int:
    """Converts seconds since 1970 to ms, or raises TypeError or ValueError."""
    if not since < SINCE_MAX_S:  # This also rejects NaN.
        raise ValueError(f"since is {since!r}, expected seconds since 1970")
    return int(max(0, since) * 1000)


def keys(given: Iterable[Key] | Key) -> tuple[Key, ...]:
    """Returns valid gossip keys, or raises TypeError or ConfigError."""
    return validate_keys(key_list(given), "keys")


def prefixes(given: Iterable[Prefix | str] | Prefix) -> list[Prefix]:
    """Returns a list of prefixes. A single prefix is not expanded into its addresses."""
    return [
        ip_network(prefix) for prefix in ([given] if isinstance(given, Prefix | str) else given)
    ]


def services(given: Iterable[ServiceLike] | ServiceLike) -> list[Service]:
    """Returns a list of services with valid settings, or raises ValueError or ConfigError."""
    found = [service_of(entry) for entry in service_list(given)]
    for service in found:
        for name, words in (("forward", get_args(Forward)), ("sessions", get_args(Sessions))):
            if (value := getattr(service, name)) not in (None, *words):
                raise ConfigError(f"{service}: {name} is {value!r}, expected one of {words}")
    announce.validate_checks(found)
    return found


def check_announce(config: announce.AnnounceConfig | None) -> None:
    """Raises TypeError or ConfigError unless the value is None or a valid [announce] table."""
    if config is None:
        return
    if not isinstance(config, announce.AnnounceConfig):
        kind = type(config).__name__
        raise TypeError(f"config is of type {kind}, expected `Config.announce` or None")
    for name, setting in announce.KEYS.items():
        value = getattr(config, name)
        if name.endswith("_s") and isinstance(value, float) and math.isfinite(value):
            value = math.ceil(value)  # Unlike a file, a program may give fractions of a second.
        _check_setting(name, value, setting)
    if config.table in announce.RESERVED_TABLES:
        raise ConfigError(f"table {config.table} is reserved by the kernel; use an unused table")
    announce.validate_checks(
        replace(service, check=check) for service, check in config.checks.items()
    )


def _check_setting(name: str, value: object, setting: Setting) -> None:
    """Raises ConfigError unless reading a file could have produced this value."""
    try:
        is_valid = setting.kind.read(value) == value
    except ValueError:
        is_valid = False
    if not is_valid:
        raise ConfigError(f"{name} is {redacted(name, value)!r}, expected {setting.kind.allowed}")
