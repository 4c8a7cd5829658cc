# SPDX-License-Identifier: BSD-2-Clause
"""Starts the command line, for both `python -m pyxdp_gossip` and `pyxdp-gossip`."""

import signal
import sys


def main() -> None:
    """Runs the command line.

    For the `run` command, the signals that the agent handles are blocked first. The agent's modules
    take a moment to load, and a signal in that time would otherwise kill the process.
    """
    if sys.argv[1:2] == ["run"]:
        handled = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)
        signal.pthread_sigmask(signal.SIG_BLOCK, (*handled, signal.SIGRTMIN))
    from pyxdp_gossip.cli import main as command_line

    command_line()


if __name__ == "__main__":
    main()
