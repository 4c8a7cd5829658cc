# SPDX-License-Identifier: BSD-2-Clause
"""Takes over the state that the previous agent left in its pinned maps.

The entry point is `adoption.open_maps()`, which returns a `HostMaps`.

* `adoption.py` reuses the maps themselves, if their stamp matches.
* `rebuild.py` otherwise copies their peers and sessions into new maps.
* `hosts.py` reads the previous agent's peers for both.
"""
