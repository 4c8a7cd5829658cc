# SPDX-License-Identifier: BSD-2-Clause
"""Micro-benchmarks of single calls, run by `pytest bench/micro --benchmark-json=FILE`.

`conftest.py` provides the fixtures `timed` and `paired`, and writes the result file. The test
modules measure gossip datagrams, frame encapsulation, session keys, the session table, sending, and
the calls to a node. Each call is compared with another library, or with a floor: a lower bound such
as copying the same bytes. The paired rows are published in bench/results/benchmarks.md.
"""
