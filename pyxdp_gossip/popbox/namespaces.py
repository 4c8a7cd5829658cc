# SPDX-License-Identifier: BSD-2-Clause
"""Creates network namespaces with the kernel's default settings, and moves threads into them."""

import ctypes
import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final, TypeVar

from pyxdp_gossip.popbox import commands
from pyxdp_gossip.popbox.failures import BoxError

Result = TypeVar("Result")

CLONE_NEWNET: Final = 0x40000000
NETNS_ROOT: Final = Path("/run/netns")

_OFF: Final = (
    "forwarding", "accept_local", "arp_accept", "arp_announce", "arp_filter", "arp_ignore",
    "arp_notify", "drop_gratuitous_arp", "drop_unicast_in_l2_multicast", "force_igmp_version",
    "ignore_routes_with_linkdown", "log_martians", "promote_secondaries", "proxy_arp",
    "route_localnet", "rp_filter", "src_valid_mark",
)  # fmt: skip
_ON: Final = ("accept_redirects", "secure_redirects", "send_redirects", "shared_media")
IPV4_DEFAULTS: Final = dict.fromkeys(_OFF, 0) | dict.fromkeys(_ON, 1)
"""The kernel's own values of net.ipv4.conf.{all,default}.

A new namespace copies these settings from the machine, but not those of IPv6 (devinet_init_net() in
net/ipv4/devinet.c). For example, Ubuntu sets rp_filter to 2, and Docker turns forwarding on.
"""

_libc = ctypes.CDLL(None, use_errno=True)


def create_namespaces(*names: str) -> None:
    """Creates named network namespaces that have IPV4_DEFAULTS.

    Raises:
        BoxError: The kernel refused. The caller removes the namespaces that exist by then.
    """
    lines = "".join(f"netns add {name}\n" for name in names)
    commands.run("creating the namespaces", ["ip", "-batch", "-"], lines)
    for name in names:
        set_defaults(name)


def set_defaults(namespace: str) -> None:
    """Gives IPV4_DEFAULTS to a new namespace, such as /proc/PID/ns/net after `unshare`."""
    try:
        with inside(namespace):
            for key, value in IPV4_DEFAULTS.items():
                for scope in ("all", "default", "lo"):
                    Path(f"/proc/sys/net/ipv4/conf/{scope}/{key}").write_text(str(value))
    except OSError as error:
        raise BoxError(f"setting the sysctls of {namespace}: {error}") from None


def enter(namespace: str) -> None:
    """Moves the calling thread into a network namespace, given by its name or absolute path.

    `os.setns` would need Python 3.12.
    """
    descriptor = os.open(NETNS_ROOT / namespace, os.O_RDONLY | os.O_CLOEXEC)
    try:
        _set_namespace(descriptor)
    finally:
        os.close(descriptor)


def _set_namespace(descriptor: int) -> None:
    if _libc.setns(descriptor, CLONE_NEWNET) != 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))


@contextmanager
def inside(namespace: str) -> Iterator[None]:
    """Moves the calling thread into a network namespace, and back when the context ends.

    Use this instead of `call_inside` for work that a signal must be able to interrupt, because
    such work has to run in the thread that receives the signal.
    """
    home = os.open("/proc/thread-self/ns/net", os.O_RDONLY | os.O_CLOEXEC)
    try:
        enter(namespace)
        yield
    finally:
        _set_namespace(home)
        os.close(home)


def call_inside(namespace: str, function: Callable[..., Result], *arguments: Any) -> Result:
    """Calls a function in a new thread that enters a network namespace, and returns its result."""
    results: list[Result] = []
    failures: list[BaseException] = []

    def work() -> None:
        try:
            enter(namespace)
            results.append(function(*arguments))
        except BaseException as failure:
            failures.append(failure)

    thread = threading.Thread(target=work)
    thread.start()
    thread.join()
    if failures:
        raise failures[0]
    return results[0]
