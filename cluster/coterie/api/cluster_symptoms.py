"""Find the conditions of the cluster and its nodes in a view of it; see `conditions.py`.

A node passes its own view. The command line first combines those of all nodes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Final

from msgspec.structs import replace

from coterie.api.cluster import ClusterView, LimitReached, LimitUse, MemoryUse, NodeView, mebibytes
from coterie.api.conditions import Symptom, command, reaches
from coterie.api.schema.durations import roughly

START_NODES: Final = "start the nodes that are down, and check their logs"
CANNOT_INSTALL: Final = "cannot install the snapshot of the leader"
_NEW_CERTIFICATE: Final = "replace the files; running nodes load them within seconds"
_DISK_FULL_BYTES: Final = 1 << 20
_VOTERS_MIN: Final = 3
_MORE_MEMORY: Final = "raise memory_max"

_LARGE_TUBE_PART: Final = 4
"""A tube with this part of the used memory is named as its cause."""

ROUND_TRIP_MS_MAX: Final = 1_000
"""No distance explains a longer round trip. The messages wait in a queue."""

CPU_WAIT_PERCENT: Final = 25
"""A node lacks CPU time if it waits for a processor for this part of the time."""

CPU_BUSY_PERCENT: Final = 90
"""It also lacks CPU time if it runs or waits for this part of the time."""

# A job that puts a further job into a full tube cannot finish, so its tube never gets room.
_START_WORKERS: Final = "start workers (unless their jobs put further jobs)"

_REMOVALS: Final = {
    "jobs": f"{_START_WORKERS}, or delete jobs with `coterie jobs purge TUBE`",
    "tubes": "start workers, or list the tubes with `coterie jobs tubes`, and purge them",
    "schedules": "find them with `coterie schedules list`, and delete some",
    "tasks": "find the pools with `coterie tasks list`, and remove tasks",
    "sessions": "find their clients with `coterie sessions list`, and stop them",
    "locks": "find their holders with `coterie locks list`, and stop them",
    "parked requests": "find the waiting clients with `coterie sessions list`, and stop some",
}

_NOUNS: Final = {"ticket": "resource", "task": "pool", "access": "token"}
"""The objects of those kinds that are not named after them."""

_OF_ROLE: Final = f"{_START_WORKERS}, delete its objects, or raise the memory_limit of its role"

_AT_LIMITS: Final = {
    "memory": "`coterie status` shows the largest kinds of objects; delete some, or raise memory_max",
    "memory for sessions and locks": f"{_REMOVALS['sessions']}, or raise memory_max",
    "disk space": "delete jobs or other objects, or give the nodes larger disks",
    "Idempotency-Keys": "send batches, or lower the setting idempotency_key_min_age_ms",
    "slots of clients": (
        "each process with a client needs a slot for 30 minutes, so start fewer short processes; "
        "a higher memory_max helps only up to 1 GiB"
    ),
}
"""The advice for the limits that are not numbers of objects, by `LimitReached.what`."""

_MEASURED: Final[Mapping[str, tuple[Callable[[str, int], str], str]]] = {
    "resident_memory": (
        lambda node, percent: f"{node} uses {percent}% of its memory_max",
        "restart it, or raise memory_max",
    ),
    "disk_low": (
        lambda node, size: f"the disk of {node} has only {mebibytes(-size)} left",
        "free some space, or use a larger disk: a node stops when its disk is full",
    ),
    "disk_slow": (
        lambda node, ms: f"the disk of {node} needs {ms} ms for a sync",
        "stop other programs that use this disk, or replace it",
    ),
    "clocks_differ": (
        lambda node, ms: (
            f"the clock of {node} differs from those of the other nodes by {roughly(ms)}"
        ),
        "synchronize it with NTP; schedules depend on it, locks do not",
    ),
    "certificate_expires": (
        lambda node, ms: f"a certificate of {node} expires in {roughly(-ms)}",
        _NEW_CERTIFICATE,
    ),
    "log_lines_dropped": (
        lambda node, count: f"{node} has dropped {count:,} log messages in the last 15 minutes",
        "check the program that reads its standard error, and the disk of that program",
    ),
}
"""For the conditions of a node that are a number: the text, and the advice."""


def symptoms_of(view: ClusterView) -> Iterator[Symptom]:
    """Yield the symptoms in a view."""
    if view.cluster_id is None and view.why_not_ready:
        text = f"{view.node} knows no members: {view.why_not_ready}"
        yield Symptom(
            "not_a_member",
            view.node,
            text,
            "see `coterie init --help`, and `coterie members --help`",
        )
        return
    if view.leader is None:
        text = f"no leader, according to {view.node}: writes are not possible"
        yield Symptom("no_leader", "", text, START_NODES)
    yield from _unfinished_changes(view)
    for node in view.nodes:
        yield from _absence(node, view)
    for one, other in view.missing_connections:
        yield Symptom(
            "peers_disconnected",
            one,
            f"{one} and {other} have no connection, and may elect no leader if this one fails: compare "
            "their addresses with coterie members, and run coterie members update after a move",
            "correct the addresses, or the firewall between them",
        )
    yield from _different_states(view)
    for node in view.nodes:
        yield from _storage(node)
        yield from _settings(node, view)
        if node.state != "unreachable":
            yield from _lag(node, view)
            yield from _measured(node)
    if view.failures_tolerated == 0 and view.voters and len(view.nodes) > 1:
        remedy = "stop none until all are ready again"
        if len(view.voters) < _VOTERS_MIN:
            remedy = "have at least three (coterie members promote, coterie members add)"
        text = f"the cluster tolerates no failure of a voter ({', '.join(view.voters)}): {remedy}"
        yield Symptom("no_spare_voter", "", text, "`coterie members` shows the role of each node")
    yield from _capacity(view)
    yield from _upkeep(view)


def _unfinished_changes(view: ClusterView) -> Iterator[Symptom]:
    """Yield the changes of the members that wait for unreachable voters."""
    if voters := view.uncommitted_voters:
        yield Symptom(
            "members_changing",
            "",
            f"a change of the members is not committed: with it, the voters are {', '.join(voters)}, "
            f"and {len(voters) // 2 + 1} of them must run",
            f"{START_NODES}; if too many are lost for good, see `coterie recover --help`",
        )
    for node in view.nodes:
        if node.why_not_promoted and view.leader is not None:
            text = f"{node.id} cannot become a voter: {node.why_not_promoted}"
            advice = "it is then promoted automatically; see `coterie members remove --help`"
            yield Symptom("members_changing", "", text, advice)


def _absence(node: NodeView, view: ClusterView) -> Iterator[Symptom]:
    """Yield the reason why a node does not serve."""
    if node.member == "lost":
        text = f"{node.id} has lost its data: run coterie members replace {node.id}"
        if view.leader is None:
            text += " when there is a leader; if most voters have lost theirs, run coterie recover"
        advice = "or start it with its own disk, if that still exists; never with a copy"
        yield Symptom("node_lost", node.id, text, advice)
    elif node.state in {"unreachable", "candidate"} or not node.connected:
        text, advice = f"{node.id} is {node.state or 'unreachable'}", START_NODES
        if why := view.refusals.get(node.id):
            text, advice = f"{text}: {why}", "check its address, settings and data folder"
        yield Symptom("node_unreachable", node.id, text, advice)
    elif CANNOT_INSTALL in (node.why_not_ready or ""):
        # Also for a joining node, because waiting does not help.
        text = f"{node.id} is not ready: {node.why_not_ready}"
        advice = "check its disk; if it is too full, free some space, or delete jobs"
        yield Symptom("node_not_ready", node.id, text, advice)
    elif node.why_not_ready and view.leader and node.member != "joining" and not node.diverged:
        text = f"{node.id} is not ready: {node.why_not_ready}"
        advice = "wait before you stop another node; if this does not end, see its log"
        if node.lag_ms and (cause := _why_late(node)):
            text, advice = f"{text}; {cause[0]}", f"{cause[1]}; stop no other node"
        yield Symptom("node_not_ready", node.id, text, advice)


def _lag(node: NodeView, view: ClusterView) -> Iterator[Symptom]:
    """Yield the lag of a node that is still ready, because the majority is late too."""
    if node.why_not_ready or not reaches("node_lags", lag_ms := node.lag_ms or 0):
        return
    text = f"{node.id} is {roughly(lag_ms)} behind the leader, and no majority is in time, so requests can time out"
    advice = "send fewer requests; if this does not end, see its log"
    # A leader without CPU time makes all followers late.
    leaders = (_never_idle(one) for one in view.nodes if one.id == view.leader)
    if cause := next(leaders, None) or _why_late(node):
        text, advice = f"{text}; {cause[0]}", cause[1]
    yield Symptom("node_lags", node.id, text, advice, lag_ms)


def _why_late(node: NodeView) -> tuple[str, str] | None:
    """Return the cause of a lag that a node has measured, and the advice.

    The order matters. A lack of CPU time also delays the syncs, and both delay the messages.
    """
    if cause := _never_idle(node):
        return cause
    if sync_ms := node.measures.get("disk_slow"):
        return f"its disk needs {sync_ms} ms for a sync", _MEASURED["disk_slow"][1]
    if (round_trip_ms := node.measured_round_trip_ms or 0) > ROUND_TRIP_MS_MAX:
        return (
            f"messages wait on its link, with round trips of {roughly(round_trip_ms)}",
            "the network between it and the leader carries less than the writes need: repair it, or send less data",
        )
    return None


def _never_idle(node: NodeView) -> tuple[str, str] | None:
    """Describe a lack of CPU time that explains a lag. A node that is often idle could catch up, even on a busy machine."""
    busy = node.measures.get("cpu_used", 0) + node.measures.get("cpu_wait", 0)
    return lack_of_cpu(node.id, node.measures) if busy >= CPU_BUSY_PERCENT else None


def lack_of_cpu(node: str, measures: Mapping[str, int]) -> tuple[str, str] | None:
    """Describe how a node lacks CPU time, with the advice; None if it does not."""
    if (waited := measures.get("cpu_wait", 0)) >= CPU_WAIT_PERCENT:
        return (
            f"{node} waits for a processor {waited}% of the time",
            "raise its CPU limit, or stop other programs on its machine",
        )
    if used := measures.get("cpu_used"):
        return f"{node} uses {used}% of a processor", "send fewer requests, or use a faster machine"
    return None


def _different_states(view: ClusterView) -> Iterator[Symptom]:
    digests: dict[int, dict[str, str]] = {}
    for node in view.nodes:
        if node.applied and node.digest:
            digests.setdefault(node.applied, {})[node.digest] = node.id
    for index, found in digests.items():
        if len(names := sorted(found.values())) > 1:
            yield Symptom(
                "node_diverged",
                "",
                f"nodes have diverged at index {index}: {', '.join(names)} differ",
                "if you have just upgraded the node that differs from the others, go back to the earlier "
                "version; otherwise stop it, keep its data, and replace it",
            )
    yield from (_wrong_state(node, view) for node in view.nodes if node.diverged)


def _wrong_state(node: NodeView, view: ClusterView) -> Symptom:
    is_outvoted = node.why_not_ready and (view.ready or node.id == view.node)
    if not is_outvoted:
        return Symptom(
            "node_diverged",
            node.id,
            f"{node.id} and {view.node} have different states, and no majority has decided which is "
            "right: start all other nodes; during an upgrade, with the earlier version",
            "do not restart these two before",
        )
    remedy = "after an upgrade, go back; otherwise restart it, and replace it if this comes back"
    versions = {one.version for one in view.nodes if one.version and not one.diverged}
    if others := versions - {node.version}:
        remedy = (
            f"version {node.version} gives other results than {min(others)}, which most nodes run; "
            f"install {min(others)} on {node.id}, even if you have to go back"
        )
    text = f"{node.id} has a wrong state and does not serve requests: {remedy}"
    return Symptom(
        "node_diverged", node.id, text, "keep its data folder and its log for a bug report"
    )


def _storage(node: NodeView) -> Iterator[Symptom]:
    if (storage := node.storage) is None:
        return
    if storage.snapshot_error and not node.diverged:
        text = f"{node.id} cannot write a snapshot, so its log grows: {storage.snapshot_error}"
        advice = "nothing is lost, and it tries again; check its disk and memory, or report a bug"
        yield Symptom("snapshot_fails", node.id, text, advice)
    elif storage.disk_free_bytes < _DISK_FULL_BYTES:
        yield Symptom(
            "disk_full",
            node.id,
            f"the disk of {node.id} is full, which stops it",
            "free some space",
        )
    if storage.missing_file:
        yield Symptom(
            "files_missing",
            node.id,
            f"the file {storage.missing_file} of {node.id} was deleted or replaced, so a restart "
            "loses its data: run coterie backup now",
            "then start it with an empty data folder and replace it, one node at a time; or restore the backup",
        )


def _settings(node: NodeView, view: ClusterView) -> Iterator[Symptom]:
    for problem in node.problems if node.state != "unreachable" else ():
        yield Symptom(
            "node_problem",
            node.id,
            f"{node.id}: {problem}",
            "correct this before you restart any node",
        )
    if node.access is False and any(other.access for other in view.nodes):
        text = f"{node.id} has no access control, unlike other nodes: its clients may do everything"
        yield Symptom("node_problem", node.id, text, "set access = true, and restart it")
    for setting in node.expired_certificates:
        text = f"the certificate in {setting} of {node.id} has expired: new connections fail"
        yield Symptom("certificate_expired", node.id, text, _NEW_CERTIFICATE)


def _measured(node: NodeView) -> Iterator[Symptom]:
    values = {**node.measures, "resident_memory": int(100 * (node.memory or 0))}
    if node.storage is not None and node.storage.disk_free_bytes >= _DISK_FULL_BYTES:
        values["disk_low"] = -node.storage.disk_free_bytes
    for reason, (describe, advice) in _MEASURED.items():
        if reason in values and reaches(reason, value := values[reason]):
            yield Symptom(reason, node.id, describe(node.id, value), advice, value)


def _capacity(view: ClusterView) -> Iterator[Symptom]:
    """Yield the limits that refuse requests, and those that soon will."""
    use, reached = view.memory_use, _limits_reached(view)
    percent = 100 * use.used_bytes // use.limit_bytes if use and use.limit_bytes else 0
    is_low = reaches("cluster_almost_full", percent)
    if view.why_full:
        why, _, advice = view.why_full.partition("; ")
        # A disk can be the cause, too.
        more_memory = "".join(advice.partition(_MORE_MEMORY)[1:])
        advice = (is_low and _large_tube(use, more_memory)) or advice
        yield Symptom("cluster_full", "", f"new data is refused: {why}", advice)
    elif is_low:
        text = f"objects use {percent}% of their memory; at 100%, new data is refused"
        yield Symptom("cluster_almost_full", "", text, _advice_at("memory", use), percent)
    for limit in reached:
        is_shown_above = view.why_full and limit.what in {"memory", "disk space"}
        if limit.kind != "cluster":
            yield Symptom("limit_reached", limit.name, *_of_owner(limit), limit.count)
        elif not is_shown_above and not _has_room_again(limit, use, is_low=is_low):
            yield Symptom("cluster_full", "", _refused(limit), _advice_at(limit.what, use))
    for one in use.numbers if use else ():
        if reaches("cluster_almost_full", _percent(one)) and all(
            one.what != at.what for at in reached
        ):
            text = f"the cluster has {one.used:,} {one.what}; at its limit of {one.limit:,}, new ones are refused"
            yield Symptom("cluster_almost_full", "", text, _advice_at(one.what, use), _percent(one))
    for principal, share in use.shares.items() if use else ():
        is_refused = any(
            (at.code, at.name) == ("memory_share_exceeded", principal) for at in reached
        )
        if reaches("share_low", share) and not is_refused:
            text = f'"{principal}" uses {share}% of its memory; at 100%, its new data is refused'
            yield Symptom("share_low", principal, text, _OF_ROLE, share)


def _percent(number: LimitUse) -> int:
    return 100 * number.used // max(number.limit, 1)


def _has_room_again(limit: LimitReached, use: MemoryUse | None, *, is_low: bool) -> bool:
    """Return whether a limit is known to be far away again. Its advice would now blame the next largest tube.

    Args:
        is_low: the memory is still almost full.
    """
    if use is None or limit.code not in {"memory_full", "queue_full"}:
        return False
    if limit.code == "memory_full":
        return not is_low
    return not any(
        one.what == limit.what and reaches("cluster_almost_full", _percent(one))
        for one in use.numbers
    )


def _limits_reached(view: ClusterView) -> list[LimitReached]:
    """Return the limits that any node has reached, with the refusals of all nodes."""
    found: dict[tuple[str, str, str], LimitReached] = {}
    for limit in (one for node in view.nodes for one in node.limits_reached):
        if (first := found.setdefault((limit.what, limit.kind, limit.name), limit)) is not limit:
            count, last_ms = first.count + limit.count, min(first.last_ms, limit.last_ms)
            found[limit.what, limit.kind, limit.name] = replace(first, count=count, last_ms=last_ms)
    return [*found.values()]


def _refused(limit: LimitReached, whose: str = "") -> str:
    size = "" if limit.limit is None else f"{limit.limit:,} "
    requests = f"{limit.count:,} request{'s' * (limit.count != 1)}"
    last = f"the last one {roughly(max(limit.last_ms // 1_000, 1) * 1_000)} ago"
    return f"the limit of {size}{limit.what} has refused {requests}{whose}, {last}"


def _of_owner(limit: LimitReached) -> tuple[str, str]:
    """Return the text and the advice for a limit of a node, a principal or an object."""
    if limit.kind == "node":
        advice = "look for a client that has more and more of them at once, or spread the clients over more nodes; for connections, the node also needs a high limit of open files (LimitNOFILE, ulimit -n)"
        return _refused(limit, f" at {limit.name}"), advice
    if limit.kind == "principal":
        advice = "its clients must use less; `coterie usage --all` shows the largest users"
        if limit.code == "memory_share_exceeded":
            advice = f"{_OF_ROLE}; without such a limit, close some of its sessions"
        return _refused(limit, f' of "{limit.name}"'), _AT_LIMITS.get(limit.what, advice)
    noun = _NOUNS.get(limit.kind, limit.kind)
    whose = f' for {noun} "{limit.name}"' if limit.name else f" for a {noun}"
    advice = f"this limit is fixed: look for a client that loops, or spread the work over several {noun}s"
    return _refused(limit, whose), advice


def _advice_at(what: str, use: MemoryUse | None) -> str:
    """Return the advice for a limit of the whole cluster."""
    more_memory = _MORE_MEMORY if what == "memory" else ""
    if what in {"memory", "jobs"} and (advice := _large_tube(use, more_memory)):
        return advice
    advice = _AT_LIMITS.get(what) or how_to_remove(what)
    for one in use.numbers if use else ():
        if one.what == what and one.prefix:
            return f'most of their names begin with "{_plain(one.prefix)}": stop the program that creates them; then {advice}'
    return advice


def how_to_remove(what: str) -> str:
    """Return the advice for too many things of one kind, such as "jobs"."""
    return _REMOVALS.get(what, f"delete {what} that are not needed")


def _large_tube(use: MemoryUse | None, more_memory: str) -> str | None:
    """Return the advice if one tube has most of the data.

    Args:
        more_memory: how to get more memory; empty if that does not help.
    """
    if not use or not use.tubes:
        return None
    if (tube := use.tubes[0]).bytes < use.used_bytes // _LARGE_TUBE_PART:
        return None
    steps = "stop its producer, and start workers"
    if tube.has_workers:
        steps = "stop its producer, and let its workers catch up"
    if more_memory:
        steps += f"; or {more_memory}"
    if tube.has_workers:
        steps += "; jobs that put further jobs into it cannot finish while it is full, whatever the number of workers, so let them use another tube"
    return (
        f'tube "{_plain(tube.name)}" uses {mebibytes(tube.bytes)}: {steps}; '
        f"if its jobs are not needed, run {command('jobs purge', tube.name)}"
    )


def _plain(name: str) -> str:
    """Return a name for an advice. With backticks, a part of it would look like a command to run."""
    return name.replace("`", "'")


def _upkeep(view: ClusterView) -> Iterator[Symptom]:
    """Yield the conditions that each node measures for the whole cluster."""
    reached = [node.measures for node in view.nodes if node.state != "unreachable"] or [{}]
    # Clients go to other nodes when one refuses them, so a warning for each node would come and go.
    if reaches("overloaded", count := sum(one.get("overloaded", 0) for one in reached)):
        names = ", ".join(node.id for node in view.nodes if "overloaded" in node.measures)
        text = f"the cluster is overloaded: {names} refused or delayed {count:,} requests in the last minute"
        advice = "send fewer requests, above all searches and large batches, and retry with a backoff; with access control, `coterie usage --all` shows the largest users"
        yield Symptom("overloaded", "", text, advice, count)
    if reaches("leader_changes", count := max(one.get("leader_changes", 0) for one in reached)):
        advice = "look for paused machines, CPU limits and lost packets; the logs of the nodes have the times"
        yield Symptom(
            "leader_changes",
            "",
            f"the leader has changed {count} times in 15 minutes",
            advice,
            count,
        )
    if reaches("backup_missing", age_ms := max(one.get("backup_missing", 0) for one in reached)):
        text = f"the cluster has had no backup for {roughly(age_ms)}"
        yield Symptom(
            "backup_missing", "", text, "run `coterie backup create FILE` every day", age_ms
        )
