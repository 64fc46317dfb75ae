"""The one list of conditions that need an operator's attention.

A *symptom* is one condition of one object or node. `cluster_symptoms.py` finds those of the cluster and its nodes, and
`gateway/object_symptoms.py` those of the users' work. The overview, `coterie status`, `coterie doctor` and the metric
`coterie_warning` only show symptoms, and `deploy/alerts.yaml` is generated from this list. So they cannot disagree.
"""

from __future__ import annotations

import shlex
from collections import defaultdict
from collections.abc import Iterable
from typing import Final, Literal, NamedTuple, TypeAlias

import msgspec

WORST_MAX: Final = 5

_MINUTE_MS: Final = 60_000
_HOUR_MS: Final = 60 * _MINUTE_MS

LONG_RUN_MS: Final = 30 * _MINUTE_MS
"""A long job can hold up its tube or its schedule, and a cron job its lock. That is normal until it has taken this long."""

Severity: TypeAlias = Literal["warning", "critical"]


class Condition(NamedTuple):
    """A kind of problem.

    Attributes:
        kind: kind of the things that can have it.
        title: label in the dashboard, and heading in the reference.
        alert: name of its alert, after "Coterie". Conditions with the same remedy share one.
        alert_after: time for which it must last before the alert fires.
        threshold: smallest value that is a problem.
        severity: "critical" only if it needs a person at night, because all work stops or data is at risk.
        degrades: whether it is unsafe to stop another node, so that `coterie status` fails.
    """

    kind: str
    title: str
    alert: str
    alert_after: str
    threshold: int = 1
    severity: Severity = "warning"
    degrades: bool = False


def _fault(
    kind: str, title: str, alert: str, after: str, severity: Severity = "warning"
) -> Condition:
    return Condition(kind, title, alert, after, severity=severity, degrades=True)


# fmt: off
CONDITIONS: Final = {
    # Faults of the cluster.
    "no_leader": _fault("cluster", "No leader", "WithoutLeader", "15s", "critical"),
    "not_a_member": _fault("node", "Not a member", "NodeWithoutData", "5m"),
    "node_lost": _fault("node", "Lost data folder", "NodeWithoutData", "5m"),
    "members_changing": _fault("cluster", "Unfinished change of members", "MembersChanging", "5m"),
    "node_unreachable": _fault("node", "Unreachable node", "NodeDown", "1m"),
    "node_not_ready": _fault("node", "Node not ready", "NodeDown", "1m"),
    "peers_disconnected": _fault("node", "Missing connection", "PeerDisconnected", "2m"),
    "node_diverged": _fault("node", "Different state", "NodeDiverged", "0s", "critical"),
    "snapshot_fails": _fault("node", "Failing snapshot", "StorageFails", "1m"),
    "disk_full": _fault("node", "Full disk", "StorageFails", "1m"),
    "files_missing": _fault("node", "Missing data files", "DataFilesMissing", "0s", "critical"),
    "node_problem": _fault("node", "Wrong settings or files", "NodeProblem", "2m"),
    "certificate_expired": _fault("node", "Expired certificate", "CertificateExpired", "0s", "critical"),
    "no_spare_voter": _fault("cluster", "No spare voter", "NoneMoreMayFail", "1m"),
    # Its capacity and upkeep. A restart can be the remedy, so these must not stop a rolling restart.
    "cluster_full": Condition("cluster", "Cluster full", "ClusterFull", "90s", severity="critical"),
    "limit_reached": Condition("object", "Limit reached", "LimitReached", "90s"),
    "cluster_almost_full": Condition("cluster", "Cluster almost full", "AlmostFull", "1m", 80),
    "share_low": Condition("principal", "Memory share almost full", "AlmostFull", "1m", 80),
    "resident_memory": Condition("node", "High resident memory", "ResidentMemoryHigh", "10m", 125),
    "overloaded": Condition("cluster", "Overload", "RefusesRequests", "1m", 60),
    "disk_low": Condition("node", "Disk almost full", "DiskAlmostFull", "1m", -(2 << 30)),
    "node_lags": Condition("node", "Lagging node", "NodeSlow", "3m", 5_000),
    "disk_slow": Condition("node", "Slow disk", "NodeSlow", "3m", 20),
    "leader_changes": Condition("cluster", "Frequent elections", "LeaderChangesOften", "0s", 6),
    "clocks_differ": Condition("node", "Wrong clock", "ClocksDiffer", "1m", 2_000),
    "certificate_expires": Condition("node", "Certificate expiry", "CertificateExpires", "0s", -14 * 24 * _HOUR_MS),
    "log_lines_dropped": Condition("node", "Dropped log messages", "LogLinesDropped", "0s"),
    "backup_missing": Condition("cluster", "No recent backup", "BackupMissing", "0s", 26 * _HOUR_MS),
    # The users' work.
    "tube_failing": Condition("tube", "Failing tube", "JobsFailing", "3m"),
    "jobs_failed": Condition("tube", "Failed jobs", "WorkGivenUp", "0s"),
    "workers_dying": Condition("tube", "Workers die", "WorkersDying", "3m"),
    "schedule_failing": Condition("schedule", "Failing schedule", "JobsFailing", "3m"),
    "tasks_failed": Condition("pool", "Failed tasks", "WorkGivenUp", "0s"),
    "schedule_late": Condition("schedule", "Late run", "JobsWaiting", "2m", 5 * _MINUTE_MS),
    "run_overdue": Condition("schedule", "Run does not end", "RunOverdue", "2m", LONG_RUN_MS),
    "runs_missed": Condition("schedule", "Missed runs", "RunsMissed", "0s", -15 * _MINUTE_MS),
    "tube_behind": Condition("tube", "Tube behind", "JobsWaiting", "2m", 5 * _MINUTE_MS),
    "pool_behind": Condition("pool", "Pool behind", "JobsWaiting", "2m", 5 * _MINUTE_MS),
    "lock_wait": Condition("lock", "Long wait for a lock", "LockWaitLong", "8m", _MINUTE_MS),
    "semaphore_wait": Condition("semaphore", "Long wait for a semaphore", "NothingFree", "2m", 10 * _MINUTE_MS),
    "resource_wait": Condition("resource", "Long wait for a ticket", "NothingFree", "2m", 10 * _MINUTE_MS),
    "room_wait": Condition("room", "Long wait in a room", "RoomWaitLong", "5m", _HOUR_MS),
    "token_expires": Condition("token", "Token expiry", "AccessTokenExpires", "0s", -14 * 24 * _HOUR_MS),
}
"""By reason, the most urgent first. A higher value is always worse, so a remaining time or space is negative."""
# fmt: on


