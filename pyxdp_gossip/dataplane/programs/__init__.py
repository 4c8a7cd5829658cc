# SPDX-License-Identifier: BSD-2-Clause
"""Attaches, pins and runs individual BPF programs, mainly on behalf of `Attachments`.

* `entry.py` attaches the fixed entry program that tail-calls the XDP program.
* `link_pins.py` names and finds the pins of the XDP programs.
* `dispatcher_slot.py` manages the XDP program's slot in libxdp's dispatcher.
* `next_program.py` chains the operator's own XDP program behind ours.
* `tc.py` attaches the tc programs, with tcx or as filters.
* `sent_resets.py` attaches the tracepoint programs that count resets.
* `socket_reader.py` reads the services' connections from the kernel.
* `repin.py` pins programs again after a second BPF file system has hidden their pins.
"""
