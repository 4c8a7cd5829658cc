# SPDX-License-Identifier: BSD-2-Clause
"""Converts between bytes and messages.

A datagram is a cleartext header, followed by a payload of sections. `gossip/sealing.py` encrypts
and decrypts the payload. docs/internals/wire-format.md has the layouts.

Sections of ownership records stay opaque here; native code decodes them (`csrc/records/`).
"""
