# SPDX-License-Identifier: BSD-2-Clause
"""Lists the XDP features, limits and quirks of NIC drivers.

Each module has tables that are keyed by driver name, and functions that derive advice from them.

`README.md` names the kernel functions that these facts come from.
"""
