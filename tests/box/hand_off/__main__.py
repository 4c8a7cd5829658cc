# SPDX-License-Identifier: BSD-2-Clause
"""Prints the hand-off's measured tables. Run `python -m tests.box.hand_off` as root."""

from tests.box.hand_off.scenes import SCENES, VARIANTS, Result, play, play_http3

CONNECTIONS = 1000
HTTP3_CONNECTIONS = 60


def cell(without: Result, with_agents: Result) -> str:
    others = f" (and {with_agents.others} reset)" if with_agents.others else ""
    return f"{without.affected} → **{with_agents.affected}**{others}"


def main() -> None:
    print(f"| | {' | '.join(SCENES)} |\n|---|{'--:|' * len(SCENES)}")
    for variant in VARIANTS:
        cells = (cell(*pair) for pair in play(variant, CONNECTIONS).values())
        print(f"| {variant.name} | {' | '.join(cells)} |", flush=True)
    for name, ipv6 in (("IPv4", False), ("IPv6, no multicast", True)):
        pair = play_http3(HTTP3_CONNECTIONS, ipv6=ipv6, multicast=not ipv6)
        print(f"| HTTP/3, {name}, of {HTTP3_CONNECTIONS} | | {cell(*pair)} | | |", flush=True)


if __name__ == "__main__":
    main()
