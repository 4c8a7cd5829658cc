# SPDX-License-Identifier: BSD-2-Clause
"""Prints how many UDP clients each scene harms, as a Markdown table.

Run `python -m tests.box.udp [WORD...]` as root. Words select the scenes whose names contain one.
"""

import sys

from pyxdp_gossip.popbox import Box
from tests.box.udp.pop import BOX, play
from tests.box.udp.scenes import SCENES


def main(words: list[str]) -> None:
    print("| situation | without agents | with agents |\n|---|--:|--:|")
    for name, scene in SCENES.items():
        if not words or any(word in name for word in words):
            with Box(**BOX) as box:
                without, with_agents = play(box, scene)
            for harm in without:
                print(f"| {name}: {harm} | {without[harm]} | {with_agents[harm]} |", flush=True)


if __name__ == "__main__":
    main(sys.argv[1:])
