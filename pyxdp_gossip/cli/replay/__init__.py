# SPDX-License-Identifier: BSD-2-Clause
"""Runs captured or pasted packets through the forwarder offline, without privileges."""
