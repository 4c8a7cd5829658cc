# SPDX-License-Identifier: BSD-2-Clause
"""Raises the limit on open files."""

import contextlib
import resource


def raise_file_limit() -> None:
    """Raises the soft limit on open files to the hard limit.

    The low default limit only matters to programs that call select() on high descriptors.
    """
    hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    with contextlib.suppress(OSError, ValueError):  # fs.nr_open may be below the hard limit.
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
