"""Run the benchmarks: `python -m benchmarks.run [--only NAME] [--seconds S] [--out FILE]`."""

from __future__ import annotations

import argparse
import json
import random
import secrets
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import asdict
from pathlib import Path
from typing import Any, NoReturn

from benchmarks import (
    failover,
    figures,
    machine,
    machine_restart,
    processes,
    profiles,
    throughput,
    ttl,
    workers,
)
from benchmarks.contenders import REPOSITORY, Beanstalkd, Contender, Coterie, Etcd, Redis, ZooKeeper
from benchmarks.throughput import AT_LEADER, CASES, Setup

SYSTEMS: dict[str, tuple[type[Contender], ...]] = {
    "idle": (Coterie, Etcd, ZooKeeper),
    "locks": (Coterie, Etcd, ZooKeeper, Redis),
    "jobs": (Coterie, Beanstalkd),
    "ttl": (Coterie,),
    "failover": (Coterie, Etcd),
    "handover": (Coterie, Etcd),
    "cpu": (Coterie,),
    "machine": (),
    "restart": (),
    "profile": (),
    "workers": (),
}
"""The benchmarks, and the systems that must run for each."""

DEFAULT_NAMES = ("idle", "locks", "jobs", "ttl", "failover", "handover")
MEMORY_FILE_SYSTEMS = ("tmpfs", "ramfs", "overlayfs")
SETTLE_S = 1.0


def main() -> None:
    """Run the selected benchmarks, and write the report."""
    options = _options()
    # Raise an exception for SIGTERM as well, so that all processes are stopped.
    signal.signal(signal.SIGTERM, _interrupt)
    if options.realtime:
        processes.go_before_others()
    with tempfile.TemporaryDirectory(prefix="coterie-bench-", dir=options.folder) as name:
        folder = Path(name)
        facts = figures.machine(folder, REPOSITORY)
        try:
            report = _run(options, folder, facts)
        except KeyboardInterrupt:
            sys.exit("interrupted; every process has been ended")
    options.out.parent.mkdir(parents=True, exist_ok=True)
    options.out.write_text(json.dumps(report, indent=1, default=asdict))
    print(f"\nfigures: {options.out}")


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.run",
        description="Measure Coterie beside other systems on this machine. See benchmarks/README.md.",
    )
    parser.add_argument("--only", action="append", choices=SYSTEMS, help="may be given repeatedly")
    parser.add_argument("--seconds", type=float, default=2.0, help="of each measurement [2]")
    parser.add_argument("--rounds", type=int, default=3, help="of lock and job cycles [3]")
    parser.add_argument("--kills", type=int, default=20, help="kills, and hand-overs [20]")
    parser.add_argument("--alone", action="store_true", help="without other systems")
    parser.add_argument(
        "--beside",
        type=Path,
        metavar="CHECKOUT",
        help="another version of Coterie, for cpu, profile and workers",
    )
    parser.add_argument(
        "--realtime",
        action="store_true",
        help="run all that is measured before ordinary processes; as root, for a busy machine",
    )
    parser.add_argument(
        "--folder", type=Path, default=None, help="for the nodes' data, on a real disk [$TMPDIR]"
    )
    parser.add_argument(
        "--out",
        type=Path,
        default=REPOSITORY / "benchmarks" / "results" / "bench.json",
        help="JSON file [benchmarks/results/bench.json]",
    )
    options = parser.parse_args()
    if options.beside and not (options.beside / "cluster" / "coterie").is_dir():
        parser.error(
            f"--beside: {options.beside} is not a checkout; create one with `git worktree add`"
        )
    return options


