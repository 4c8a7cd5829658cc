# SPDX-License-Identifier: BSD-2-Clause
"""Keeps programs, pickles and peers of earlier releases working.

`aliases.py` keeps the old module paths importable; `pyxdp_gossip` calls its `register()` on import.
`pickles.py` has the decorator that lets a dataclass load pickles that lack its newer fields.
`peer_problems.py` reads what an older peer serves from the texts of its problems.
"""
