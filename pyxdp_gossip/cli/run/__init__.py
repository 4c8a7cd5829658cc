# SPDX-License-Identifier: BSD-2-Clause
"""Runs the agent as a daemon.

command.py      implements `run`, and is the entry point
daemon.py       handles signals, reloads and stop requests
in_cluster.py   prepares `run --kubernetes`
config_files.py detects changes of the configuration and its key files
ready_file.py   maintains the file that exists while the host may be announced
sd_notify.py    notifies systemd of readiness and status, and feeds its watchdog
sys_admin.py    drops CAP_SYS_ADMIN after its only use
"""
