# SPDX-License-Identifier: BSD-2-Clause
"""Lets the director serve nginx through expiries, reloads, kills, link flaps and a SYN flood.

    sudo .venv/bin/python -m tests.box.proxies.director_soak --python ~/venv/bin/python

It is killed only in the first third of the time, so that the rest shows whether its memory grows.
"""

import argparse
import itertools
import sys
import time

from pyxdp_gossip.popbox import Box
from pyxdp_gossip.popbox.interrupts import interruptible
from tests.box.proxies.director import Director, backends_of
from tests.box.situations.traffic import background

BACKENDS = (2, 3, 4)
DOWN_S = 3  # `send_from` raises an error after about a second.
GROWTH_MAX_KIB = 4096  # Python's allocator keeps a few arenas of 1 MiB.


def soak(box, seconds, idle_s, python=sys.executable):
    """Plays at least three rounds, and asserts that each connection stays with its backend."""
    box.run_in(box.router_namespace(), ["ip", "route", "add", "blackhole", background.SOURCES])
    with Director(box, f"--idle-s={idle_s}", python=python) as director:
        box.start_on_client(1, "flood", [sys.executable, "-m", background.__name__])
        clients, sizes, began = {}, [], time.monotonic()
        for number in itertools.count():
            accepting = BACKENDS[number % len(BACKENDS)]
            assert director.reload([accepting], set(BACKENDS) - {accepting}) == "reloaded"
            new = director.connect(3)
            assert set(new.values()) == {accepting}
            clients |= new
            if number == 1 or time.monotonic() - began < seconds / 3:
                director.restart()
                sizes.clear()
            director.flap(DOWN_S)
            assert backends_of(clients) == clients, director.lines()
            time.sleep(DOWN_S)
            sizes.append(director.memory_kib())
            print(f"round {number}: {len(clients)} connections, {sizes[-1]} KiB", flush=True)
            if number >= 2 and time.monotonic() - began > seconds:
                break
        assert sizes[-1] - sizes[min(1, len(sizes) - 2)] < GROWTH_MAX_KIB


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=1200)
    parser.add_argument("--python", default=sys.executable, help="one that has the wheel installed")
    options = parser.parse_args()
    with interruptible(), Box() as pop:
        soak(pop, options.seconds, 30, options.python)
