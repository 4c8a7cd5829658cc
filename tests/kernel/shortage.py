# SPDX-License-Identifier: BSD-2-Clause
"""Makes the test process run out of descriptors."""

from __future__ import annotations

import resource
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def no_descriptors() -> Iterator[None]:
    """Makes every thread's attempt to open a file or a socket fail with EMFILE."""
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    # The standard streams take up this limit. With a lower one, poll() would fail with EINVAL.
    resource.setrlimit(resource.RLIMIT_NOFILE, (3, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, before)
