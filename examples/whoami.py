# SPDX-License-Identifier: BSD-2-Clause
"""Answers `dig TXT me @HOST` with the sender's address, through AF_XDP, until Ctrl-C.

The host keeps all other traffic. The firewall does not guard port 53.
"""

import argparse
import asyncio
import struct
import warnings

import pyxdp_gossip as xg

# RFC 1035, section 4.1, defines these formats.
HEADER = struct.Struct("!6H")  # The fields are the id, the flags, and four counts of records.
RECORD = struct.Struct("!H4sIH")  # The fields are the name, type and class, TTL, and data length.
RESPONSE, OPCODE, AUTHORITATIVE, RECURSION_DESIRED = 0x8000, 0x7800, 0x0400, 0x0100
TXT_IN = b"\0\x10\0\1"  # This is the type TXT in the class IN.
NAME_OF_QUESTION = 0xC000 | HEADER.size  # This pointer stands for the name behind the header.
MESSAGE_MAX = 512


def answer(query: bytes, text: bytes) -> bytes | None:
    """Returns the response to a query with one question, or None for anything else."""
    name_end = query.find(b"\0", HEADER.size)
    question_end = name_end + 1 + len(TXT_IN)
    if name_end < 0 or question_end > min(len(query), MESSAGE_MAX):
        return None
    query_id, flags, questions, *_ = HEADER.unpack_from(query)
    if flags & (RESPONSE | OPCODE) or questions != 1:
        return None

    question = query[HEADER.size : question_end]
    records = []
    if question.endswith(TXT_IN):
        data = bytes([len(text)]) + text
        records.append(RECORD.pack(NAME_OF_QUESTION, TXT_IN, 0, len(data)) + data)
    flags = RESPONSE | AUTHORITATIVE | (flags & RECURSION_DESIRED)
    return HEADER.pack(query_id, flags, 1, len(records), 0, 0) + question + b"".join(records)


async def serve(interface: str) -> None:
    async with xg.UdpSocket.open(interface, 53) as server:
        print("ready", flush=True)
        async for datagram in server.datagrams():
            address = datagram.sender[0]
            if response := answer(datagram.payload, address.encode()):
                datagram.reply(response)


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("interface")
arguments = parser.parse_args()
# The library only warns if the port is in use. Taking it would cut off the host's DNS server.
warnings.filterwarnings("error", ".*another socket has this port")
try:
    asyncio.run(serve(arguments.interface))
except KeyboardInterrupt:
    pass
except RuntimeWarning:
    parser.error(f"the host uses UDP port 53 on {arguments.interface}; name another interface")
except xg.HostError as error:
    parser.error(str(error))
