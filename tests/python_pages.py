# SPDX-License-Identifier: BSD-2-Clause
"""Follows a programmer's page as its reader does, and compares the output that the page shows.

* A `python` or `toml` block whose first line is a comment with a file name is saved as that file.
* A `console` block has one command and its output, in which `...` stands for any lines.
* A command whose output has the line `^C` is a server. The page continues once the server has
  printed its first line. It is interrupted at the next heading, or when another server replaces it.
"""

from __future__ import annotations

import re
import shlex
import signal
import subprocess
import sys
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from tests.kernel.example_programs import is_idle
from tests.waiting import WAIT_TIMEOUT_S, wait_for

PARTS: Final = re.compile(r"^```(\w+)\n(.*?)^```|^(#+) ", re.MULTILINE | re.DOTALL)
FILE_NAME: Final = re.compile(r"# (\w+\.(?:py|toml))\n")
# These are the times, rates and clients' ports, which differ from run to run.
VARYING: Final = re.compile(
    r"timestamp='\S+'|[\d,]+ per second|[\d.]+ ns|passed in .*|192\.0\.2\.2:\d+"
)
# A `Node` logs this at no fixed point of the output, because its page runs it without a server.
NO_LISTENER: Final = re.compile(r"^problem host=1 .* code='no_listener' .*\n", re.MULTILINE)
INTERRUPT: Final = "^C"
ANY_LINES: Final = "..."


def shell(script: str, prefix: Sequence[str], folder: Path) -> subprocess.Popen[str]:
    """Starts a script of a page with this environment's Python, behind the command `prefix`."""
    programs = shlex.quote(str(Path(sys.executable).parent))
    script = script.replace("sudo ", "").replace("~/venv/bin", programs)
    script = script.replace(" dig ", f" dig +timeout={WAIT_TIMEOUT_S:.0f} ")  # For a busy machine.
    return subprocess.Popen(
        [*prefix, "env", "-C", str(folder), "PYTHONUNBUFFERED=1", "bash", "-ec", script],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )


def run_script(script: str, prefix: Sequence[str], folder: Path) -> None:
    """Runs a script that must succeed."""
    with shell(script, prefix, folder) as process:
        output, _ = process.communicate()
    assert process.returncode == 0, output


class Command:
    """The running command of a `console` block."""

    def __init__(self, block: str, prefix: Sequence[str], folder: Path) -> None:
        self._typed, *self._shown = block.splitlines()
        self.is_server = INTERRUPT in self._shown
        self._printed: list[str] = []
        self._process = shell(self._typed.replace("$", "exec", 1), prefix, folder)

    def expect_line(self) -> None:
        """Reads the output up to the next line that the page shows."""
        may_skip = self._shown[0] == ANY_LINES
        if may_skip:
            del self._shown[0]
        expected = VARYING.sub("", self._shown.pop(0)) + "\n"
        assert self._process.stdout is not None
        while line := self._process.stdout.readline():
            self._printed.append(line)
            if NO_LISTENER.match(line):
                continue
            if not may_skip or VARYING.sub("", line) == expected:
                break
        if VARYING.sub("", line) != expected:
            self._process.kill()
            output = "".join(self._printed) + self._process.stdout.read()
            raise AssertionError(f"{self._typed}\nshould print\n{expected}but printed\n{output}")

    def finish(self) -> None:
        """Compares the remaining output, and waits for the end of the command."""
        while self._shown:
            if self._shown[0] != INTERRUPT:
                self.expect_line()
                continue
            del self._shown[0]
            if self._shown:  # The server prints a result, so it must have read all its packets.
                wait_for(lambda: is_idle(self._process.pid), "the server to wait for packets")
            self._process.send_signal(signal.SIGINT)
        rest, _ = self._process.communicate()
        if not self.is_server:  # An interrupted server may print a traceback, or its last log.
            assert (self._process.returncode, NO_LISTENER.sub("", rest)) == (0, ""), self._typed

    def kill(self) -> None:
        """Ends the command if a failure has left it running."""
        with self._process:
            self._process.kill()


def follow(page: Path, folder: Path, prefix: Sequence[str] = (), *, scripts: bool = False) -> int:
    """Runs a page in `folder`, and returns the number of commands whose output was compared.

    With `scripts`, the page's `sh` blocks run too.
    """
    servers: list[Command] = []
    count, has_client = 0, False

    def stop_servers() -> None:
        while servers:
            servers.pop().finish()

    with ExitStack() as stack:
        for language, block, heading in PARTS.findall(page.read_text()):
            if heading:
                stop_servers()
            elif name := FILE_NAME.match(block):
                (folder / name[1]).write_text(block)
            elif language == "sh" and scripts:
                run_script(block, prefix, folder)
            elif language == "console":
                if has_client and INTERRUPT in block:
                    stop_servers()
                command = Command(block, prefix, folder)
                stack.callback(command.kill)
                count, has_client = count + 1, not command.is_server
                if command.is_server:
                    command.expect_line()
                    servers.append(command)
                else:
                    command.finish()
        stop_servers()
    return count
