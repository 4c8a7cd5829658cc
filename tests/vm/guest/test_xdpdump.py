# SPDX-License-Identifier: BSD-2-Clause
"""Tests that xdpdump captures the strays that the XDP program forwards, unlike tcpdump."""

from __future__ import annotations

import signal
import subprocess
from pathlib import Path

import pytest

from pyxdp_gossip.cli.replay.pcap import Capture
from tests.kernel.dataplane_fixture import DEVICE
from tests.kernel.namespaces import Namespace
from tests.vm import xdp_tools
from tests.vm.guest.host_link import Ends, first, linked

FRAMES = 100  # This is more than the test sends.


def xdpdump(host: Namespace, *words: str) -> subprocess.Popen[str]:
    """Starts xdpdump in a host's network namespace, with the guest's BPF file system."""
    enter = ["nsenter", f"--net=/run/netns/{host.name}", str(xdp_tools.BINARIES / "xdpdump")]
    return subprocess.Popen(
        [*enter, *words], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    )


@pytest.mark.parametrize(
    ("priority", "words"),
    [(None, ()), (50, ()), (50, ("-p", "xg_entry"))],
    ids=["alone", "dispatcher", "entry"],
)
def test_xdpdump_captures_strays(
    host_link: Ends, tmp_path: Path, priority: int | None, words: tuple[str, ...]
) -> None:
    stray, written = first("stray_forwarded"), tmp_path / "strays.pcap"
    with linked(host_link, "xdp", run_priority=priority) as link:
        dump = xdpdump(host_link[0], "-i", DEVICE, "-w", str(written), *words)
        assert dump.stdout
        assert "listening on" in dump.stdout.readline()
        link.check(stray)
        dump.send_signal(signal.SIGINT)
        assert dump.communicate()[0]
        assert dump.returncode == 0
    with Capture(written) as capture:
        assert stray.frame in [captured.frame for captured in capture.read(FRAMES)]
