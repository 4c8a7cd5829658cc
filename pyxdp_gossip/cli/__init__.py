# SPDX-License-Identifier: BSD-2-Clause
"""Implements the `pyxdp-gossip` command line, whose entry point is `main()`.

This file dispatches to the commands and reports their errors. `COMMANDS` maps each command to its
module, which defines the command as `NAME_command`. A command with several files has a subpackage:
`assess`, `doctor`, `export`, `replay`, `run` and `top`.

    demo.py, detach.py, history.py, init.py, janitor.py, sim.py    the commands with these names
"""

from __future__ import annotations

import contextlib
import errno
import gc
import importlib
import select
import sys
import traceback
from copy import copy
from inspect import cleandoc
from pathlib import Path
from typing import Final, NoReturn

import click
from click.shell_completion import CompletionItem

from pyxdp_gossip.agent.log.journal import prefix
from pyxdp_gossip.errors import SHORTAGES, GossipError, HostError, printable
from pyxdp_gossip.release import VERSION

STDERR_TIMEOUT_S: Final = 5.0  # The longest wait for standard error to become writable.
DONE, BAD_RESULT, NOT_STARTED = 0, 1, 2
COMMANDS: Final = {
    "assess": (
        "cli.assess.command",
        "Counts the connections that ECMP changes break on this host.",
    ),
    "config": ("cli.config", "Checks or shows a configuration, or writes an example."),
    "demo": ("cli.demo", "Compares a test POP without and with pyxdp-gossip."),
    "detach": ("cli.detach", "Removes the BPF programs that a stopped agent left attached."),
    "doctor": (
        "cli.doctor.command",
        "Checks this host's setup, and suggests a fix for each problem.",
    ),
    "drain": ("cli.drain", "Takes this host out of service, for example before a reboot."),
    "dump": (
        "cli.replay.commands",
        "Writes a running agent's state to a file for explain and replay.",
    ),
    "explain": ("cli.replay.commands", "Explains what happens to one packet, and why."),
    "export": ("cli.export.command", "Serves this host's metrics to Prometheus."),
    "forget": ("cli.control", "Removes a retired host from the member lists of all hosts."),
    "history": ("cli.history", "Shows what happened to a client's connections."),
    "init": ("cli.init", "Inspects this host, and writes a configuration and a key for the POP."),
    "janitor": ("cli.janitor", "Removes the stale labels of Kubernetes nodes."),
    "keygen": ("cli.config", "Prints a new key, or adds it to a key file."),
    "leave": ("cli.control", "Stops the agent and removes everything that it attached."),
    "members": ("cli.control", "Lists the other hosts of the POP: id, address, state."),
    "owner": ("cli.control", "Shows which host owns a client's sessions."),
    "ready": ("cli.control", "Marks this host ready, even if it sees no other host."),
    "reload": ("cli.control", "Reloads the agent's configuration."),
    "replay": ("cli.replay.commands", "Runs a capture through the data path, without privileges."),
    "run": ("cli.run.command", "Runs the agent in the foreground."),
    "sessions": ("cli.control", "Lists the sessions that this host owns."),
    "status": ("cli.control", "Shows the whole POP and its problems."),
    "support": (
        "cli.doctor.support_command",
        "Collects diagnostics for a bug report into one archive.",
    ),
    "top": ("cli.top.command", "Shows the whole POP live: hosts, strays, drops, queues."),
    "undrain": ("cli.control", "Puts a drained host back into service."),
    "upgrade": ("cli.control", "Stops the agent and removes the ready file; forwarding goes on."),
}
"""Maps each command to its module and its one-line summary.

A command's --help shows this summary, followed by the docstring of the command's function.
"""
TASKS: Final = {
    "set up": ("demo", "assess", "init", "config", "keygen", "doctor", "run"),
    "operate": (
        "status", "top", "drain", "undrain", "ready", "reload", "upgrade", "forget", "leave",
        "detach", "export", "janitor",
    ),
    "investigate": (
        "history", "owner", "sessions", "members", "dump", "explain", "replay", "support",
    ),
}  # fmt: skip
"""The sections of --help. Each lists its commands in the order in which they are needed."""


