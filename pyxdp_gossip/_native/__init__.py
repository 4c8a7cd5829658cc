# SPDX-License-Identifier: BSD-2-Clause
"""Exports the compiled core, which wraps the C code in csrc/.

Import the core's names from this package; `__init__.pyi` declares their types. The package has
three extension modules:

* `core`: `core.pxd` declares the C headers. `core.pyx` checks arguments, turns return codes into
  exceptions, and includes these files:

  * `constants.pxi`: the constants that Python shares with the headers.
  * `owners.pxi`: the owner states.
  * `table.pxi`: the session table. `table_file.py` keeps one in a file, and `table_rebuild.pxi`
    moves one to a new BPF map or file. `table_reading.pxi` has its entries and its iterator.
    `table_search.pxi` finds a client's sessions.
  * `ownership_log.pxi`: the ownership record codec and the digests.
  * `fast_path.pxi`: the fast path for in-order gossip datagrams.
  * `session_keys.pxi`: the keys of sessions.
  * `replay_window.pxi`: the anti-replay window.
  * `datagrams.pxi`: the batched datagram reader and the raw senders.
  * `packets.pxi`: the event ring reader, the service table and the counter list.
  * `forwarder.pxi`: the forwarder. `places.pxi` checks its bursts, and those of `rings`.
  * `xsk_loop.pxi`: the AF_XDP loop.
  * `explain.pxi`: the tracing, encapsulation and decapsulation of one frame.
  * `quic.pxi`: the QUIC-LB decoder.
  * `layouts.pxi`: the field offsets with which `structs.py` packs the shared C structs.
  * `exact_buffer.pxi`: frame buffers in which sanitizers detect overruns.

* `rings`: `rings.pyx` wraps the four AF_XDP rings, and `frame_pool.pxi` moves packets between them
  and Python. `packet_reader.pxi` iterates over the packets of several sockets, and
  `burst_loop.pxi` forwards them without the GIL.
* `libxdp`: `libxdp_build.py` builds this cffi binding of libxdp and libbpf.
"""

from pyxdp_gossip._native.core import *  # noqa: F403 # __init__.pyi lists the names.
from pyxdp_gossip._native.structs import *  # noqa: F403
