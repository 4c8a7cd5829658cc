# SPDX-License-Identifier: BSD-2-Clause
"""Reads the [[quic]] tables, which define how a QUIC connection id encodes its host."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Final

from pyxdp_gossip.config.schema import Setting
from pyxdp_gossip.config.table_reader import TableReader
from pyxdp_gossip.config.text_file import read_secret, secret_path
from pyxdp_gossip.config.value_types import PATH, integer
from pyxdp_gossip.errors import ConfigError
from pyxdp_gossip.forward.quic_lb import (
    CONFIG_ID_MAX,
    KEY_BYTES,
    NONCE_MIN,
    PLAINTEXT_MAX,
    SERVER_ID_MAX,
    SERVER_ID_MIN,
    QuicLb,
)
from pyxdp_gossip.session import Service

LAYOUTS_MAX = CONFIG_ID_MAX + 1
KEYS: Final = {
    "config_id": Setting(
        integer(0, CONFIG_ID_MAX),
        f"Number of this layout, 0 to {CONFIG_ID_MAX}, unique among the `[[quic]]` tables.",
        default=0,
    ),
    "server_id_length": Setting(
        integer(SERVER_ID_MIN, SERVER_ID_MAX),
        f"Length of the host id in a connection id, in bytes: {SERVER_ID_MIN} to {SERVER_ID_MAX}.",
        default=SERVER_ID_MIN,
    ),
    "nonce_length": Setting(
        integer(NONCE_MIN, PLAINTEXT_MAX - SERVER_ID_MIN),
        f"Length of the nonce in bytes, at least {NONCE_MIN}. The two lengths may add up to at "
        f"most {PLAINTEXT_MAX}.",
        example="14",
        default=NONCE_MIN + 2,
    ),
    "key_file": Setting(
        PATH,
        "File with the key that encrypts the connection ids: 32 hexadecimal digits.",
        example='"quic.key"',
        default=None,
        default_is="none: connection ids are not encrypted",
    ),
}


def read_layouts(
    tables: Sequence[TableReader], services: Sequence[Service], folder: Path, label: str
) -> tuple[tuple[QuicLb, ...], tuple[str, ...]]:
    """Reads the connection id layouts, and returns them with any warnings.

    Args:
        tables: the [[quic]] tables, at most LAYOUTS_MAX.
        folder: the base directory of a relative `key_file`.
        label: the name of the source in error messages.

    Raises:
        ConfigError: a value is wrong, or a service has `quic = true` but there is no layout.
    """
    layouts: list[QuicLb] = []
    warnings: tuple[str, ...] = ()
    for table in tables:
        values = table.values(KEYS)
        config_id, server_id = values["config_id"], values["server_id_length"]
        nonce_max = PLAINTEXT_MAX - server_id
        nonce = table.get("nonce_length", integer(NONCE_MIN, nonce_max), values["nonce_length"])
        if nonce > nonce_max:
            what = f"{server_id} leaves no room for the default nonce"
            raise table.reject("server_id_length", f"{what}; set nonce_length = {nonce_max}")
        key, key_warnings = _read_key(table, folder, values["key_file"])
        layout = QuicLb(config_id, server_id, nonce, key)
        if layout in layouts:
            continue
        if any(config_id == other.config_id for other in layouts):
            what = f"{config_id} is used by two different layouts; give each its own id"
            raise table.reject("config_id", what)
        layouts.append(layout)
        warnings += key_warnings
    if any(service.quic for service in services) and not layouts:
        raise ConfigError(
            f"{label}: a [[service]] has `quic = true`, but there is no [[quic]] table; add a "
            "table that describes the connection ids (docs/guide/quic.md)"
        )
    return tuple(layouts), warnings


def _read_key(
    table: TableReader, folder: Path, name: Path | None
) -> tuple[bytes | None, tuple[str, ...]]:
    """Reads a key from a file that holds only hexadecimal digits, and returns it with warnings."""
    if name is None:
        return None, ()
    path = secret_path(folder, name)
    wanted = f"a file with {2 * KEY_BYTES} hexadecimal digits (`openssl rand -hex {KEY_BYTES}`)"
    try:
        text, warnings = read_secret(path)
    except OSError as error:
        what = f"cannot read {path}: {error.strerror}; expected {wanted}"
        raise table.reject("key_file", what) from None
    try:
        key = bytes.fromhex(text)
    except ValueError:
        key = b""
    if len(key) != KEY_BYTES:
        raise table.error("key_file", str(path), wanted)
    return key, warnings
