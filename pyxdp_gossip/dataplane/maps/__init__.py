# SPDX-License-Identifier: BSD-2-Clause
"""Opens, pins, reads and writes the data path's BPF maps.

* `host_maps.py` loads the BPF objects and opens their maps.
* `table_memory.py` maps a session table into the process, and limits its growth.
* `pins.py` pins the maps, checks their stamp and locks the pin folder.
* `services.py` writes the arrays of services and of QUIC-LB layouts.
* `template_slots.py` allocates slots in the array of header templates.
* `lost_clients.py` accesses the maps that decide when the stack resets a client.
* `forwarded_clients.py` finds the clients whose segments were forwarded recently.
* `udp_maps.py` sizes, adopts and reads the maps of UDP sessions.
* `counters.py` reads the packet counters.
* `outcomes.py` counts kept connections and sent resets.
"""
