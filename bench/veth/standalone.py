# SPDX-License-Identifier: BSD-2-Clause
"""Starts two programs that do the AF_XDP loop's job without an agent: with DPDK, and in Python.

Both get the sender's IPv4 sessions, and the same GUE headers.
"""

from __future__ import annotations

import sys
from contextlib import AbstractContextManager
from dataclasses import replace
from functools import partial
from typing import Final

from bench.harness import programs
from bench.veth import forwarders, link
from bench.veth.forwarders import Running, Setting, in_process, tunnelling
from pyxdp_gossip import HeaderTemplate


def _input_files(setting: Setting) -> list[str]:
    """Writes the session keys and the packed template, and returns their paths."""
    first, suffixes = int(link.FIRST_CLIENT), [port + bytes(2) for port in link.client_keys()]
    clients = range(first, first + setting.sessions // link.PORTS_PER_CLIENT)
    template = HeaderTemplate.build(
        source=link.HOST_ADDRESS,
        destination=link.PEER_ADDRESS,
        source_mac=setting.ends.host_mac,
        destination_mac=setting.ends.sender_mac,
        tunnel_port=link.TUNNEL_PORT,
        cookie=forwarders.COOKIE,
        mtu=setting.ends.mtu,
    )
    keys, headers = setting.world.folder / "keys", setting.world.folder / "template"
    keys.write_bytes(b"".join(client.to_bytes(4) + end for client in clients for end in suffixes))
    headers.write_bytes(template.pack())
    return [str(keys), str(headers)]


def _start_dpdk(setting: Setting) -> AbstractContextManager[Running]:
    argv = forwarders.dpdk_argv(setting, str(programs.dpdk_peer()), threads=1)
    argv += [str(link.VIP), str(link.PORT), *_input_files(setting)]
    return in_process(setting, DPDK.name, argv)


def _no_dpdk() -> str | None:
    if forwarders.has_net_af_xdp() and programs.dpdk_flags("--cflags"):
        return None
    return "DPDK's headers or its net_af_xdp are not installed: make bench-setup"


def _start_python(setting: Setting, how: str = "calls") -> AbstractContextManager[Running]:
    argv = [sys.executable, "-m", "bench.library.in_place", setting.ends.host_device]
    argv += [f"{link.VIP}:{link.PORT}", *_input_files(setting), how]
    return in_process(setting, PYTHON.name, argv)


DPDK: Final = replace(tunnelling("dpdk-peer"), start=_start_dpdk, missing=_no_dpdk)
PYTHON: Final = replace(tunnelling("ours-python"), start=_start_python)
RUN: Final = replace(tunnelling("ours-run"), start=partial(_start_python, how="run"))
