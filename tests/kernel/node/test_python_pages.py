# SPDX-License-Identifier: BSD-2-Clause
"""Types the commands of the programmer's pages that need root, and compares their output."""

import shutil
import subprocess

import pytest

from tests.kernel.example_programs import EXAMPLES
from tests.pages import code_blocks
from tests.python_pages import Command, follow, run_script

# The pages use fixed names and the default paths, so each test gets its own. The namespaces end
# with the last process in them.
MACHINE = """
mount -t tmpfs none /run
mount -t tmpfs none /var/lib
mount -t bpf none /sys/fs/bpf
ip link set lo up
echo ready
exec cat
"""
TEST_LINK = next(block for block in code_blocks("docs/python.md", "sh") if "veth" in block)
VETH_PAIR = code_blocks("docs/python-frames.md", "sh")[0]


@pytest.fixture
def machine(tmp_path):
    """Yields the prefix for commands on a machine that has only the links of the manual."""
    command = ["unshare", "--net", "--mount", "--propagation=private", "sh", "-ec", MACHINE]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout.readline() == b"ready\n"
        prefix = ["nsenter", f"--target={holder.pid}", "--net", "--mount"]
        run_script(TEST_LINK + VETH_PAIR, prefix, tmp_path)
        yield prefix


@pytest.mark.parametrize("topic", ["udp", "frames", pytest.param("node", marks=pytest.mark.slow)])
def test_python_page_shows_the_output_of_its_programs(machine, tmp_path, topic):
    assert follow(f"docs/python-{topic}.md", tmp_path, machine) > 0


def test_readme_forwarder_tunnels_its_session(machine, tmp_path):
    """The client is that of the page on frames."""
    page = "docs/python-frames.md"
    [client] = [block for block in code_blocks(page) if block.startswith("# handshake.py")]
    [run] = [block for block in code_blocks(page, "console") if "handshake.py" in block]
    (tmp_path / "handshake.py").write_text(client)
    (tmp_path / "readme.py").write_text(code_blocks("README.md")[0].replace("eth0", "left0"))
    forwarder = Command("$ ~/venv/bin/python readme.py\nmode: copy\n^C", machine, tmp_path)
    try:
        forwarder.expect_line()
        Command(run, machine, tmp_path).finish()
    finally:
        forwarder.kill()


@pytest.mark.slow
def test_examples_readme_shows_the_output_of_its_commands(machine, tmp_path):
    for program in EXAMPLES.glob("*.py"):
        shutil.copy(program, tmp_path)
    assert follow("examples/README.md", tmp_path, machine, scripts=True) > 0


@pytest.mark.needs
def test_examples_readme_links_to_every_program_and_folder():
    text = (EXAMPLES / "README.md").read_text()
    paths = [*EXAMPLES.glob("*.py"), *EXAMPLES.glob("[a-z]*/")]
    assert [path.name for path in paths if f"[{path.name}" not in text] == []
