# SPDX-License-Identifier: BSD-2-Clause
"""Stores and reports the anomalies of sessions, such as strays, resets and ECMP changes.

The agent appends anomalies with `store.HistoryWriter` and reads them with `store.search()`. The
`history` command formats the anomalies of all hosts with `timeline.format_timeline()`.
"""
