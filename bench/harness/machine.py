# SPDX-License-Identifier: BSD-2-Clause
"""Describes the machine that a benchmark runs on, and summarizes repeated measurements."""

from __future__ import annotations

import gzip
import hashlib
import inspect
import os
import platform
import re
import statistics
import subprocess
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final, TypeVar

from pyxdp_gossip._native import SessionTable
from pyxdp_gossip.release import RELEASE

Name = TypeVar("Name")

ROOT: Final = Path(__file__).resolve().parents[2]
NOT_MEASURED: Final = (":!bench/results", ":!docs", ":!tests", ":!*.md")
CPU_FLAGS: Final = (
    "hypervisor", "sse4_2", "aes", "avx2", "avx512f", "avx512bw", "avx512dq", "avx512vl",
    "vaes", "erms", "fsrm", "asimd", "sve",
)  # fmt: skip
"""The CPU flags that select a code path or help to explain a result."""
CACHES: Final = Path("/sys/devices/system/cpu/cpu0/cache")
HUGE_PAGES: Final = Path("/sys/kernel/mm/transparent_hugepage")
# The patterns for the two places in which an object file names its compiler. The DWARF producer
# string includes the compiler flags. The .comment section has only the name and the version.
PRODUCER: Final = re.compile(rb"GNU C\d+ [\w.+ /=,:-]+")
COMMENT: Final = re.compile(rb"GCC: \([^)\0]+\) [\d.]+|clang version [\d.]+")

STEADY_PERCENT: Final = 5.0
"""A figure is steady if its interquartile range is at most this percentage of its median."""
# The fewest samples with which a figure can be steady. With fewer, the quartiles are meaningless.
STEADY_SAMPLES_MIN: Final = 5
REPEAT_FACTOR_MAX: Final = 4
"""An unsteady figure gets at most this many times the requested number of samples."""
SPREAD: Final = ("min", "max", "spread_percent", "is_steady", "samples", "yardstick")
"""The keys that `repeat` returns in addition to "value"."""
SMALL_RATIO: Final = 0.1  # A ratio below this is stored with more decimals.
DIGITS: Final = 3
# The input of `yardstick`. It is small enough to share the CPU cache with the benchmark's data.
YARDSTICK_DATA: Final = bytes(1 << 18)


def describe() -> dict[str, Any]:
    """Returns the machine's hardware, kernel and compiler, and how idle it is during one second.

    Call this function before measuring. "load_at_start" may still include an earlier benchmark.
    """
    memory_kib = int(Path("/proc/meminfo").read_text().split()[1])
    return {
        **_processor(),
        "cores": os.cpu_count(),
        "cpus": sorted(os.sched_getaffinity(0)),
        **_caches(),
        "memory_gib": round(memory_kib / 1024 / 1024, 1),
        "huge_pages": {name: _chosen(HUGE_PAGES / name) for name in ("enabled", "shmem_enabled")},
        "kernel": platform.release(),
        "python": platform.python_version(),
        "compiler": built_by(Path(inspect.getfile(SessionTable)).read_bytes()),
        "release": RELEASE,
        "source": _source(),
        "load_at_start": round(os.getloadavg()[0], 2),
        "idle_share": idle_share(),
    }


def idle_share() -> float:
    """Returns the share of all CPUs' time that is idle in the next second (/proc/stat, proc(5))."""

    def ticks() -> list[int]:
        # The eight fields end with the time that a hypervisor has stolen. The fourth is idle.
        return [int(word) for word in Path("/proc/stat").read_text().split()[1:9]]

    before = ticks()
    time.sleep(1)
    spent = [now - earlier for now, earlier in zip(ticks(), before, strict=True)]
    return round(spent[3] / max(1, sum(spent)), 2)


def _processor() -> dict[str, Any]:
    """Returns the name and the flags of the first processor in /proc/cpuinfo."""
    cpuinfo: dict[str, str] = {}
    for line in Path("/proc/cpuinfo").read_text().splitlines():
        name, _, value = line.partition(":")
        cpuinfo.setdefault(name.strip(), value.strip())
    flags = set(cpuinfo.get("flags", cpuinfo.get("Features", "")).split())
    return {
        "cpu": cpuinfo.get("model name", "unknown"),
        "cpu_flags": [flag for flag in CPU_FLAGS if flag in flags],
    }


def counts_irq_time_apart() -> bool:
    """Returns whether the kernel excludes IRQ and softirq time from the CPU time of processes."""
    try:
        config = gzip.decompress(Path("/proc/config.gz").read_bytes())
    except OSError:
        config = _text(Path(f"/boot/config-{platform.release()}")).encode()
    is_off = "tsc=noirqtime" in Path("/proc/cmdline").read_text()
    return b"\nCONFIG_IRQ_TIME_ACCOUNTING=y\n" in config and not is_off


def _text(path: Path) -> str:
    """Returns the contents of a file, or an empty string if it cannot be read."""
    try:
        return path.read_text().strip()
    except OSError:
        return ""


