# SPDX-License-Identifier: BSD-2-Clause
"""Answers `dig TXT me @HOST` with the sender's address, using AF_XDP: `whoami.py INTERFACE`."""

import asyncio
import sys
from contextlib import suppress

import pyxdp_gossip as xg

HEADER, TXT_IN = 12, b"\0\x10\0\1"  # RFC 1035, section 4.1


def answer(query: bytes, text: bytes) -> bytes | None:
    """Returns the response to a query with one question, or None for anything else."""
    end = query.find(b"\0", HEADER) + 1 + len(TXT_IN)
    if not HEADER < end <= min(len(query), 512) or query[2] & 0xF8 or query[4:6] != b"\0\1":
        return None
    is_txt = query[:end].endswith(TXT_IN)
    header = query[:2] + bytes([0x84 | query[2] & 1, 0, 0, 1, 0, is_txt, 0, 0, 0, 0])
    record = b"\xc0\x0c" + TXT_IN + bytes([0, 0, 0, 0, 0, len(text) + 1, len(text)]) + text
    return header + query[HEADER:end] + record * is_txt


async def serve(interface: str) -> None:
    async with xg.UdpSocket.open(interface, 53) as server:
        print("ready", flush=True)
        async for datagram in server.datagrams():
            if response := answer(datagram.payload, datagram.sender[0].encode()):
                datagram.reply(response)


if len(sys.argv) != 2:
    sys.exit(__doc__)
with suppress(KeyboardInterrupt):
    asyncio.run(serve(sys.argv[1]))
