# SPDX-License-Identifier: BSD-2-Clause
"""Decrypts each datagram once for all its receivers, and checks that no replay is accepted."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from pyxdp_gossip.addresses import Address
from pyxdp_gossip.config.key_file import Key
from pyxdp_gossip.errors import PeerError
from pyxdp_gossip.gossip.sealing import Aead, Envelope, Opener
from pyxdp_gossip.gossip.wire.codec import decode_payload
from pyxdp_gossip.gossip.wire.header import VERSION, DatagramType, Header, decode_header
from pyxdp_gossip.gossip.wire.messages import Message

DatagramId = tuple[int, int, int]  # A datagram is identified by its sender, salt and counter.
# The number of decrypted datagrams that are cached, which is enough for all datagrams in flight. If
# an older datagram is replayed, it is decrypted again.
CACHED_DATAGRAMS_MAX = 4096


class DatagramCache:
    """Caches the sub-keys and the decoded datagrams for all receivers of one POP."""

    def __init__(self) -> None:
        self._decrypted: dict[bytes, tuple[Header, list[Message], DatagramId]] = {}
        # Maps (key id, salt) to the cipher of one incarnation.
        self.aeads: dict[tuple[int, int], Aead] = {}

    def get(self, data: bytes) -> tuple[Header, list[Message], DatagramId] | None:
        """Returns the cached contents of an authentic datagram, or None if it is not cached."""
        return self._decrypted.get(data)

    def add(self, data: bytes, header: Header, messages: list[Message]) -> DatagramId:
        """Caches a decrypted datagram. Returns its id, as one object that all receivers share."""
        if len(self._decrypted) >= CACHED_DATAGRAMS_MAX:
            del self._decrypted[next(iter(self._decrypted))]
        name = (header.sender, header.salt, header.counter)
        self._decrypted[data] = (header, messages, name)
        return name


class SharedEnvelope(Envelope):
    """An `Envelope` that shares decrypted datagrams with the other hosts' envelopes.

    Each host still has its own key ring and replay windows.

    Args:
        cache: the cache that all hosts of the POP share.
        accepted_twice: called if this incarnation accepts a datagram for the second time.
    """

    def __init__(
        self,
        host: int,
        incarnation: int,
        salt: int,
        keys: Sequence[Key],
        cache: DatagramCache,
        accepted_twice: Callable[[Header], None],
        group: Address | None = None,
    ) -> None:
        super().__init__(host, incarnation, salt, keys=keys, group=group)
        self._cache = cache
        self._accepted_twice = accepted_twice
        self._accepted: set[DatagramId] = set()

    def read(self, data: bytes) -> tuple[Header, list[Message]]:
        known = self._cache.get(data)
        header = decode_header(data) if known is None else known[0]
        if header.type is DatagramType.GREETING:  # It has only one receiver.
            header, messages = super().read(data)
            self._record_accepted((header.sender, header.salt, header.counter), header)
            return header, messages
        if header.key_id not in self._secrets:
            raise PeerError("unknown_key")
        if header.version != VERSION:
            raise PeerError("unknown_version")
        if known is None:
            messages = decode_payload(self._decrypt(header, data))
            name = self._cache.add(data, header, messages)
        else:
            _, messages, name = known
        self._replays.check(header)
        self._record_accepted(name, header)
        return header, messages

    def opener(self, header: Header) -> Opener:
        decrypt, accept = super().opener(header)

        def accept_and_record(counter: int) -> bool:
            is_new = accept(counter)
            if is_new:
                self._record_accepted((header.sender, header.salt, counter), header)
            return is_new

        return Opener(decrypt, accept_and_record)

    def _aead_of(self, header: Header) -> Aead:
        name = (header.key_id, header.salt)
        if name not in self._cache.aeads:
            self._cache.aeads[name] = super()._aead_of(header)
        return self._cache.aeads[name]

    def _record_accepted(self, name: DatagramId, header: Header) -> None:
        if name in self._accepted:
            self._accepted_twice(header)
        self._accepted.add(name)
