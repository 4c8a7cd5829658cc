# SPDX-License-Identifier: BSD-2-Clause
"""Keeps the settings of the user's shell from the tests, and gives its variables to downloads."""

from __future__ import annotations

import os
import re
import signal
from typing import Final

from pyxdp_gossip.linux.descriptors.limit import raise_file_limit
from tools.paths import ROOT

KEPT: Final = re.compile(
    r"""HOME | USER | LOGNAME | PATH | TMPDIR | LD_LIBRARY_PATH | PYTHONPATH | PYENV_.*
    | CI | STRICT | ZEROCOPY | EXAMPLES | XG_.*  # The tests' own switches.
    | PYTEST_(?!ADDOPTS).*  # The user's options would also apply to a pytest that a test runs.
    | STORAGE_DRIVER  # buildah needs it in a container.
    """,
    re.VERBOSE,
)
FIXED: Final = {"LANG": "C.UTF-8", "TERM": "xterm"}
# Every other variable gets this prefix. It thus has no effect, but still reaches child processes.
HIDDEN: Final = "XG_HIDDEN_"
# A shell, `nohup` or a service manager may start a program with these signals ignored.
SIGNALS: Final = (signal.SIGHUP, signal.SIGQUIT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2)


def isolate() -> None:
    """Sets the variables, the umask and the limit of descriptors that tests run with."""
    for name in [name for name in os.environ if not KEPT.fullmatch(name)]:
        os.environ[HIDDEN + name] = os.environ.pop(name)
    # The Makefile links Ubuntu's bpftool into build/bin, and a user's PATH may lack the others.
    os.environ.update(FIXED, PATH=f"{ROOT}/build/bin:{os.environ['PATH']}:/usr/sbin:/sbin")
    os.umask(0o022)
    raise_file_limit()


def restore_signals() -> None:
    """Lets the programs that this process starts receive their signals.

    An ignored or blocked signal stays so across execve(2), but a handled one gets its default. So
    an empty handler keeps this process alive under `nohup`, without affecting its children.
    """
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    if signal.getsignal(signal.SIGINT) == signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    for number in SIGNALS:
        if signal.getsignal(number) == signal.SIG_IGN:
            signal.signal(number, lambda *_: None)


def for_downloads() -> dict[str, str]:
    """Returns the environment with the user's variables, such as proxies and certificates."""
    restored = {name.removeprefix(HIDDEN): value for name, value in os.environ.items()}
    return restored | dict(os.environ)
