# SPDX-License-Identifier: BSD-2-Clause
"""Locates the checkout, from which the tools and the tests derive all other paths."""

from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[1]
