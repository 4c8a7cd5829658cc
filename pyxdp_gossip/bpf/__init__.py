# SPDX-License-Identifier: BSD-2-Clause
"""Loads, attaches and pins BPF objects, maps and links.

The entry point is `libbpf.BpfObject`. The compiled programs (`*.bpf.o`) are in this folder too.

* `libbpf.py` loads objects, and reads, writes and pins their maps.
* `links.py` attaches programs through BPF links, and finds the attached ones.
* `libxdp.py` imports the cffi module over libxdp and libbpf.
* `failures.py` turns their failures into one-line errors.
* `privileges.py` reads the calling thread's capabilities.
* `kfuncs.py` finds the kfuncs that the XDP program calls.
* `dispatcher.py` attaches an XDP program through libxdp's dispatcher.
* `tcx.py` attaches a program to an interface's tcx chain.
* `kernel_release.py` parses kernel releases.
* `mounts.py` finds the cgroup v2 tree and mounts the BPF file system.
"""
