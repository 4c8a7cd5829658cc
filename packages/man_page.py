# SPDX-License-Identifier: BSD-2-Clause
"""Prints the man page pyxdp-gossip(8), generated from the help texts of the commands."""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import date
from importlib.metadata import version

import click

from pyxdp_gossip.cli import cli

NAME = "pyxdp-gossip"
FILES = {
    "/etc/pyxdp-gossip/pop.toml": "The configuration that the systemd unit uses.",
    "/etc/pyxdp-gossip/gossip.key": "The gossip keys. The file is the same on all hosts.",
    "/run/pyxdp-gossip/ready": "Exists while the host is ready to be announced.",
}


def escape(text: str) -> str:
    """Escapes text so that roff prints it literally (groff_char(7))."""
    text = text.replace("\\", r"\e").replace("-", r"\-").replace("'", r"\(aq")
    return re.sub(r"(?m)^\.", r"\&.", text)


def paragraphs(help_text: str) -> Iterator[str]:
    """Converts a click help text to roff. A paragraph after \\b keeps its line breaks."""
    for paragraph in re.split(r"\n\s*\n", help_text.strip()):
        if paragraph.startswith("\b\n"):
            yield f".PP\n.nf\n{escape(paragraph[2:])}\n.fi"
        else:
            yield f".PP\n{escape(' '.join(paragraph.split()))}"


def section(command: click.Command, context: click.Context) -> Iterator[str]:
    """Yields the roff for a command, its options and its subcommands."""
    usage = " ".join(command.collect_usage_pieces(context))
    yield f'.SS "{escape(context.command_path)} {escape(usage)}"'
    yield from paragraphs(command.help or "")
    for parameter in command.params:
        record = parameter.get_help_record(context)
        if record is not None and isinstance(parameter, click.Option):
            yield f".TP\n.B {escape(record[0])}\n{escape(record[1])}"
    yield from subcommands(command, context)


def subcommands(command: click.Command, context: click.Context) -> Iterator[str]:
    """Yields a section for each command of a group, in the order that the group lists them."""
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            subcommand = command.get_command(context, name)
            if subcommand is not None:
                yield from section(
                    subcommand, click.Context(subcommand, parent=context, info_name=name)
                )


def page() -> Iterator[str]:
    """Yields the whole page, written with roff's man macros (groff_man(7))."""
    context = click.Context(cli, info_name=NAME)
    summary = " ".join((cli.help or "").split()).rstrip(".")
    yield f'.TH PYXDP\\-GOSSIP 8 {date.today()} "{version(NAME)}" "{NAME}"'
    yield f".SH NAME\n{escape(NAME)} \\- {escape(summary)}"
    yield f".SH SYNOPSIS\n.B {escape(NAME)}\nCOMMAND [OPTIONS] [ARGUMENTS]"
    yield ".SH COMMANDS"
    yield from subcommands(cli, context)
    yield ".SH FILES"
    for path, meaning in FILES.items():
        yield f".TP\n.I {escape(path)}\n{escape(meaning)}"


if __name__ == "__main__":
    print("\n".join(page()))
