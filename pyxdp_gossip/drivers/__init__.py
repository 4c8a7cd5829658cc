# SPDX-License-Identifier: BSD-2-Clause
"""Lists the XDP features, limits and quirks of NIC drivers.

Each module has tables that are keyed by driver name, and functions that derive advice from them.

* `attach_mode.py` chooses between native and generic XDP.
* `kernel_support.py` lists the first kernel release with each XDP feature.
* `native_xdp.py` lists the settings that prevent native XDP.
* `quirks.py` lists the side effects of attaching an XDP program.
* `socket_losses.py` lists the devices on which a program's AF_XDP sockets miss frames.
* `zero_copy.py` lists what zero-copy mode requires if the host shares the queue.
* `zero_copy_faults.py` lists the cases in which zero-copy mode is refused.

`README.md` names the kernel functions that these facts come from.
"""
