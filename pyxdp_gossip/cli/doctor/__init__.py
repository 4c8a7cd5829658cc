# SPDX-License-Identifier: BSD-2-Clause
"""Checks whether a host is set up correctly for an agent, and collects data for bug reports.

The entry point is `checks.examine()`. Each check takes a `CheckContext` and yields findings.
"""
