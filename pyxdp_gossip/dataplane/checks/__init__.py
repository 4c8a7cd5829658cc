# SPDX-License-Identifier: BSD-2-Clause
"""Finds host settings that break forwarding.

The entry point is `host_settings.CHECKS`, which both `doctor` and the running agent evaluate.

* `host_settings.py` checks the MTU, offloads, driver, listeners, sysctls and mounts.
* `default_route.py` finds uplinks that the configuration lacks.
* `faults.py` holds the descriptions and remedies that `doctor` and the agent share.
* `interface_hint.py` suggests an interface if the configured ones are unusable or too few.
"""
