"""The conditions of the cluster and its nodes."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from coterie.api.conditions import CONDITIONS, Symptom
from coterie.cli.admin.status import HEALTHY, judge, symptoms_in
from tests.api.advice import NAMES, parsed_values
from tests.cli.admin.test_status import node, state

Fields = dict[str, Any]


def of_node(**fields: Any) -> Fields:
    return {"nodes": [node("n1", state="leader"), node("n2", **fields)]}


def of_disk(**fields: Any) -> Fields:
    return of_node(
        storage={"disk_bytes": 1 << 40, "disk_free_bytes": 1 << 39, "log_bytes": 0} | fields
    )


def of_memory(**fields: Any) -> Fields:
    empty = {"used_bytes": 0, "limit_bytes": 100, "kinds": [], "tubes": [], "warnings": []}
    return {"memory_use": empty | fields}


FAULTS: dict[str, Fields] = {
    "no_leader": {"leader": None},
    "not_a_member": {"why_not_ready": "it is empty"},
    "members_changing": {"uncommitted_voters": ["n1", "n2"]},
    "node_lost": of_node(member="lost"),
    "node_unreachable": of_node(state="unreachable", lag=10**6, measures={"overloaded": 10**6}),
    "node_not_ready": of_node(why_not_ready="it is behind"),
    "peers_disconnected": {"missing_connections": [["n2", "n3"]]},
    "node_diverged": of_node(diverged=True),
    "snapshot_fails": of_disk(snapshot_error="no memory"),
    "disk_full": of_disk(disk_free_bytes=0),
    "files_missing": of_disk(missing_file="journal"),
    "node_problem": of_node(problems=["no key"]),
    "certificate_expired": of_node(expired_certificates=["tls_ca"]),
    "no_spare_voter": {"failures_tolerated": 0},
    "data_refused": {"why_full": "it is full; delete jobs"},
}

NUMBERS: dict[str, Callable[[int], Fields]] = {
    "memory_low": lambda value: of_memory(used_bytes=value),
    "share_low": lambda value: of_memory(shares={"ann": value}),
    "resident_memory": lambda value: of_node(memory=value / 100),
    "node_lags": lambda value: of_node(lag=value),
    "disk_low": lambda value: of_disk(disk_free_bytes=-value),
}

REASONS = [name for name, one in CONDITIONS.items() if one.kind in {"cluster", "node", "principal"}]


def with_value(reason: str, value: int) -> Fields:
    if reason in FAULTS:
        return FAULTS[reason] if value else of_disk()
    return NUMBERS[reason](value) if reason in NUMBERS else of_node(measures={reason: value})


def symptoms(fields: Fields) -> list[Symptom]:
    return symptoms_in(state(**fields))


@pytest.mark.parametrize("reason", REASONS)
def test_a_condition_begins_at_its_threshold(reason: str) -> None:
    condition = CONDITIONS[reason]
    assert symptoms(with_value(reason, condition.threshold - 1)) == []
    [found] = symptoms(fields := with_value(reason, condition.threshold))
    assert (found.reason, found.value) == (reason, condition.threshold)
    assert bool(found.name) == (condition.kind != "cluster")
    assert (judge(state(**fields), {})[0] != HEALTHY) == condition.degrades
    parsed_values(found.advice)


def test_a_slow_machine_changes_no_exit_code() -> None:
    """Scripts and tests wait for `coterie status`, and `coterie doctor` fails at a critical warning."""
    for reason in set(REASONS) - set(FAULTS):
        assert (CONDITIONS[reason].degrades, CONDITIONS[reason].severity) == (False, "warning")


@pytest.mark.parametrize("name", NAMES)
def test_a_large_tube_is_named(name: str) -> None:
    [found] = symptoms(of_memory(used_bytes=90, tubes=[{"name": name, "bytes": 80}]))
    assert ("NAME" if "`" in name else name) in parsed_values(found.advice)


def test_the_name_of_a_principal_does_not_become_an_advice() -> None:
    [found] = symptoms(of_memory(warnings=['new data of "a; `reboot`" is refused; wait']))
    assert found.advice == "wait"
