# SPDX-License-Identifier: BSD-2-Clause
"""Maps an IP version to its address family, and to the box's VIP."""

import socket
from typing import Final

from pyxdp_gossip.popbox import names

FAMILIES: Final = {4: socket.AF_INET, 6: socket.AF_INET6}
VIPS: Final = {4: names.VIP4, 6: names.VIP6}
