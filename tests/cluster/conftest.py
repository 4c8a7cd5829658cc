# SPDX-License-Identifier: BSD-2-Clause
"""Saves the logs of a cluster when one of its tests fails, because its folder is then deleted."""

from __future__ import annotations

import shutil

import pytest

from tools.paths import ROOT


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    report = yield
    if report.failed and (cluster := item.funcargs.get("cluster")):
        saved = ROOT / "build" / "cluster-logs" / item.name
        shutil.rmtree(saved, ignore_errors=True)
        for pattern in ("*.log", "node*/*.log", "node*/log/pods/*/*/*.log"):
            for log in cluster.folder.glob(pattern):
                copy = saved / log.relative_to(cluster.folder)
                copy.parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(log, copy)
        report.sections.append(("logs of the cluster", str(saved)))
    return report
