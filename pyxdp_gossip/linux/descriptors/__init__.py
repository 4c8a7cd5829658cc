# SPDX-License-Identifier: BSD-2-Clause
"""Manages this process's file descriptors, and the folders of its files."""