class Symptom(NamedTuple):
    """One condition of one thing. `name` is empty for the cluster; see `AffectedObject` for the rest."""

    reason: str
    name: str
    text: str
    advice: str
    value: int = 1

    @property
    def condition(self) -> Condition:
        return CONDITIONS[self.reason]


class AffectedObject(msgspec.Struct, frozen=True):
    """An object or a node with a problem; `name` is empty for the whole cluster.

    `text` and `advice` are for people; `advice` has commands between backticks. A higher `value` is worse.
    """

    name: str
    value: int
    text: str
    advice: str


class WarningGroup(msgspec.Struct, frozen=True):
    """The number of things of one `kind`, such as tube or node, with the same problem, and the worst ones, by default five.

    The reference page "Warnings and alerts" explains each `reason` and its values. Later versions may add reasons.
    `degrades`: it is unsafe to stop another node.
    """

    reason: str
    title: str
    kind: str
    severity: Severity
    degrades: bool
    count: int
    worst: list[AffectedObject]


def quoted(name: object) -> str:
    """Return a name for a command. A client has chosen it, and an operator will paste it into a shell."""
    return "NAME" if "`" in str(name) else shlex.quote(str(name))


def command(words: str, name: object, options: str = "") -> str:
    """Return a command for an advice, between backticks."""
    word = quoted(name)
    arguments = (options, "--", word) if str(name).startswith("-") else (word, options)
    return f"`coterie {words} {' '.join(filter(None, arguments))}`"


def reaches(reason: str, value: int) -> bool:
    """Return whether a value is a problem."""
    return value >= CONDITIONS[reason].threshold


def group_of(reason: str, count: int, worst: list[AffectedObject]) -> WarningGroup:
    """Return the warning about `count` things with one condition."""
    one = CONDITIONS[reason]
    return WarningGroup(reason, one.title, one.kind, one.severity, one.degrades, count, worst)


def grouped(symptoms: Iterable[Symptom]) -> list[WarningGroup]:
    """Return symptoms by condition, in the order of the list."""
    found: defaultdict[str, list[AffectedObject]] = defaultdict(list)
    for one in sorted(symptoms, key=lambda one: -one.value):
        found[one.reason].append(AffectedObject(one.name, one.value, one.text, one.advice))
    return [
        group_of(reason, len(some), some[:WORST_MAX])
        for reason in CONDITIONS
        if (some := found.get(reason))
    ]
