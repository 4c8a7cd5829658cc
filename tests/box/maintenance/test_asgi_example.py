# SPDX-License-Identifier: BSD-2-Clause
"""Deploys examples/asgi under real servers, while clients connect and the next hops change."""

import re
import shlex
import signal
import sys
import textwrap
import tomllib
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from itertools import cycle

import pytest

from pyxdp_gossip.popbox.agents import init_settings
from pyxdp_gossip.popbox.namespaces import inside
from tests.box.hand_off.pop import Pop
from tests.released.build import PREVIOUS
from tests.released.manuals import tree_of
from tests.waiting import WAIT_TIMEOUT_S, wait_for

pytestmark = pytest.mark.slow

KEEP_ALIVE = {"uvicorn": "--timeout-keep-alive=900", "gunicorn": "--keep-alive=900"}
# The interpreter may be in root's home. Reading it gives no access to the control socket.
CAPABILITIES = "+net_bind_service,+dac_read_search"
UNPRIVILEGED = [
    "setpriv", "--reuid=www-data", "--regid=www-data", "--clear-groups",
    f"--inh-caps={CAPABILITIES}", f"--ambient-caps={CAPABILITIES}",
]  # fmt: skip
SYSTEMD = """
pyxdp-gossip() {{ {python} -m pyxdp_gossip "$@" --config {config}; }}
systemctl() {{ touch {asked}; while [ -e {asked} ]; do sleep 0.1; done; }}
. {script}
"""


@pytest.fixture
def example(request):
    """Returns the example's folder. An indirect parameter selects that of a release."""
    return tree_of(getattr(request, "param", None)) / "examples/asgi"


def settings_of(example):
    readme = (example / "README.md").read_text()
    return tomllib.loads(textwrap.dedent(re.search(r"```toml\n(.*?)```", readme, re.S)[1]))


def get(connection, path="/"):
    connection.request("GET", path)
    response = connection.getresponse()
    return response.status, response.read().decode()


def get_on(box, host, path):
    connection = HTTPConnection("127.0.0.1", timeout=WAIT_TIMEOUT_S)
    with inside(box.host_namespace(host)), closing(connection):
        try:
            return get(connection, path)
        except ConnectionRefusedError:
            return None


def serve(box, host, example, server):
    readme = (example / "README.md").read_text()
    words = re.search(rf"^ +({server} app:app.*)", readme, re.M)[1].split()
    env = ["env", "-C", str(example), f"POP_CONFIG={box.agent(host).config}"]
    argv = [*env, *UNPRIVILEGED, sys.executable, "-m", *words, KEEP_ALIVE[server]]
    return box.start_on_host(host, server, argv)


def start(make_box, example, server):
    """Starts the servers before any agent, and returns the POP and the server of host 1."""
    box = make_box(hosts=2, proxy="none")
    for host in box.host_ids:
        box.agent(host).configure()
    servers = {host: serve(box, host, example, server) for host in box.host_ids}
    for host, process in servers.items():
        process.wait_until(lambda host=host: get_on(box, host, "/"), "a response")
    assert get_on(box, 1, "/health")[0] == 200
    assert "pop_agent_up 0.0" in get_on(box, 1, "/metrics")[1]
    return Pop(box), servers[1]


def connections_of_host_2(box, stack):
    box.set_next_hops([2])
    made = [HTTPConnection(box.vip, timeout=WAIT_TIMEOUT_S) for _ in range(20)]
    with inside(box.client_namespace(1)):
        for connection in made:
            stack.enter_context(closing(connection)).connect()
            connection.auto_open = False
    return made


@pytest.mark.parametrize(
    ("example", "server"),
    [(None, "uvicorn"), (None, "gunicorn"), (PREVIOUS, "uvicorn")],
    ids=["uvicorn", "gunicorn", "released"],
    indirect=["example"],
)
def test_deployment_fails_no_new_connection_and_breaks_none_of_another_host(
    make_box, example, server
):
    pop, old = start(make_box, example, server)
    box, hops = pop.box, cycle([[1], [1, 2], [2]])
    pop.start_agents(**init_settings() | settings_of(example))
    pop.wait_all_offer()
    asked, config = box.folder / "restart", box.agent(1).config
    script = SYSTEMD.format(
        python=shlex.quote(sys.executable),
        config=config,
        asked=asked,
        script=shlex.quote(str(example / "deploy.sh")),
    )
    with ExitStack() as stack:
        held = connections_of_host_2(box, stack)
        greetings = list(map(get, held))
        clients = stack.enter_context(pop.stream(rate=40))

        def has_ended():
            box.set_next_hops(next(hops))
            assert list(map(get, held)) == greetings
            clients.wait_opened(20)
            return deploy.popen.poll() is not None

        deploy = box.start_on_host(1, "deploy", ["bash", "-c", script])
        wait_for(lambda: has_ended() or asked.exists(), "the drain")
        wait_for(lambda: get_on(box, 1, "/health")[0] == 503, "the health endpoint")
        old.stop(signal.SIGTERM)
        assert not any(has_ended() for _ in range(3))
        serve(box, 1, example, server)
        asked.unlink()
        wait_for(has_ended, "the deployment's end")
        assert deploy.popen.returncode == 0, deploy.log_tail()
        assert re.search("the proxy may stop|you can stop the proxy", deploy.log.read_text())
        assert not clients.finish().failures
    wait_for(lambda: get_on(box, 1, "/health")[0] == 200, "the health endpoint")
    metrics = get_on(box, 1, "/metrics")[1]
    assert 'pop_members{state="alive"} 1.0' in metrics
    assert re.search(r"(?s)pop_strays_total [1-9].*pop_hand_offs_total [1-9]", metrics)

    for host in box.host_ids:
        pop.drain(host)
    last = box.start_on_host(1, "deploy", ["bash", "-c", script]).popen
    wait_for(lambda: asked.exists() or last.poll() is not None, "the script on the last host")
    assert (last.returncode, pop.box.status(1)["draining"]) == (1, False)


def test_deployment_without_agents_fails_both_kinds_of_connection(make_box, example):
    pop, old = start(make_box, example, "uvicorn")
    with ExitStack() as stack:
        held = connections_of_host_2(pop.box, stack)
        old.stop(signal.SIGTERM)
        pop.box.set_next_hops([1])
        assert pop.connect(20).refused
        with pytest.raises(ConnectionResetError):
            get(held[0])
