# SPDX-License-Identifier: BSD-2-Clause
"""Tests which loggers `log=` accepts, and what a node prints without one."""

from __future__ import annotations

import logging
import subprocess
import sys

import pytest
import structlog

from pyxdp_gossip.agent.log.adapter import log_of

LINE = "member state changed host=1 other=4 state='dead'"


@pytest.mark.parametrize("name", [None, "proxy.gossip"])
def test_a_line_is_a_record_of_the_programs_logging(
    name: str | None, caplog: pytest.LogCaptureFixture
) -> None:
    log = log_of(None if name is None else logging.getLogger(name)).bind(host=1)
    with caplog.at_level(logging.INFO, name or "pyxdp_gossip"):
        log.debug("not asked for")
        log.warning("member state changed", other=4, state="dead")
        log.info("100 % of it", rate="%d")
    found = [(record.name, record.levelname, record.getMessage()) for record in caplog.records]
    assert found == [
        (name or "pyxdp_gossip", "WARNING", LINE),
        (name or "pyxdp_gossip", "INFO", "100 % of it host=1 rate='%d'"),
    ]
    assert caplog.records[0].funcName == "test_a_line_is_a_record_of_the_programs_logging"


def test_logger_adapter_keeps_its_extra_fields(caplog: pytest.LogCaptureFixture) -> None:
    adapter = logging.LoggerAdapter(logging.getLogger("proxy"), {"pop": "ams"})
    log_of(adapter).error("cannot do it")
    assert vars(caplog.records[0])["pop"] == "ams"


def test_structlog_logger_is_used_directly() -> None:
    with structlog.testing.capture_logs() as lines:
        log_of(structlog.get_logger()).warning("member state changed", other=4)
    assert lines == [{"event": "member state changed", "other": 4, "log_level": "warning"}]


def test_only_warnings_and_errors_are_printed_without_a_configuration() -> None:
    code = "from pyxdp_gossip.agent.log.adapter import log_of; log = log_of(None); "
    code += "log.info('one'); log.warning('two'); log.error('three')"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert (done.stdout, done.stderr) == ("", "two\nthree\n")
