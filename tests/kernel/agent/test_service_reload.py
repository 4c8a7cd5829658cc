# SPDX-License-Identifier: BSD-2-Clause
"""Tests that a reload by SIGUSR2 changes services, and logs the changes that need a restart."""

from __future__ import annotations

import signal
import subprocess

import pytest

from pyxdp_gossip.agent.dataplane.maps.pins import pinned_map
from pyxdp_gossip.agent.dataplane.maps.services import read_services
from pyxdp_gossip.api.client import send_request
from pyxdp_gossip.cli.status_view import format_status
from pyxdp_gossip.forward.forwarder import unpack_services
from tests.kernel.agent_host import WAIT_TIMEOUT_S, AgentHost
from tests.kernel.agent_settings import NEW, configure
from tests.kernel.commands import run_command

pytestmark = pytest.mark.slow

OLD = {"vip": "198.51.100.1", "port": 80, "protocol": "tcp"}


def reload(host: AgentHost, process: subprocess.Popen[str]) -> None:
    process.send_signal(signal.SIGUSR2)
    host.counters(process)  # Signals are handled in order, so this waits for the reload.


def end(process: subprocess.Popen[str], how: signal.Signals = signal.SIGTERM) -> list[str]:
    """Stops the agent, and returns its log lines."""
    process.send_signal(how)
    stderr = process.communicate(timeout=WAIT_TIMEOUT_S)[1]
    assert process.returncode == 0
    return str(stderr).splitlines()


@pytest.mark.linux61
def test_service_added_by_reload_does_not_prevent_map_adoption(lone_agent: AgentHost) -> None:
    process = lone_agent.start_synced()
    program = lone_agent.called_program()
    configure(lone_agent, OLD, NEW)
    for added in (["tcp 198.51.100.1:443"], []):
        assert send_request(lone_agent.folder / "control.sock", "reload")["added"] == added
    assert lone_agent.called_program() == program
    log = end(process, signal.SIGHUP)
    (message,) = (line for line in log if "services added" in line)
    assert "198.51.100.1:443" in message
    assert not any("next start" in line or "not reloaded" in line for line in log)
    log = end(lone_agent.start_synced())
    assert any("maps adopted" in line for line in log)


@pytest.mark.linux61
def test_order_and_choice_of_services_do_not_prevent_map_adoption(lone_agent: AgentHost) -> None:
    other = OLD | {"port": 81}
    configure(lone_agent, OLD, other, NEW)
    end(lone_agent.start_synced(), signal.SIGHUP)
    configure(lone_agent, OLD | {"port": 82}, NEW, OLD)
    process = lone_agent.start_synced()
    with pinned_map(lone_agent.pins, "services") as found:
        by_slot = unpack_services(read_services(memoryview(found.memory())))
    assert {slot: service.port for slot, service in by_slot.items()} == {0: 80, 2: 443, 3: 82}
    assert any("maps adopted" in line for line in end(process))


@pytest.mark.linux61
def test_agent_starts_without_services_and_reload_adds_and_removes_them(
    lone_agent: AgentHost,
) -> None:
    control = lone_agent.folder / "control.sock"
    configure(lone_agent, clients_udp=5000)
    process = lone_agent.start_synced()
    configure(lone_agent, OLD, NEW | {"protocol": "udp"})
    assert len(send_request(control, "reload")["added"]) == 2
    with pinned_map(lone_agent.pins, "answered_clients") as found:
        assert found.max_entries >= 5000
    configure(lone_agent, OLD)
    done = send_request(control, "reload")
    assert (done["removed"], done["waits"]) == (["udp 198.51.100.1:443"], [])
    status = send_request(control, "status")
    assert [service["service"] for service in status["services"]] == ["tcp 198.51.100.1:80"]
    assert not status["config_stale"]
    end(process)
    assert lone_agent.attached() == []


def test_config_check_and_reload_name_the_withdrawn_vips(lone_agent: AgentHost) -> None:
    def roll_out(*services: dict[str, object]) -> str:
        configure(lone_agent, *services)
        commands = ("config", "check"), ("reload", "--config")
        done = [run_command(*words, str(lone_agent.config)) for words in commands]
        assert [result.returncode for result in done] == [0, 0]
        return "".join(result.stdout for result in done).replace(str(lone_agent.folder), "")

    other = OLD | {"vip": "2001:db8:100::1"}
    lone_agent.tables["announce"] = {"table": 7946, "check": "none"}
    configure(lone_agent, OLD, NEW, other)
    process = lone_agent.start_synced()
    assert "withdraw" not in roll_out(OLD, other)
    output = roll_out(OLD)
    assert "will withdraw 2001:db8:100::1 from" in output
    assert output.endswith("withdrawn from this host: 2001:db8:100::1\n")
    del lone_agent.tables["announce"]
    output = roll_out(OLD)
    assert "will withdraw 198.51.100.1 from" in output
    assert output.endswith("withdrawn from this host: 198.51.100.1\n")
    end(process)


def test_refused_key_file_shows_in_status_until_it_is_restored(lone_agent: AgentHost) -> None:
    control, key_file = lone_agent.folder / "control.sock", lone_agent.folder / "gossip.key"
    process, right = lone_agent.start_synced(), key_file.read_text()
    for wrong in (f"1 {'B' * 43}=\n", "garbled"):
        key_file.write_text(wrong)
        assert "error" in send_request(control, "reload")
        status = send_request(control, "status")
        assert status["config_stale"]
        assert "a key file differs" in format_status(status)
        key_file.write_text(right)
        assert not send_request(control, "status")["config_stale"]
    end(process)


@pytest.mark.linux61
def test_reload_applies_expect(lone_agent: AgentHost) -> None:
    control = lone_agent.folder / "control.sock"
    process = lone_agent.start_synced()
    for expect, is_alone in ((1, False), (2, True)):
        lone_agent.configure({"gossip": {"expect": expect}})
        assert send_request(control, "reload")["waits"] == []
        codes = [problem["code"] for problem in send_request(control, "status")["problems"]]
        assert ("alone" in codes) == is_alone
    end(process)


@pytest.mark.full
def test_change_that_needs_a_restart_is_logged_and_not_applied(lone_agent: AgentHost) -> None:
    configure(lone_agent, OLD, NEW)
    process = lone_agent.start_synced()
    configure(lone_agent, NEW, sessions_v4=100_000)
    reload(lone_agent, process)
    reload(lone_agent, process)
    log = end(process, signal.SIGHUP)
    warnings = [line for line in log if "changed at the next start only" in line]
    assert len(warnings) == 2
    assert "[table]" in warnings[0]
    assert not any("services added" in line for line in log)
    configure(lone_agent, OLD, NEW, sessions_v4=4096)
    assert any("maps adopted" in line for line in end(lone_agent.start_synced()))


@pytest.mark.full
def test_wrong_configuration_changes_nothing(lone_agent: AgentHost) -> None:
    process = lone_agent.start_synced()
    configure(lone_agent, OLD, NEW | {"port": 70_000})
    reload(lone_agent, process)
    log = end(process, signal.SIGHUP)
    (message,) = (line for line in log if "not reloaded" in line)
    assert "70000" in message
    assert not any("services added" in line for line in log)
