# SPDX-License-Identifier: BSD-2-Clause
"""Injects random, overlapping faults into a POP, and reports the cause of each broken connection.

Run it as `python -m tests.box.chaos SEED...`. `schedule.py` draws the faults from the table in
`faults.py`. During the run, `witness.py` logs the clients' incidents, and `answers.py` captures the
hosts' SYN-ACKs and resets. `verdict.py` then decides which broken connections the agents
caused, and `waits.py` which long waits, with the packets that `hops.py` has captured.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
import traceback
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path
from typing import Final

import click

from pyxdp_gossip.popbox.failures import BoxError
from pyxdp_gossip.popbox.interrupts import interruptible, terminate
from tests.box.chaos import answers, hops, verdict, waits, witness
from tests.box.chaos.schedule import AT_ONCE, HOSTS, Fault, History, draw, situation
from tests.box.situations.runner.judge import harm
from tests.box.situations.runner.measured import Play
from tests.box.situations.runner.stage import Stage, play
from tools import environment
from tools.paths import ROOT

LOGS: Final = ROOT / "build" / "chaos"
GOOD, BROKEN, NOT_PLAYED, LATE = 0, 1, 2, 3
"""The exit statuses."""
OVERHEAD_S: Final = 300.0
"""The allowance for overhead in the timeout of one seed.

The timeout is this time plus twice the nominal duration of the seed's two plays (one with agents,
one without).
"""


def play_and_evaluate(seed: int, faults: list[Fault], hand_off: bool) -> tuple[list[str], int]:
    """Plays a schedule with and without agents; returns the report and the exit status."""
    history, baseline, seen = History(), History(), []
    capture, baseline_capture = hops.Capture(faults, history), hops.Capture(faults, baseline)
    logs = LOGS / f"seed-{seed}"

    def read(stage: Stage) -> None:
        shutil.rmtree(logs, ignore_errors=True)
        shutil.copytree(stage.box.folder, logs, ignore=all_but_logs)
        found = answers.read(answers.log_of(stage), stage.box.host_ids)
        seen.append(verdict.Run(faults, history, found, witness.read(clients_log(stage))))
        for host in stage.box.host_ids:
            process = stage.box.agent(host).process
            if process is not None and process.popen.poll() is not None:
                history.failures.append(f"the agent of host {host} ended: {process.log_tail()}")

    chosen = situation(
        seed,
        faults,
        history,
        before=(answers.record, capture.start),
        after=(read, capture.read),
        crowd="tests.box.chaos.witness",
    )
    played = excuse_all_resets(play(chosen, has_agents=True, hand_off=hand_off))
    control = situation(
        seed, faults, baseline, before=(baseline_capture.start,), after=(baseline_capture.read,)
    )
    without = play(control, has_agents=False)
    harmed = harm(hops.without_lucky_survivors(without, played, capture.packets), played)
    before = waits.unexplained_waits(without, baseline_capture.packets, baseline_capture.outages)
    after = waits.unexplained_waits(played, capture.packets, capture.outages)
    late = waits.late_clients(without, before, after)
    lines, resets = verdict.report(seen[0], with_waits=bool(late))
    lines += [f"  {line}" for line in [*harmed, *late, *history.failures]]
    status = BROKEN if resets or harmed or history.failures else LATE if late else GOOD
    if status != GOOD:
        lines.append(f"  logs: {logs.relative_to(ROOT)}")
    else:
        shutil.rmtree(logs)
    return lines, status


def all_but_logs(folder: str, files: list[str]) -> list[str]:
    """Returns the names that `copytree` skips: all except log files and folders."""
    return [name for name in files if not (name.endswith(".log") or Path(folder, name).is_dir())]


def clients_log(stage: Stage) -> Path:
    return stage.box.folder / "c1-clients.log"


def excuse_all_resets(played: Play) -> Play:
    """Marks every reset as allowed, because `verdict` checks the resets against the outages.

    That excuses no FIN, because no proxy is shut down here.
    """
    outcomes = [replace(outcome, was_closed=False) for outcome in played.outcomes]
    return replace(played, outcomes=outcomes, gone=dict.fromkeys(range(1, HOSTS + 1), 0.0))


def run_in_subprocess(seed: int, options: list[str], timeout_s: float) -> int:
    """Runs one seed in its own process, to isolate a crash or a hang; returns the exit status."""
    child = subprocess.Popen(
        [sys.executable, "-m", "tests.box.chaos", str(seed), *options], cwd=ROOT
    )
    try:
        return child.wait(timeout_s)
    except subprocess.TimeoutExpired:
        click.echo(f"seed {seed}: no end after {timeout_s:g} s")
        return NOT_PLAYED
    finally:
        terminate(child)


def parse_numbers(text: str) -> list[int]:
    """Parses a list of numbers and ranges, such as "1 2,5-9"."""
    chosen: list[int] = []
    for word in text.replace(",", " ").split():
        first, _, last = word.partition("-")
        chosen += range(int(first), int(last or first) + 1)
    return chosen


def replay_command(
    seeds: Iterable[int], seconds: float, at_once: int, faults: str, without: str, hand_off: bool
) -> str:
    """Returns the command that replays these seeds with the same options."""
    chosen = " ".join(map(str, seeds))
    words = [f'SEED="{chosen}"' if " " in chosen else f"SEED={chosen}", f"SECONDS={seconds:g}"]
    words += [f"AT_ONCE={at_once}"] if at_once != AT_ONCE else []
    words += [f'FAULTS="{faults}"'] if faults else []
    words += [f'WITHOUT="{without}"'] if without else []
    words += [] if hand_off else ["NO_HAND_OFF=1"]
    return " ".join(["make chaos", *words])


def schedule(seed: int, seconds: float, at_once: int, faults: str, without: str) -> list[Fault]:
    """Draws the seed's faults, and filters them by the options `--faults` and `--without`."""
    wanted = parse_numbers(faults)
    left_out = [word.strip() for word in without.split(",") if word.strip()]
    chosen = [
        fault
        for fault in draw(seed, seconds, at_once)
        if (not wanted or fault.number in wanted)
        and not any(word in fault.kind.name for word in left_out)
    ]
    if not chosen:
        raise click.UsageError(f"seed {seed} has no such fault in {seconds:g} s")
    return chosen