def fail(message: str, status: int = NOT_STARTED) -> NoReturn:
    """Prints the message as one line on standard error, and exits with the status."""
    line = f"pyxdp-gossip: {printable(' '.join(message.split()))}"
    # If standard error is full or has no reader, the exit status alone reports the failure.
    with contextlib.suppress(OSError):
        if select.select((), (2,), (), STDERR_TIMEOUT_S)[1]:
            click.echo(prefix("error", sys.stderr) + line, err=True)
    sys.exit(status)


def unavailable(name: str, why: HostError) -> click.Command:
    """Returns a placeholder command that accepts any arguments and reports the missing library."""

    def refuse() -> NoReturn:
        raise why

    anything = {"ignore_unknown_options": True, "allow_extra_args": True}
    return click.Command(name, callback=refuse, help=str(why), context_settings=anything)


class Commands(click.Group):
    """A command group that imports each command's module only when that command is used.

    A running agent needs neither the demo nor the capture readers, and would keep them in
    memory for its whole lifetime. Listing the commands imports no module.
    """

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in COMMANDS:
            return None
        module_name, summary = COMMANDS[cmd_name]
        # Garbage collection is paused during the import. It would take a tenth of the import time,
        # and find little to free.
        gc.disable()
        try:
            module = importlib.import_module(f"pyxdp_gossip.{module_name}")
        except HostError as error:  # A library is missing. The other commands still work.
            return unavailable(cmd_name, error)
        finally:
            gc.enable()
        command: click.Command = copy(getattr(module, f"{cmd_name}_command"))
        command.help = f"{summary}\n\n{cleandoc(command.help or '')}"
        return command

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        names = [
            CompletionItem(name, help=summary)
            for name, (_, summary) in COMMANDS.items()
            if name.startswith(incomplete)
        ]
        return names + click.Command.shell_complete(self, ctx, incomplete)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(map(len, COMMANDS))
        for task, names in TASKS.items():
            with formatter.section(f"Commands to {task}"):
                formatter.write_dl([(name.ljust(width), COMMANDS[name][1]) for name in names])


@click.group(
    cls=Commands, context_settings={"help_option_names": ["-h", "--help"]}, no_args_is_help=False
)
@click.version_option(VERSION)
def cli() -> None:
    """Keeps client connections alive when an ECMP router changes its next hops."""


def main() -> None:
    """Runs the command line. An error prints one line, and a usage error exits with status 2."""
    try:
        cli.main(prog_name="pyxdp-gossip", standalone_mode=False)
    except click.exceptions.Exit as leave:
        sys.exit(leave.exit_code)
    except click.Abort:
        sys.exit(DONE)
    except click.UsageError as error:
        command = error.ctx.command_path if error.ctx else "pyxdp-gossip"
        message = error.format_message()
        fail(f"{message}{'' if message[-1:] in '.?)' else '.'} See `{command} --help`.")
    except click.ClickException as error:
        fail(error.format_message())
    except GossipError as error:
        fail(str(error), error.exit_status)
    except Exception as error:
        fail(describe_shortage(error) or describe_bug(error))


def describe_shortage(error: Exception) -> str | None:
    """Returns a message if the error means that a resource is exhausted, otherwise None."""
    if isinstance(error, MemoryError):
        return f"{SHORTAGES[errno.ENOMEM]}: free some memory, or use a smaller input file"
    if isinstance(error, RuntimeError) and "start new thread" in str(error):
        return "cannot start a thread: stop some processes, or raise the process limit"
    if isinstance(error, OSError) and error.errno in SHORTAGES:
        where = f" ({error.filename})" if error.filename else ""
        return f"{SHORTAGES[error.errno]}{where}: reduce the usage, or raise the limit"
    return None


def describe_bug(error: Exception) -> str:
    """Describes an unexpected exception in one line, with enough detail for a bug report."""
    frames = traceback.extract_tb(error.__traceback__)
    where = f" at {Path(frames[-1].filename).name}:{frames[-1].lineno}" if frames else ""
    return f"this is a bug, please report it: {type(error).__name__}: {error}{where}"
