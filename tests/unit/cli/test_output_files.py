# SPDX-License-Identifier: BSD-2-Clause
"""Tests that no command overwrites an input, a key file or a configuration."""

import gzip
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from pyxdp_gossip.cli.output_files import check_outputs
from tests.unit.cli.golden_files import STRAY, commands, write_capture, write_state

__all__ = ["commands"]  # This re-exports a fixture.
TEXTS = {
    "pop.toml": '[host]\ninterface = "absent0"\n[gossip]\nmembers_file = "members"\n',
    "broken.toml": "[host",
    "members": "10.8.0.12\n",
    "gossip.key": f"# The current key\n1 {'B' * 43}=\n2 damaged\n",
    "quic.key": "0f" * 16 + "\n",
    "sessions.json": "[]",
}
REPLAY = "replay --state state.json"


@pytest.fixture(autouse=True)
def files(tmp_path, monkeypatch):
    """Fills the working directory, and asserts after the test that its files are unchanged."""
    monkeypatch.chdir(tmp_path)
    for name, text in TEXTS.items():
        Path(name).write_text(text)
    Path("symlink").symlink_to(write_state(tmp_path))
    Path("hardlink").hardlink_to(write_capture(Path("in.pcap"), [STRAY]))
    Path("in.gz").write_bytes(gzip.compress(write_capture(Path("out.pcap"), [STRAY]).read_bytes()))
    before = {path: path.read_bytes() for path in tmp_path.iterdir()}
    yield
    assert {path: path.read_bytes() for path in before} == before


@pytest.mark.parametrize(
    "line",
    [
        f"{REPLAY} --json in.pcap out.pcap",
        f"{REPLAY} --json in.gz out.pcap",
        f"{REPLAY} in.pcap --json state.json",
        f"{REPLAY} in.pcap symlink",
        f"{REPLAY} in.pcap hardlink",
        f"{REPLAY} in.pcap gossip.key",
        f"{REPLAY} in.pcap out.pcap --sent quic.key",
        f"{REPLAY} in.pcap --sessions sessions.json --sent sessions.json",
        "replay --config pop.toml in.pcap members",
        "doctor --interface absent0 --json pop.toml",
        "doctor --config broken.toml --json broken.toml",
        "doctor --config pop.toml --json members",
        "demo --hosts 0 --json gossip.key",
        "run --config pop.toml --ready-file pop.toml",
        "run --config pop.toml --ready-file gossip.key",
        "run --config pop.toml --ready-file members",
    ],
)
def test_output_that_would_destroy_a_file_is_refused(commands, line):
    assert "choose another output file" in commands.refused(*line.split())


def test_capture_on_standard_input_is_not_overwritten():
    words = [sys.executable, "-m", "pyxdp_gossip", *REPLAY.split(), "-", "in.pcap"]
    with Path("in.pcap").open("rb") as capture:
        done = subprocess.run(words, stdin=capture, capture_output=True, timeout=60, check=False)
    assert (done.returncode, b"twice" in done.stderr) == (2, True)


def test_outputs_of_an_earlier_run_are_replaced(commands):
    Path("sums").write_text("anything else")
    for _ in range(2):
        commands.done(
            *REPLAY.split(), "in.pcap", "new.pcap", "--sent", os.devnull, "--json", "sums"
        )
        assert json.loads(Path("sums").read_text())["frames"] == 1


def test_configuration_in_a_pipe_is_not_consumed():
    reading, writing = os.pipe()
    os.write(writing, b"[host]")
    os.close(writing)
    with os.fdopen(reading, "rb") as pipe:
        check_outputs(Path("sums"), config=Path(f"/dev/fd/{reading}"))
        assert pipe.read() == b"[host]"
