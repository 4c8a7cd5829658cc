# SPDX-License-Identifier: BSD-2-Clause
"""Runs the manual's programs that use a node, with the manual's own pop.toml."""

import re
import shutil
import socket
import subprocess
import sys
from contextlib import ExitStack, suppress

import pytest

from pyxdp_gossip import RemoteNode
from pyxdp_gossip.linux.bpf.mounts import cgroup2_mount
from pyxdp_gossip.popbox import names
from pyxdp_gossip.popbox.namespaces import inside
from pyxdp_gossip.popbox.processes import python_command
from tests.pages import code_blocks
from tests.released.manuals import each_manual, page_of, tree_of
from tests.waiting import WAIT_TIMEOUT_S, wait_for

PORT = 4000
CLIENTS = 12
ROUNDS = 10  # A busy client's first replies take the stack, and the others AF_XDP.
# The file leaves all paths at their defaults, so each host gets its own in a mount namespace.
OWN_PATHS = """
mount --bind "$1" "$2"
mount --bind "$3" /run/pyxdp-gossip
umount -l /sys/fs/bpf || true
mount -t tmpfs none /var/lib
shift 3
exec "$@"
"""


@pytest.fixture
def key_file(tmp_path):
    path = tmp_path / "gossip.key"
    subprocess.run(python_command("pyxdp_gossip", "keygen", "--add", str(path)), check=True)
    return path


def start_program(box, host, key_file, page, config_page):
    """Starts a page's first `Node` in a folder that has only the key and pop.toml."""
    folder = key_file.with_name(f"host-{host}")
    folder.mkdir()
    shutil.copy(key_file, folder)
    [config] = code_blocks(config_page, "toml")
    if config.startswith("[[service]]"):  # The page adds a service to the README's file.
        config = code_blocks(tree_of(None) / "README.md", "toml")[0] + config
    (folder / "pop.toml").write_text(config)
    control = box.host_folder(host) / "control.sock"
    control.symlink_to("host-auto.sock")
    argv = ["unshare", "--mount", "--propagation=private", "sh", "-ec", OWN_PATHS, "sh"]
    argv += map(str, (box.host_cgroup(host), cgroup2_mount(), box.host_folder(host)))
    argv += [
        "env",
        "-C",
        str(folder),
        sys.executable,
        "-uc",
        next(block for block in code_blocks(page) if "xg.Node(" in block),
    ]
    program = box.start_on_host(host, "program", argv)
    program.wait_until(control.exists, "the node", WAIT_TIMEOUT_S)
    return program


def peer_of(box, host):
    """Returns this host's view of the other one, once that is ready."""

    def ready():
        return [member for member in box.status(host)["members"] if member["ready"]]

    return wait_for(ready, "the nodes to join", poll_s=0.1)[0]


def host_of(client, number):
    """Sends a numbered request until it is echoed, and returns the host that the reply names."""

    def exchange():
        with suppress(TimeoutError, ConnectionRefusedError):
            client.send(b"%d" % number)
            while not (found := re.fullmatch(rb"host (\d+): %d" % number, client.recv(64))):
                pass  # This was the reply to a retransmission of an earlier request.
            return found

    return int(wait_for(exchange, "a reply")[1])


@pytest.mark.slow
@each_manual(pytest.mark.linux61)
def test_udp_server_keeps_its_clients_through_a_change_of_next_hops(make_box, key_file, release):
    box, page = make_box(hosts=2, proxy="none"), page_of(release, "python-udp.md")
    servers = [start_program(box, host, key_file, page, page) for host in box.host_ids]
    for host in box.host_ids:
        peer_of(box, host)
    with ExitStack() as stack:
        with inside(box.client_namespace(1)):
            sockets = [socket.socket(type=socket.SOCK_DGRAM) for _ in range(CLIENTS + 1)]
        for sock in sockets:
            stack.enter_context(sock).connect((names.VIP4, PORT))
            sock.settimeout(1)
        newcomer, *clients = sockets
        box.set_next_hops([1])
        owner = host_of(clients[0], 0)

        def are_sessions():
            assert {host_of(client, 0) for client in clients} == {owner}
            return peer_of(box, 2)["sessions"] == CLIENTS

        wait_for(are_sessions, "the sessions", poll_s=0.3)
        box.set_next_hops([2])
        assert host_of(newcomer, 0) != owner
        assert {host_of(client, number) for number in range(1, ROUNDS) for client in clients} == {
            owner
        }
    for server in servers:
        assert "Warning" not in server.log.read_text(), "a fallback to the ordinary socket warns"


@pytest.mark.slow
@each_manual(pytest.mark.linux61)
def test_node_example_prints_its_events(make_box, key_file, release):
    box, tree = make_box(hosts=2, proxy="none"), tree_of(release)
    program = start_program(
        box, 1, key_file, page_of(release, "python-node.md"), tree / "README.md"
    )
    program.wait_until(lambda: "Synced(" in program.log.read_text(), "an event", WAIT_TIMEOUT_S)


@each_manual()
def test_readme_node_prints_its_peer_and_a_counter(make_box, key_file, release):
    box, page = make_box(hosts=2, proxy="none"), tree_of(release) / "README.md"
    program, _ = (start_program(box, host, key_file, page, page) for host in box.host_ids)
    output = f"host {peer_of(box, 1)['host']} is alive\nstrays forwarded: 0\n"
    program.wait_until(lambda: output in program.log.read_text(), "the output", WAIT_TIMEOUT_S)


def test_remote_node_offers_the_calls_of_the_readme_node(make_box):
    box = make_box(hosts=2, proxy="none")
    box.start_agents()
    node = RemoteNode(box.agent(1).config)
    assert {host: state.value for host, state in node.members().items()} == {2: "alive"}
    assert node.stats().stray_forwarded == 0
