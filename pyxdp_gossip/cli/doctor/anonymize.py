# SPDX-License-Identifier: BSD-2-Clause
"""Removes tokens from a text, and replaces each address with a consistent pseudonym."""

from __future__ import annotations

import hmac
import re
from collections.abc import Container
from contextlib import suppress
from functools import lru_cache
from ipaddress import IPv6Address, ip_address
from typing import Final

# Matches a MAC address. A byte may have a single digit, because `ip -d link` prints a bridge id as
# 8000.2:0:0:0:0:1. The pattern allows up to 20 bytes, the length of an InfiniBand address.
MAC: Final = r"(?:[0-9a-f]{1,2}:){5,19}[0-9a-f]{1,2}|(?:[0-9a-f]{2}-){5}[0-9a-f]{2}"
OCTET: Final = r"(?:25[0-5]|2[0-4][0-9]|[01]?[0-9]?[0-9])"
IPV4: Final = rf"{OCTET}(?:\.{OCTET}){{3}}(?![0-9])"
GROUP: Final = r"[0-9a-f]{1,4}(?![0-9a-f])"
IPV6: Final = (
    rf"(?:{GROUP}(?::{GROUP}){{0,6}})?::(?:(?:{GROUP}:){{0,6}}(?:{IPV4}|{GROUP}))?"
    rf"|(?:{GROUP}:){{6}}(?:{IPV4}|{GROUP}:{GROUP})"
)
WORD_START: Final = r"(?<![0-9a-z])"
# The first group of a routable IPv6 address is recognized even inside a word, as after JSON's \n.
IPV6_START: Final = rf"(?:{WORD_START}|(?=(?:[23][0-9a-f]|f[c-e])[0-9a-f]{{2}}:))"
# Matches an address whatever punctuation or port surrounds it. MAC addresses are tried before IPv6
# addresses, which they resemble.
ADDRESS: Final = re.compile(
    rf"{WORD_START}(?:{MAC})(?!:?[0-9a-f]|::)|{IPV6_START}(?:{IPV6})|(?<![0-9]){IPV4}",
    re.IGNORECASE | re.ASCII,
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


def addresses_in(text: str) -> set[str]:
    """Returns the IP and MAC addresses in a text, each in its canonical notation."""
    return {_canonical(found)[1] for found in ADDRESS.findall(text)}


@lru_cache(maxsize=4096)  # Each route of a full BGP table repeats its gateway and its source.
def _canonical(text: str) -> tuple[str, str]:
    """Returns the kind of a match of ADDRESS, and the one notation for all its forms."""
    with suppress(ValueError):
        # ip_address() rejects leading zeros in the dotted part.
        address = ip_address(re.sub(IPV4, _without_leading_zeros, text))
        if isinstance(address, IPv6Address):
            address = address.ipv4_mapped or address
        return f"ip{address.version}", str(address)
    if re.fullmatch(MAC, text.lower()):
        return "mac", ":".join(byte.zfill(2) for byte in re.split("[:-]", text.lower()))
    return "ip6", text.lower()  # It has too many groups, so the last one may be a port.


def _without_leading_zeros(dotted: re.Match[str]) -> str:
    return ".".join(str(int(octet)) for octet in dotted[0].split("."))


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
        return self.hide_addresses(text)

    def hide_addresses(self, text: str, kept: Container[str] = ()) -> str:
        """Replaces all addresses but those in `kept`, which has the notation of `addresses_in`."""
        return ADDRESS.sub(lambda found: self._replace_address(found[0], kept), text)

    def _replace_address(self, text: str, kept: Container[str]) -> str:
        kind, address = _canonical(text)
        is_kept = address in kept or text.lower() in WELL_KNOWN_ADDRESSES
        return text if is_kept else self._pseudonym(kind, address)

    def _pseudonym(self, kind: str, text: str) -> str:
        return f"{kind}-{hmac.digest(self._key, text.encode(), 'sha256').hex()[:8]}"
