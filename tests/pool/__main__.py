# SPDX-License-Identifier: BSD-2-Clause
"""Runs pyxdp-gossip's command line with the pool, in place of `python -m pyxdp_gossip`."""

from pyxdp_gossip.__main__ import main
from tests.pool import lending

lending.install()
main()