def run_one(
    seed: int, seconds: float, at_once: int, faults: str, without: str, hand_off: bool
) -> int:
    """Plays one seed and prints its report."""
    chosen = schedule(seed, seconds, at_once, faults, without)
    click.echo("\n  ".join([f"seed {seed}, {seconds:g} s:", *map(str, chosen)]))
    try:
        lines, status = play_and_evaluate(seed, chosen, hand_off)
    except BoxError as error:
        click.echo(f"  could not be played: {error}")
        return NOT_PLAYED
    except Exception:  # This is a bug in the test harness, not a failure of the product.
        traceback.print_exc()
        return NOT_PLAYED
    click.echo(
        "\n".join([*lines, f"seed {seed}: {'good' if status == GOOD else 'a promise broke'}"])
    )
    return status


@click.command()
@click.argument("seeds", nargs=-1, required=True)
@click.option(
    "--seconds", default=60.0, show_default=True, help="How long each seed injects faults."
)
@click.option(
    "--at-once", default=AT_ONCE, show_default=True, help="The maximum number of concurrent faults."
)
@click.option("--faults", default="", help="Inject only the faults with these numbers.")
@click.option(
    "--without",
    default="",
    help="Skip faults whose names contain one of these comma-separated words.",
)
@click.option("--hand-off/--no-hand-off", default=True, help="Whether the agents have `hand_off`.")
def main(
    seeds: tuple[str, ...], seconds: float, at_once: int, faults: str, without: str, hand_off: bool
) -> None:
    """Injects random, overlapping faults, drawn from each seed (such as 5 or 1-100). Needs root.

    The exit status is 0 if all guarantees held, 1 if one was violated, 2 if a seed could not be
    played, and 3 if clients only waited too long. The last line of the output is the command that
    replays the failed seeds.
    """
    chosen = parse_numbers(" ".join(seeds))
    try:
        with interruptible():
            if len(chosen) == 1:
                results = {
                    chosen[0]: run_one(chosen[0], seconds, at_once, faults, without, hand_off)
                }
            else:
                options = ["--seconds", str(seconds), "--at-once", str(at_once)]
                options += ["--faults", faults, "--without", without]
                options += [] if hand_off else ["--no-hand-off"]
                timeout_s = 4 * seconds + OVERHEAD_S
                results = {seed: run_in_subprocess(seed, options, timeout_s) for seed in chosen}
    except KeyboardInterrupt:
        sys.exit(NOT_PLAYED)
    bad = [seed for seed, result in results.items() if result != GOOD]
    if len(chosen) > 1:
        click.echo(f"{len(chosen)} seeds played, {len(bad)} bad")
    if bad:
        click.echo(replay_command(bad, seconds, at_once, faults, without, hand_off))
    sys.exit(BROKEN if BROKEN in results.values() else max(results.values()))


if __name__ == "__main__":
    environment.isolate()
    main()
