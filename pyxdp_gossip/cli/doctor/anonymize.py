# SPDX-License-Identifier: BSD-2-Clause
"""Removes tokens from a text, and replaces each address with a consistent pseudonym."""

from __future__ import annotations

import hmac
import re
from ipaddress import ip_address
from typing import Final

# Matches a MAC address. A byte may have a single digit, because `ip -d link` prints a bridge id as
# 8000.2:0:0:0:0:1. The pattern allows up to 20 bytes, the length of an InfiniBand address.
MAC: Final = re.compile(
    r"(?:[0-9A-Fa-f]{1,2}:){5,19}[0-9A-Fa-f]{1,2}|(?:[0-9A-Fa-f]{2}-){5}[0-9A-Fa-f]{2}"
)
# This matches anything that may be an address, and ip_address() then validates the match.
# MAC addresses are tried before IPv6 addresses, which they resemble.
ADDRESS: Final = re.compile(
    r"(?:(?<![0-9A-Fa-f:.])|(?<=\b[0-9A-Fa-f]{4}\.))("
    rf"(?:{MAC.pattern})(?![0-9A-Fa-f:])"
    r"|\d{1,3}(?:\.\d{1,3}){3}(?!\d|\.\d)"
    r"|[0-9A-Fa-f]{0,4}(?::[0-9A-Fa-f]{0,4}){2,7}(?:\d{1,3}(?:\.\d{1,3}){3})?(?![0-9A-Fa-f:])"
    r")"
)
# Matches a URL. URLs are hidden because the URL of a health check may contain a secret token.
URL: Final = re.compile(r"(?i)https?://[^\s\"'<>]*[^\s\"'<>:;,.]")
WELL_KNOWN_ADDRESSES: Final = (
    "127.0.0.1",
    "0.0.0.0",
    "::",
    "::1",
    "00:00:00:00:00:00",
    "ff:ff:ff:ff:ff:ff",
)


# Matches a URL's scheme, user and password, location, and query. Only the scheme is required, so
# that no text is scanned twice.
URL_PARTS: Final = re.compile(r"(?i)(https?://)([^\s\"?]*@)?([^\s\"?]*)(\?[^\s\"]*[^\s\"'])?")


def without_tokens(text: str) -> str:
    """Returns the text with the user, the password and the query of each URL elided."""
    return URL_PARTS.sub(
        lambda url: url[1] + "...@" * bool(url[2]) + url[3] + "?..." * bool(url[4]), text
    )


class Anonymizer:
    """Replaces identifiers with keyed hashes, which cannot be brute-forced without the key.

    Args:
        key: Random bytes that are not stored anywhere.
        names: Additional words to hide, such as this host's name.
    """

    def __init__(self, key: bytes, names: tuple[str, ...] = ()) -> None:
        self._key = key
        # A short name may be the first label of a longer one, whose domain must not remain.
        self._names = sorted((name for name in names if len(name) > 2), key=len, reverse=True)

    def hide(self, text: str) -> str:
        """Returns the text with all names, URLs and addresses replaced by pseudonyms."""
        for name in self._names:
            pseudonym = self._pseudonym("name", name.lower())
            text = re.sub(rf"(?i)(?<!\w){re.escape(name)}(?!\w)", pseudonym, text)
        text = URL.sub(lambda found: self._pseudonym("url", found[0]), text)
        return ADDRESS.sub(lambda found: self._replace_address(found[0]), text)

    def _replace_address(self, text: str) -> str:
        try:
            address = str(ip_address(text))
            kind = f"ip{ip_address(text).version}"
        except ValueError:
            if not MAC.fullmatch(text):  # The match is a time or a version number.
                return text
            address = ":".join(byte.zfill(2) for byte in re.split("[:-]", text.lower()))
            kind = "mac"
        return text if address in WELL_KNOWN_ADDRESSES else self._pseudonym(kind, address)

    def _pseudonym(self, kind: str, text: str) -> str:
        return f"{kind}-{hmac.digest(self._key, text.encode(), 'sha256').hex()[:8]}"
