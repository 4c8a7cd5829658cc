# SPDX-License-Identifier: BSD-2-Clause
"""Micro-benchmarks of single calls, run by `pytest bench/micro --benchmark-json=FILE`.

`conftest.py` provides the `timed` fixture and writes the result file. The test modules measure
gossip datagrams, frame encapsulation, the session table and the control socket. A test whose name
ends in `_floor` measures a lower bound for comparison, such as copying the same bytes.
"""
