# SPDX-License-Identifier: BSD-2-Clause
"""Finds host settings that break forwarding.

The entry point is `host_settings.CHECKS`, which both `doctor` and the running agent evaluate.
"""
