# SPDX-License-Identifier: BSD-2-Clause
"""Defines gossip keys, and parses and generates the lines of a key file."""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from pyxdp_gossip.errors import ConfigError

# The length of a gossip key. It is the key size of AES-256 and ChaCha20, and HKDF-SHA256 would not
# keep the additional entropy of a longer key.
KEY_BYTES = 32
# The highest key id. The id has 16 bits in the datagram's header, where 0 means unencrypted.
KEY_ID_MAX = 65535
# The maximum number of keys in a key file. A key rotation needs only two, and a long file makes
# mistakes hard to see.
KEYS_MAX = 16
TUNNEL_KEYS = 2
"""The number of keys, from the start of the key file, whose tunnel cookies are accepted.

The XDP program accepts two keys, because a key rotation needs both the old and the new key.
"""
INSECURE_SECRET = hashlib.sha256(b"pyxdp-gossip insecure: known to everybody").digest()
"""The secret of a POP that is configured without keys. The secret is public, so the cookies that
are derived from it catch mistakes, but not attacks."""


@dataclass(frozen=True, slots=True)
class Key:
    """One gossip key: `id` is 1..65535, `secret` is (32,) bytes."""

    id: int
    secret: bytes

    def __repr__(self) -> str:
        return f"Key(id={self.id}, secret=...)"


def secrets_of(keys: Iterable[Key]) -> list[bytes]:
    """Returns the secrets from which the tunnel's cookies derive, with the sending one first."""
    return [key.secret for key in keys] or [INSECURE_SECRET]


def key_list(keys: Iterable[Key] | Key) -> list[Key]:
    """Returns a program's keys as a list. A single key becomes a list of one element.

    Raises:
        TypeError: a value is not a `Key` with a secret of bytes. The message shows no value,
            because that may be a secret.
    """
    found = list(keys) if isinstance(keys, Iterable) else [keys]
    if not all(isinstance(key, Key) and not isinstance(key.secret, str) for key in found):
        raise TypeError(
            f"keys: expected Key(id, secret) or a list of them, with an id in 1..{KEY_ID_MAX} and "
            f"a secret of {KEY_BYTES} bytes"
        )
    return found


def validate_keys(keys: Iterable[Key], label: str) -> tuple[Key, ...]:
    """Validates a program's keys by parsing them as a key file, which may raise ConfigError."""
    lines = (f"{key.id} {base64.b64encode(key.secret).decode('ascii')}" for key in keys)
    return parse_keys("\n".join(lines), label, may_be_empty=True)


def check_rotation(old: Sequence[Key], new: Sequence[Key]) -> None:
    """Raises ConfigError if a host with the `new` keys would lose peers that have the `old`."""
    if old and not set(old) & set(new):
        known = ", ".join(str(key.id) for key in old)
        raise ConfigError(
            f"the key file has none of the keys in use (ids: {known}), so this host would "
            "lose contact with the others; keep an old key until all hosts have the new key, "
            "or restart the agent to force the change"
        )
    check_key_order(old, new)


def check_key_order(old: Sequence[Key], new: Sequence[Key]) -> None:
    """Raises ConfigError if hosts with these two key files would share gossip, but no tunnel."""
    for sender, receiver, remedy in (
        (new, old, "move it to the second line, and reload all hosts, before you make it first"),
        (old, new, "keep it on the second line until all hosts have the new first key"),
    ):
        if sender and sender[0] in receiver[TUNNEL_KEYS:]:
            raise ConfigError(
                f"packets that are forwarded with key {sender[0].id} would be dropped, because a "
                f"host accepts only its first two keys; {remedy}"
            )


def generate_key_line(random: Callable[[int], bytes], key_id: int = 1) -> str:
    """Returns a key file line with a new key, without a trailing newline.

    Args:
        random: returns the given number of cryptographically random bytes, like `os.urandom`.
        key_id: the key's id, 1..65535, which must be unique in the file.
    """
    return f"{key_id} {base64.b64encode(random(KEY_BYTES)).decode('ascii')}"


def parse_keys(text: str, label: str, *, may_be_empty: bool = False) -> tuple[Key, ...]:
    """Parses a key file, which has one `id base64(32 bytes)` per line.

    `#` starts a comment. Blank lines and exact repetitions of a key are ignored.

    Raises:
        ConfigError: the file is invalid. The message names the file, the line and the expected
            format, and never shows a secret.
    """
    keys: list[Key] = []
    for number, line in enumerate(text.splitlines(), 1):
        words = line.partition("#")[0].split()
        if not words:
            continue
        key = _parse_key(words)
        if key is None:
            raise ConfigError(
                f"{label}:{number}: expected `id base64(32 bytes)` with an id in 1..{KEY_ID_MAX}; "
                "generate a key with `pyxdp-gossip keygen`"
            )
        if key in keys:
            continue
        if any(key.id == other.id for other in keys):
            raise ConfigError(
                f"{label}:{number}: key id {key.id} is used twice; give each key its own id"
            )
        keys.append(key)
    if not keys and not may_be_empty:
        raise ConfigError(f"{label}: has no key; generate a key with `pyxdp-gossip keygen`")
    if len(keys) > KEYS_MAX:
        raise ConfigError(
            f"{label}: has {len(keys)} keys, but the limit is {KEYS_MAX}; remove the old keys"
        )
    return tuple(keys)


def _parse_key(words: list[str]) -> Key | None:
    if len(words) != 2 or not (words[0].isascii() and words[0].isdigit() and len(words[0]) <= 5):
        return None
    try:
        secret = base64.b64decode(words[1], validate=True)
    except ValueError:
        return None
    key_id = int(words[0])
    return Key(key_id, secret) if len(secret) == KEY_BYTES and 1 <= key_id <= KEY_ID_MAX else None
