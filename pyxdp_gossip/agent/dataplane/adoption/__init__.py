# SPDX-License-Identifier: BSD-2-Clause
"""Takes over the state that the previous agent left in its pinned maps.

The entry point is `adoption.open_maps()`, which returns a `HostMaps`.
"""
