# SPDX-License-Identifier: BSD-2-Clause
"""Removes the password and the query from a URL that an error message quotes."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any


def redacted(key: str, value: Any) -> Any:
    """Returns a key's value without the secrets of any check or URL in it."""
    if isinstance(value, Mapping):
        if key == "check":  # The table may have the parts of a URL, under any names.
            return dict.fromkeys(value, "...")
        return {name: redacted(name, entry) for name, entry in value.items()}
    if isinstance(value, list | tuple):
        entries = [redacted(key, entry) for entry in value]
        return entries if isinstance(value, list) else tuple(entries)
    if isinstance(value, str) and (key == "check" or "://" in value):
        return _without_secrets(value)
    return value


def _without_secrets(url: str) -> str:
    """The URL may be invalid, so a password may contain any delimiter, and so may a query."""
    scheme = found[0] if (found := re.match(r"\s*\w+://", url)) else ""
    userinfo, at, rest = url.removeprefix(scheme).rpartition("@")
    if re.search("[?#]", userinfo):
        return f"{scheme}..."
    return scheme + (at and "...@") + re.sub(r"(?s)([?#]).+", r"\1...", rest)
