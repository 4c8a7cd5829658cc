# SPDX-License-Identifier: BSD-2-Clause
"""Runs the AF_XDP example programs of docs/python-frames.md on a real link."""

from __future__ import annotations

import asyncio
import re
import threading
from collections.abc import Callable
from typing import Any

import pytest

import pyxdp_gossip as xg
from tests.kernel.namespaces import Namespace
from tests.kernel.xsk_link import FAR, NEAR, make_pair, payload
from tests.pages import code_blocks
from tests.waiting import WAIT_TIMEOUT_S
from tools.paths import ROOT

PAGE = "docs/python-frames.md"
SENT = 20
ENDLESS = "in socket.packets():"


def test_af_xdp_examples_of_the_docs_run(
    netns: Callable[[str], Namespace], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each program receives some packets. Endless loops get a timeout, so that they end."""
    pair = make_pair(netns, queues=1)
    scope: dict[str, Any] = {}
    is_open = threading.Event()
    enter = xg.XskSocket.__enter__

    def entered(socket: xg.XskSocket) -> xg.XskSocket:
        is_open.set()
        return enter(socket)

    def run(snippet: str) -> None:
        text = re.sub("eth0|left0", FAR, snippet)
        text = text.replace(ENDLESS, "in socket.packets(1):").replace("wait()", "wait(1)")
        exec(compile(text, PAGE, "exec"), scope)
        if "async def count" in text:
            scope["counted"] = asyncio.run(scope["count"](FAR))

    with pair.near.run(lambda: xg.XskSocket.open(NEAR, mode="copy")) as near:
        monkeypatch.setattr(xg.XskSocket, "__enter__", entered)
        monkeypatch.setattr(xg.XskSocket, "__aenter__", lambda one: asyncio.sleep(0, entered(one)))
        for snippet in code_blocks(PAGE):
            program = threading.Thread(target=pair.far.run, args=(run, snippet))
            program.start()
            assert is_open.wait(WAIT_TIMEOUT_S)
            is_open.clear()
            for number in range(SENT):
                near.send(payload(number))
            program.join()
        back = {bytes(packet[12:]) for packet in near.packets(0)}
    assert scope["counted"] > 0
    assert scope["headers"].shape == (scope["count"], 14)
    assert {payload(0)[12:], bytes(48)} <= back, "what the programs sent"


@pytest.mark.needs
def test_af_xdp_docs_use_only_methods_that_exist() -> None:
    called = set(re.findall(r"\bsocket\.(\w+)\(", (ROOT / PAGE).read_text()))
    assert {name for name in called if not hasattr(xg.XskSocket, name)} == set()
