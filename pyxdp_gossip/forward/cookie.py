# SPDX-License-Identifier: BSD-2-Clause
"""Derives the cookie that authenticates the sender of a tunnel packet (tunnel-format.md)."""

from __future__ import annotations

import hmac
from functools import lru_cache
from typing import Final

from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

COOKIE_BYTES: Final = 8
_INFO: Final = b"pyxdp-gossip tunnel cookie v1"


# The result is cached because each socket query needs cookies. The cache has room for two or three
# cookies per host, under each of two keys.
@lru_cache(maxsize=4096)
def tunnel_cookie(secret: bytes, source: bytes, destination: bytes) -> bytes:
    """Returns the cookie that a tunnelled packet carries from `source` to `destination`.

    Args:
        secret: (32,) bytes, the sending key, or the secret of a POP without keys.
        source: (16,) bytes, the outer source address. An IPv4 address is IPv4-mapped.
        destination: (16,) bytes, the outer destination address, in the same form.

    Returns:
        (8,) bytes.

    Raises:
        ValueError: an address is not 16 bytes.
    """
    if len(source) != 16 or len(destination) != 16:
        raise ValueError(f"addresses are {len(source)} and {len(destination)} bytes, expected 16")
    key = HKDF(SHA256(), length=32, salt=None, info=_INFO).derive(secret)
    return hmac.digest(key, source + destination, "sha256")[:COOKIE_BYTES]
