# SPDX-License-Identifier: BSD-2-Clause
"""Finds all errors of a configuration in one run.

The reader stops at the first error. To reveal the next error, the wrong key is repaired in a copy
of the configuration, and the copy is read again.
"""

from __future__ import annotations

import time
import tomllib
from collections import Counter
from collections.abc import Mapping
from copy import deepcopy
from pathlib import Path
from typing import Any, Final

from pyxdp_gossip.config.config import TABLES, Config
from pyxdp_gossip.errors import ConfigError, Place

ERRORS_MAX: Final = 50
# The search for further errors ends after this CPU time, which only a file with thousands of
# services needs.
SEARCH_S: Final = 1.0
# The number of attempts to repair one wrong key: it is first removed, and then set to its example
# value.
REPAIR_ATTEMPTS: Final = 2


def find_errors(data: Mapping[str, Any], label: str, folder: Path) -> list[str]:
    """Returns one line for each error that can be isolated, or an empty list if there is no error.

    Args:
        data: the configuration as `tomllib` returned it.
        label: the name of the file in error messages.
        folder: the base directory of relative paths.
    """
    found: list[str] = []
    seen: Counter[Place] = Counter()
    repaired = deepcopy(dict(data))
    deadline = time.thread_time() + SEARCH_S
    while not found or (len(found) < ERRORS_MAX and time.thread_time() < deadline):
        try:
            Config.from_dict(repaired, label=label, folder=folder)
        except ConfigError as error:
            # An error that names no key (`place` is None) may be caused by an earlier repair, so it
            # is reported only if it is the first error.
            if error.place is None:
                return found or [str(error)]
            if not seen[error.place]:
                found.append(str(error))
            seen[error.place] += 1
            if seen[error.place] > REPAIR_ATTEMPTS:
                return found
            _repair(repaired, error.place)
        else:
            return found
    return found


def _repair(data: dict[str, Any], place: Place) -> None:
    name, number, key = place
    table = data.setdefault(name, {}) if name else data
    if isinstance(table, list):
        table = table[max(number, 1) - 1]
    if table.pop(key, None) is not None:
        return
    if (name, key) == ("gossip", "key_file"):
        table["insecure"] = True
    else:
        setting = TABLES[name].keys[key] if name else None
        table[key] = tomllib.loads(f"value = {setting.example}")["value"] if setting else {}