def _run(options: argparse.Namespace, folder: Path, facts: dict[str, object]) -> dict[str, Any]:
    names = options.only or DEFAULT_NAMES
    rng = random.Random(secrets.randbits(64))
    facts["realtime"] = options.realtime
    with ExitStack() as stack:
        kinds = dict.fromkeys(kind for name in names for kind in SYSTEMS[name])
        systems = {kind: kind(folder, rng) for kind in kinds if _is_used(kind, options)}
        others = (
            [Coterie(folder, rng, checkout=options.beside)]
            if options.beside and "cpu" in names
            else []
        )
        running = [*others, *systems.values()]
        for contender in running:
            stack.callback(contender.stop)
            _progress(f"starting {contender.name}")
            contender.start()
        versions = [contender.version for contender in running]
        report: dict[str, Any] = {"machine": facts, "versions": versions}
        _echo_machine(facts, versions)
        time.sleep(SETTLE_S)
        if "idle" in names or "cpu" in names:
            report["idle"] = throughput.measure_idle(running)
            _echo("Idle", throughput.report_idle(report["idle"]))
        for name, title, setups in (
            ("locks", "Lock cycles", _LOCKS),
            ("jobs", "Job cycles", _JOBS),
        ):
            if name in names:
                report[name] = _cycles(options, _setups(setups, systems))
                _echo(title, throughput.report(report[name]))
        if "cpu" in names:
            report["cpu"] = _cpu(options, [*others, systems[Coterie]])
        contenders = [systems[kind] for kind in SYSTEMS["failover"] if kind in systems]
        if "ttl" in names:
            report["endings"] = ttl.measure(contenders[0], rng)
            _echo("Time to live", ttl.report(report["endings"]))
        if "handover" in names:
            _alternate(options, contenders, report, "handovers", failover.hand_over)
            _echo("Hand-over", failover.report_pauses(report["handovers"], _named(contenders)))
        if "failover" in names:
            _alternate(options, contenders, report, "kills", failover.kill_leader)
            _echo("Unavailability", failover.report_gaps(report["kills"], _named(contenders)))
    if "workers" in names:
        cells = workers.measure(
            folder,
            seconds=options.seconds,
            rounds=options.rounds,
            beside=options.beside,
            with_dramatiq=_is_used(Redis, options),
        )
        report["workers"] = list(cells)
        _echo("Job workers", workers.report(report["workers"]))
    if "machine" in names:
        report["costs"] = machine.measure(_progress)
        _echo("The state", machine.report(report["costs"]))
    if "restart" in names:
        report["restarts"] = [machine_restart.measure(folder, _progress)]
        _echo("A node with a million jobs", machine_restart.report(report["restarts"][0]))
    if "profile" in names:
        for checkout in filter(None, (options.beside, REPOSITORY)):
            report["profile"] = profiles.measure(folder, checkout, options.seconds, rng)
            _echo(f"Profile of {checkout}", profiles.report(report["profile"]))
    return report


# As `Setup`. The others are compared with the first one.
_LOCKS = (
    ("{version}, Go client", Etcd, "etcd", CASES),
    ("Coterie, HTTP from Go", Coterie, "coterie-http", CASES),
    ("Coterie, Python SDK", Coterie, "coterie-sdk", CASES),
    ("{version}, kazoo", ZooKeeper, "kazoo", AT_LEADER),
    ("{version}, redis-py (not replicated, no sync)", Redis, "redis-py", AT_LEADER),
)
_JOBS = (
    ("{version} -f0 (not replicated)", Beanstalkd, "beanstalk", AT_LEADER),
    ("Coterie, same client", Coterie, "beanstalk", AT_LEADER),
)


def _is_used(kind: type[Contender], options: argparse.Namespace) -> bool:
    if options.alone:
        return kind is Coterie
    if packages := kind.missing():
        print(f"{kind.name} is skipped; to install it on Debian: apt-get install {packages}\n")
    return not packages


def _setups(rows: Sequence[tuple], systems: dict[type[Contender], Contender]) -> list[Setup]:
    return [
        Setup(title.format(version=systems[kind].version), systems[kind], client, cases)
        for title, kind, client, cases in rows
        if kind in systems
    ]


def _cycles(options: argparse.Namespace, setups: Sequence[Setup]) -> list[throughput.Cell]:
    cells = []
    for cell in throughput.measure(setups, seconds=options.seconds, rounds=options.rounds):
        cells.append(cell)
        _progress(f"{cell.title}, {cell.case}: {cell.cycles_per_s:,.0f} cycles/s")
    return cells


def _cpu(options: argparse.Namespace, versions: Sequence[Contender]) -> dict[str, object]:
    found = {}
    for client, cases in (("coterie-http", AT_LEADER), ("coterie-sdk", CASES[:1])):
        found[client] = _cycles(options, [Setup(one.name, one, client, cases) for one in versions])
        compared = ("leader_us", "follower_us", "cycles_per_s")
        _echo(f"CPU time with {client}", throughput.report(found[client], compared))
    return found


def _alternate(
    options: argparse.Namespace,
    contenders: Sequence[Contender],
    report: dict[str, Any],
    key: str,
    measure: Callable[[Contender, int], Any],
) -> None:
    report[key] = []
    for number in range(options.kills):
        for contender in contenders:
            report[key].append(measure(contender, number))
            _progress(f"{key} {report[key][-1]}")


def _named(contenders: Sequence[Contender]) -> list[str]:
    return [contender.name for contender in contenders]


def _echo_machine(facts: dict[str, object], versions: Sequence[str]) -> None:
    print("# Benchmarks\n")
    print(f"- {', '.join(versions)}")
    for key, value in facts.items():
        print(f"- {key.replace('_', ' ')}: {value}")
    if facts["file_system"] in MEMORY_FILE_SYSTEMS:
        print(
            f"- WARNING: the data are on {facts['file_system']}, where a sync may cost nothing; "
            "give --folder on a real disk"
        )


def _echo(title: str, text: str) -> None:
    print(f"\n## {title}\n\n{text}", flush=True)


def _progress(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def _interrupt(_number: int, _frame: object) -> NoReturn:
    raise KeyboardInterrupt


if __name__ == "__main__":
    main()
