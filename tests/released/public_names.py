# SPDX-License-Identifier: BSD-2-Clause
"""Prints what the API reference and --help show, for whichever version Python imports.

The arguments are the dotted names of the modules and objects to list. Each line is the path of one
entry, so it begins with the line of its parent. A name that does not exist prints nothing.
"""

from __future__ import annotations

import importlib
import inspect
import sys

import click

from pyxdp_gossip.cli import cli


def resolve(dotted: str) -> object:
    """Returns a dotted name's object. As in `from a import b`, an attribute hides a submodule."""
    parent, _, name = dotted.rpartition(".")
    if parent and hasattr(owner := resolve(parent), name):
        return getattr(owner, name)
    return importlib.import_module(dotted)


def show(path: str, thing: object) -> None:
    """Prints a module with its public names, a class with its members, or a function."""
    show_parameters(path, thing)
    if inspect.ismodule(thing):
        for name in getattr(thing, "__all__", ()):
            if hasattr(thing, name):
                show(f"{path} {name}", getattr(thing, name))
    elif inspect.isclass(thing):
        for name in dir(thing):
            if not name.startswith("_"):
                show_parameters(f"{path} {name}", getattr(thing, name))


def show_parameters(path: str, thing: object) -> None:
    """Prints the path, and each way in which a caller can pass or omit each parameter."""
    print(path)
    try:
        parameters = inspect.signature(thing).parameters.values()  # type: ignore[arg-type]
    except (TypeError, ValueError):
        return
    for place, each in enumerate(parameters):
        print(path, each.name)
        if each.kind in (each.POSITIONAL_ONLY, each.POSITIONAL_OR_KEYWORD):
            print(path, each.name, f"(position {place})")
        if each.kind in (each.KEYWORD_ONLY, each.POSITIONAL_OR_KEYWORD):
            print(path, each.name, "(keyword)")
        if each.default is not each.empty:
            print(path, each.name, "(optional)")


def show_command(path: str, command: click.Command) -> None:
    """Prints a command with its flags and its subcommands."""
    print(path)
    for option in command.params:
        for word in option.opts + option.secondary_opts:
            print(path, word)
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            if subcommand := command.get_command(context, name):
                show_command(f"{path} {name}", subcommand)


if __name__ == "__main__":
    for dotted in sys.argv[1:]:
        try:
            found = resolve(dotted)
        except ModuleNotFoundError:
            continue
        show(dotted.replace(".", " "), found)
    show_command("pyxdp-gossip", cli)