def _caches() -> dict[str, str]:
    """Returns the sizes of the data caches, such as `{"cache_l2": "2048K"}`."""
    return {
        f"cache_l{_text(index / 'level')}": _text(index / "size")
        for index in sorted(CACHES.glob("index*"))
        if _text(index / "type") != "Instruction"
    }


def _chosen(path: Path) -> str:
    """Returns the selected value of a sysfs setting of the form `always [madvise] never`."""
    found = re.search(r"\[([^]]+)]", _text(path))
    return found.group(1) if found else "unknown"


def built_by(module: bytes) -> str:
    """Returns the compiler and the flags that are recorded in an object file.

    Args:
        module: the contents of an ELF file whose debug sections are not compressed.

    Returns:
        The compiler's description, or "unknown" if the file was stripped.
    """
    found = PRODUCER.search(module) or COMMENT.search(module)
    return found.group(0).decode() if found else "unknown"


def _source() -> str:
    """Returns the current commit, followed by `+` if the measured code has uncommitted changes."""

    def git(*words: str) -> str:
        argv = ["git", "-C", str(ROOT), *words]
        return subprocess.run(argv, capture_output=True, text=True, check=True).stdout.strip()

    try:
        changed = git("status", "--porcelain", "--", ".", *NOT_MEASURED)
        return git("rev-parse", "--short=12", "HEAD") + ("+" if changed else "")
    except (OSError, subprocess.CalledProcessError):
        return "unknown"


def spread_percent(samples: Sequence[float]) -> float:
    """Returns the interquartile range as a percentage of the median."""
    middle = statistics.median(samples)
    if len(samples) < 2 or middle == 0:
        return 0.0
    low, _, high = statistics.quantiles(samples, n=4, method="inclusive")
    return abs((high - low) / middle) * 100


def is_steady(samples: Sequence[float]) -> bool:
    """Returns whether there are enough samples, and their spread is small enough."""
    return len(samples) >= STEADY_SAMPLES_MIN and spread_percent(samples) <= STEADY_PERCENT


def rounded(samples: Sequence[float]) -> list[float]:
    """Rounds samples for the result file."""
    return [round(sample, DIGITS) for sample in samples]


def yardstick() -> float:
    """Returns the microseconds taken by a fixed reference workload.

    The workload does not depend on this project's code, so it shows the machine's current speed.
    """
    begin = time.perf_counter_ns()
    hashlib.sha256(YARDSTICK_DATA).digest()
    return (time.perf_counter_ns() - begin) / 1e3


def repeat(measure: Callable[[], float], times: int) -> dict[str, Any]:
    """Returns the median and the spread of at least `times` measurements, after one warm-up.

    While the samples are not steady, more are taken, up to `REPEAT_FACTOR_MAX * times` in total.
    In the result, "is_steady" is whether the final samples are steady, and "yardstick" holds the
    time of the reference workload before each sample.
    """
    measure()
    samples: list[float] = []
    yardsticks: list[float] = []
    while len(samples) < times or (
        not is_steady(samples) and len(samples) < REPEAT_FACTOR_MAX * times
    ):
        yardsticks.append(yardstick())
        samples.append(measure())
    return {**summary(samples), "yardstick": rounded(yardsticks)}


def summary(samples: Sequence[float]) -> dict[str, Any]:
    """Returns the row keys that summarize the samples."""
    return {
        "value": round(statistics.median(samples), DIGITS),
        "min": round(min(samples), DIGITS),
        "max": round(max(samples), DIGITS),
        "spread_percent": round(spread_percent(samples), 1),
        "is_steady": is_steady(samples),
        "samples": rounded(samples),
    }


def alone(ours: Sequence[float]) -> dict[str, Any]:
    """Returns the median and the spread of our rounds, when no other system was measured."""
    return {
        "value": round(statistics.median(ours), 2),
        "min": round(min(ours), 2),
        "max": round(max(ours), 2),
        "spread_percent": round(spread_percent(ours), 1),
        "samples": rounded(ours),
    }


def paired(ours: Sequence[float], peer: str, theirs: Sequence[float]) -> dict[str, Any]:
    """Summarizes our rounds, the interleaved rounds of the system `peer`, and their ratios."""
    pairs = [mine / other for mine, other in zip(ours, theirs, strict=True)]
    digits = 3 if min(pairs) >= SMALL_RATIO else 6
    return {
        **alone(ours),
        "peer": peer,
        "theirs": round(statistics.median(theirs), 2),
        "theirs_min": round(min(theirs), 2),
        "theirs_max": round(max(theirs), 2),
        "theirs_samples": rounded(theirs),
        "ratio": round(statistics.median(pairs), digits),
        "ratio_min": round(min(pairs), digits),
        "ratio_max": round(max(pairs), digits),
    }


def interleaved_order(names: Sequence[Name], rounds: int) -> list[Name]:
    """Returns the order in which to measure `names`, so that drift in the machine's speed cancels.

    Each name appears once per round. The rounds alternate between forward and reverse order (ABBA),
    and each pair of rounds starts with a different name.
    """
    order: list[Name] = []
    for number in range(rounds):
        first = number // 2 % max(1, len(names))
        rotated = [*names[first:], *names[:first]]
        order += rotated[::-1] if number % 2 else rotated
    return order
