# SPDX-License-Identifier: BSD-2-Clause
"""Exports the compiled core, which wraps the C code in csrc/.

Import the core's names from this package; `__init__.pyi` declares their types. The package has
three extension modules, and each `.pyx` file lists the `.pxi` files that it consists of:

* `core` checks arguments, and turns the C code's return codes into exceptions.
* `rings` wraps the four AF_XDP rings, and moves packets between them and Python.
* `libxdp` is the cffi binding of libxdp and libbpf.
"""

from pyxdp_gossip._native.core import *  # noqa: F403 # __init__.pyi lists the names.
from pyxdp_gossip._native.structs import *  # noqa: F403
