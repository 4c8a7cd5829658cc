# SPDX-License-Identifier: BSD-2-Clause
"""Defines the exceptions, whose class shows the cause: the configuration, the machine or a peer.

Each message is one line that suggests a remedy, and the command line prints it unchanged.
"""

from __future__ import annotations

import contextlib
import errno
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence


class GossipError(Exception):
    """The base class of the errors that this package raises deliberately."""

    exit_status = 2  # A command that fails with this error exits with this status.


Place = tuple[str, int, str]
"""The location of a configuration value: its table, the table's number if repeated, and its key."""


class ConfigError(GossipError):
    """The operator's configuration file or command-line options are wrong.

    The message names the file, the key, the value and the allowed values.

    Args:
        text: the message for the operator.
        place: the location of the value, if it comes from a configuration.
    """

    def __init__(self, text: str = "", place: Place | None = None) -> None:
        super().__init__(text)
        self.place = place


class HostError(GossipError):
    """This machine lacks a privilege, a kernel feature, an interface, a driver or a package."""


class KernelError(HostError):
    """The kernel refused a call.

    Args:
        text: the message for the operator.
        code: the errno, as a positive number. The default of 0 is only used during unpickling.
    """

    def __init__(self, text: str, code: int = 0) -> None:
        super().__init__(text)
        self.code = code


class RunningError(HostError):
    """Another agent with the same pin directory is already running on this host."""


class DuplicateHostError(GossipError):
    """Another running host of the POP has this host's id, and joined first."""


class PeerError(GossipError):
    """A peer's datagram was rejected. The gossip core counts this error and never propagates it.

    Args:
        reason: the name of the counter in `GossipCounters` that this rejection increments.
    """

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


def abbreviate_list(names: Sequence[object], limit: int = 3) -> str:
    """Joins the first `limit` names and counts the others, so that a message stays readable."""
    more = f" and {len(names) - limit} more" if len(names) > limit else ""
    return ", ".join(map(str, names[:limit])) + more


def format_count(number: int, noun: str) -> str:
    """Formats a count with its noun in the singular or plural: `1 key`, `2 keys`."""
    return f"{number:,} {noun}{'s' * (number != 1)}"


def printable(text: str) -> str:
    """Escapes control characters, so that a file name or a value cannot control the terminal."""
    if text.replace("\n", "").isprintable():  # This is far faster for a long listing.
        return text
    return "".join(
        char if char.isprintable() or char in "\n\t" else repr(char)[1:-1] for char in text
    )


def printable_line(text: str) -> str:
    """Escapes newlines too, so that a file name or a value cannot pass for a line of output."""
    return printable(text).replace("\n", "\\n")


# These errors show that a resource of this host is exhausted. They answer no query.
SHORTAGES: Final = {
    errno.ENOMEM: "this host is out of memory",
    errno.ENOBUFS: "this host is out of buffer space",
    errno.ENOSPC: "the file system is full",
    errno.EDQUOT: "the file system's quota is exceeded",
    errno.EMFILE: "this process has no file descriptors left",
    errno.ENFILE: "this host has no file descriptors left",
}


@contextlib.contextmanager
def shortage_as_host_error(what: str) -> Iterator[None]:
    """Turns an OSError of SHORTAGES into a HostError, whose message has `what` after "cannot"."""
    try:
        yield
    except OSError as error:
        if error.errno in SHORTAGES:
            raise HostError(f"cannot {what}: {error.strerror}") from error
        raise


@contextlib.contextmanager
def suppress_absence(what: str) -> Iterator[None]:
    """Suppresses an OSError that shows a file, device or feature to be unavailable.

    Raises:
        HostError: A shortage has left the answer unknown.
    """
    with contextlib.suppress(OSError), shortage_as_host_error(what):
        yield
