# SPDX-License-Identifier: BSD-2-Clause
"""Adds and removes services, and only observes those whose sessions the programs cannot find."""
