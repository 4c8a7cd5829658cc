# SPDX-License-Identifier: BSD-2-Clause
"""Tests the wait for a signal in a process that is paused meanwhile."""

import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.waiting import wait_for
from tools.paths import ROOT

TIMEOUT_S = 0.1
WAITER = f"""
import signal
from pyxdp_gossip.linux.signals import wait_for_signal
signals = signal.SIGHUP, signal.SIGRTMIN, signal.SIGHUP
signal.pthread_sigmask(signal.SIG_BLOCK, signals)
print(flush=True)
while not (received := wait_for_signal(signals, {TIMEOUT_S})):
    pass
print(*received)
"""
SI_USER = 0


@pytest.mark.parametrize("number", [signal.SIGHUP, signal.SIGRTMIN])
def test_pause_beyond_the_timeout_is_no_signal(number):
    argv = [sys.executable, "-c", WAITER]
    with subprocess.Popen(argv, cwd=ROOT, stdout=subprocess.PIPE, text=True) as child:
        child.stdout.readline()
        stat = Path(f"/proc/{child.pid}/stat")
        wait_for(lambda: ") S " in stat.read_text(), "the wait")
        child.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, child.pid, os.WSTOPPED)
        time.sleep(2 * TIMEOUT_S)
        child.send_signal(signal.SIGCONT)
        child.send_signal(number)
        printed = child.stdout.read()
    assert printed == f"{number} {SI_USER} {os.getpid()} {os.getuid()}\n"
