# SPDX-License-Identifier: BSD-2-Clause
"""Attaches, pins and runs individual BPF programs, mainly on behalf of `Attachments`."""
