# SPDX-License-Identifier: BSD-2-Clause
"""Defines the fixtures of a host for an agent, whose veth peer has its own namespace."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.kernel.agent_host import AgentHost, agent_host
from tests.kernel.namespaces import Namespace

MakeNamespace = Callable[[str], Namespace]
FAR_DEVICE = "far0"


@pytest.fixture
def far(netns: MakeNamespace) -> Namespace:
    """Returns the namespace that holds the veth peer of the host's interface."""
    return netns("far")


@pytest.fixture
def host(netns: MakeNamespace, far: Namespace, tmp_path: Path) -> Iterator[AgentHost]:
    """Yields a host on which an agent can run."""
    with agent_host(netns("h"), tmp_path) as made:
        made.connect(far, FAR_DEVICE)
        yield made
