# SPDX-License-Identifier: BSD-2-Clause
"""Types the commands of the programmer's pages that need root, and compares their output."""

import shutil
import subprocess
import sys

import pytest
from scapy.layers.inet import IP, TCP
from scapy.layers.l2 import Ether

from tests.kernel.example_programs import EXAMPLES, QUEUES, near_end
from tests.kernel.xsk_link import FAR, make_pair
from tests.pages import code_blocks
from tests.python_pages import follow, run_script
from tests.released.build import PREVIOUS
from tests.released.manuals import each_manual, page_of, tree_of
from tests.waiting import WAIT_TIMEOUT_S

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


@pytest.fixture
def machine(tmp_path, release):
    """Yields the prefix for commands on a machine that has only the links of the manual."""
    test_link = next(
        block for block in code_blocks(page_of(release, "python.md"), "sh") if "veth" in block
    )
    veth_pair = code_blocks(page_of(release, "python-frames.md"), "sh")[0]
    command = ["unshare", "--net", "--mount", "--propagation=private", "sh", "-ec", MACHINE]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout.readline() == b"ready\n"
        prefix = ["nsenter", f"--target={holder.pid}", "--net", "--mount"]
        run_script(test_link + veth_pair, prefix, tmp_path)
        yield prefix


@pytest.mark.parametrize("topic", ["udp", "frames", pytest.param("node", marks=pytest.mark.slow)])
@each_manual(pytest.mark.linux61)
def test_python_page_shows_the_output_of_its_programs(machine, tmp_path, topic, release):
    (tmp_path / "examples").symlink_to(EXAMPLES)
    assert follow(page_of(release, f"python-{topic}.md"), tmp_path, machine) > 0


@pytest.mark.slow
def test_released_readme_forwarder_serves_each_queue_within_an_mtu_of_1500(netns):
    pair = make_pair(netns, QUEUES)
    program = code_blocks(tree_of(PREVIOUS) / "README.md")[1]
    command = [sys.executable, "-uc", program.replace("eth0", FAR)]
    segment = (
        Ether(src="02:00:00:00:00:fe", dst="02:00:00:00:00:03")
        / IP(src="203.0.113.9", dst="198.51.100.1", flags="DF")
        / TCP(sport=51000, dport=443, flags="A")
    )
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    with near_end(pair) as near, pair.far.run(lambda: subprocess.Popen(command, **pipes)) as run:
        try:
            assert run.stdout.readline() == b"mode: copy\n"
            replies = map(bytes, near.packets(WAIT_TIMEOUT_S))
            for sender in near:
                sender.send(bytes(segment / bytes(1416)))
                outer = Ether(next(replies))
                assert (outer.dst, outer[IP].len) == ("02:00:00:00:00:07", 1500)
            near.send(bytes(segment / bytes(1460)))
            assert [Ether(next(replies))[IP].len for _ in range(2)] == [44 + 40 + 730] * 2
        finally:
            run.kill()


@pytest.mark.slow
@each_manual()
def test_examples_readme_shows_the_output_of_its_commands(machine, tmp_path, release):
    examples = tree_of(release) / "examples"
    for program in examples.glob("*.py"):
        shutil.copy(program, tmp_path)
    # The proxy's section shows only the service that replaces the one of the node's page.
    settings = code_blocks(page_of(release, "python-node.md"), "toml")[0].split("[[service]]")[0]
    (tmp_path / "pop.toml").write_text(settings + code_blocks(examples / "README.md", "toml")[0])
    assert follow(examples / "README.md", tmp_path, machine, scripts=True) > 0


@pytest.mark.needs
def test_examples_readme_links_to_every_program_and_folder():
    text = (EXAMPLES / "README.md").read_text()
    paths = [*EXAMPLES.glob("*.py"), *EXAMPLES.glob("[a-z]*/")]
    assert [path.name for path in paths if f"[{path.name}" not in text] == []
