# SPDX-License-Identifier: BSD-2-Clause
"""Seeds the hash keys of the session tables that this folder's tests create."""

from tests.unit.hash_keys import hash_keys

__all__ = ["hash_keys"]
