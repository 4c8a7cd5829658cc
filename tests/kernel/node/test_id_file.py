# SPDX-License-Identifier: BSD-2-Clause
"""Tests that an agent warns of a host id file that it ignores."""

import pytest

from tests.kernel import nodes
from tests.waiting import WAIT_TIMEOUT_S

hosts = nodes.hosts


@pytest.mark.slow
def test_edited_id_file_is_reported_and_replaced(hosts):
    host = hosts[0]
    path = host.folder / "host-id"
    nodes.configure(host, id=None, id_file=str(path))
    for edit in (None, "7\n", '{"id": 7}', None):
        if edit:
            path.write_text(edit)
        agent = host.start_synced()
        agent.terminate()
        log = agent.communicate(timeout=WAIT_TIMEOUT_S)[1]
        assert (f"{path}: ignored" in log) == bool(edit), log
