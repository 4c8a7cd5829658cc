# SPDX-License-Identifier: BSD-2-Clause
"""Keeps the gossip key in the Secret: fills it at first, and restores it if it is lost."""

from __future__ import annotations

import base64
import os
from typing import Any, Final

from lightkube import AsyncClient
from lightkube.models.meta_v1 import ObjectMeta, OwnerReference
from lightkube.resources import core_v1
from lightkube.types import PatchType

from pyxdp_gossip.agent.kubernetes.mirror import NAME
from pyxdp_gossip.agent.kubernetes.models import DaemonSet, Secret
from pyxdp_gossip.config.key_file import generate_key_line, parse_keys
from pyxdp_gossip.config.text_file import decode
from pyxdp_gossip.errors import ConfigError

KEY_FIELD: Final = "gossip.key"
LABEL: Final = f"the Secret {NAME}"


def key_of(secret: Secret | None, in_use: str) -> str:
    """Returns the text of the key file in the Secret, or "" if there is none.

    Args:
        in_use: the key file of the running agent, or "".

    Raises:
        ConfigError: the text is invalid, or has none of the keys in use.
    """
    encoded = ((secret and secret.data) or {}).get(KEY_FIELD)
    if not encoded:
        return ""
    text = decode(base64.b64decode(encoded), LABEL)
    keys = parse_keys(text, LABEL)
    if in_use and set(keys).isdisjoint(parse_keys(in_use, LABEL)):
        raise ConfigError(
            f"{LABEL} is ignored, because it has none of the keys in use; delete the Secret, and "
            "the agents will recreate it with their keys"
        )
    return text


async def fill(client: AsyncClient, secret: Secret | None, key: str) -> None:
    """Puts a key, or a new one if `key` is "", into a Secret that is empty or missing.

    Several agents may do so at once. The API server accepts the first, and tells the others of a
    conflict.
    """
    data = {KEY_FIELD: key or generate_key_line(os.urandom, 1) + "\n"}
    if secret:
        patch = {
            "metadata": {"resourceVersion": secret.metadata.resourceVersion},
            "stringData": data,
        }
        await client.patch(Secret, NAME, patch, patch_type=PatchType.MERGE)
        return
    daemon_set: Any = await client.get(DaemonSet, NAME)
    model = daemon_set.metadata
    if model.deletionTimestamp:
        return
    # With the DaemonSet's labels and annotations, Helm accepts the Secret as its own. The owner
    # makes sure that a Secret which is restored during an uninstallation does not stay behind.
    metadata = ObjectMeta(
        name=NAME,
        labels=model.labels,
        annotations={k: v for k, v in (model.annotations or {}).items() if "meta.helm.sh/" in k},
        ownerReferences=[
            OwnerReference(apiVersion="apps/v1", kind="DaemonSet", name=NAME, uid=model.uid)
        ],
    )
    await client.create(core_v1.Secret(metadata=metadata, stringData=data))
