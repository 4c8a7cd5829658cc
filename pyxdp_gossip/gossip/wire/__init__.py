# SPDX-License-Identifier: BSD-2-Clause
"""Converts between bytes and messages.

A datagram is a cleartext header, followed by a payload of sections. `gossip/sealing.py` encrypts
and decrypts the payload. docs/wire-format.md has the layouts.

* `header.py` encodes and decodes the header.
* `messages.py` defines one value type for each kind of section.
* `codec.py` encodes and decodes the sections, with all length checks. Its entry points are
  `encode_message` and `decode_payload`.

Sections of ownership records stay opaque here; native code decodes them (`csrc/records/`).
"""
