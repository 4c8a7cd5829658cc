# SPDX-License-Identifier: BSD-2-Clause
"""Finds out what the proxy serves, and applies the decision of `agent/announce/policy.py`.

The ready file is written in `cli/run/`, and a node's label in `agent/kubernetes/`.
"""
