# SPDX-License-Identifier: BSD-2-Clause
"""`python -m tests.vm` fetches and builds all that the guests need, or prints why it cannot."""

from __future__ import annotations

import os
import sys

from tests.vm import image
from tools import debian_packages
from tools.needs import CannotRunError


def main() -> str | None:
    """Prepares the guests. It returns an error message if this machine cannot run them."""
    choice = os.environ.get("ZEROCOPY")
    if choice == "off":
        print("ZEROCOPY=off: the guest with zero-copy is left out")
        return None
    try:
        # Maps each ZEROCOPY value that selects only core tests to the kernels that they need. No
        # core test needs the large kernel, which has the drivers for real NICs.
        few = {"core": debian_packages.SUITES, "oldest": debian_packages.RELEASES}
        guests = [
            debian_packages.parts(kernel)
            for kernel in few.get(choice or "", debian_packages.KERNELS)
        ]
        for parts in guests:
            image.build(parts)
    except CannotRunError as error:
        return f"the guest with zero-copy cannot run here: {error} (ZEROCOPY=off leaves it out)"
    for parts in guests:
        print(f"guest: {parts}")
    return None


if __name__ == "__main__":
    sys.exit(main())
