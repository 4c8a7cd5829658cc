# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a page load in Chromium shows no visible delay while the next hops change."""

from __future__ import annotations

from itertools import count
from typing import Final

import pytest

from tests.box.http3 import servers
from tests.box.http3.browser import PIECES, Loaded, browser, serve_page
from tests.box.http3.pop import SETTINGS, change_hops, start_servers, warm_up_quic
from tests.box.kept import MakeBox
from tests.waiting import wait_for

HOSTS: Final = 3
NOTICED_MS: Final = 200  # The shortest delay that a person notices.


@pytest.mark.full
def test_browser_page_load_does_not_stall_while_next_hops_change(
    make_box: MakeBox,
) -> None:
    box = make_box(hosts=HOSTS, proxy="none")
    serve_page(box)
    start_servers(box, servers.nginx)
    box.start_agents(settings=SETTINGS)
    warm_up_quic(box)
    seeds = count()
    with browser(box) as chromium:

        def loaded() -> Loaded | None:
            change_hops(box, 2, 0.5, seed=next(seeds))
            return chromium.loaded()

        page = wait_for(loaded, "the page")
    assert (page.protocols, page.failed) == ({"h3": PIECES}, 0)
    assert page.slowest_ms < NOTICED_MS
    strays = sum(box.agent_stats(host)["dataplane"]["stray_forwarded"] for host in box.host_ids)
    assert strays > PIECES / 4  # The browser's packets really arrived at other hosts.
