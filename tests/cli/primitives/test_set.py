"""Commands change only the settings that they name."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from coterie import Client
from coterie.gateway.credentials.principals import Principals, root_token
from tests.cli.machine import Shell, serving


def test_settings_that_are_left_out_stay(shell: Shell) -> None:
    """A new rate must not shorten the time of the admitted visitors."""
    shell.line("coterie rooms set sale --window-size 1 --window-interval 1s --active-windows 600")
    shell.line("coterie rooms pause sale")
    shell.line("coterie rooms set sale --window-size 50")
    room = json.loads(shell.line("coterie rooms show sale -o json").out)
    assert (room["window_size"], room["active_windows"], room["paused"]) == (50, 600, True)
    assert shell.line("coterie rooms pause other").code == 3
    ran = shell.line("coterie rooms set other --window-size 1")
    assert (ran.code, "interval: is missing" in ran.err) == (2, True), ran


def test_a_room_is_set_up_in_the_words_of_a_shop(shell: Shell) -> None:
    for rate, per_ms in (("300/1m", 60_000), ("300/h", 3_600_000), ("300/1m30s", 90_000)):
        ran = shell.line(f"coterie rooms set shop --gate --rate {rate} --stay 2h -o json")
        room = json.loads(ran.out)
        assert (room["rate"], room["stay_ms"]) == ({"limit": 300, "per_ms": per_ms}, 7_200_000)
    for rate in ("300", "/1m", "300/", "0/1m", "3/1y"):
        ran = shell.line(f"coterie rooms set shop --rate {rate}")
        assert (ran.code, "rate" in ran.err) == (2, True), ran


@pytest.mark.parametrize(
    ("command", "first", "second", "show", "expected"),
    [
        (
            "jobs set x",
            "--group-limit 1 --rate 1 --per 1m --keep 1h",
            "--rate 5 --unset keep",
            "jobs tube x",
            {"group_limit": 1, "rate": {"limit": 5, "per_ms": 60_000}, "keep_ms": 0},
        ),
        (
            "roles set x",
            "'read *' --rate 1",
            "--unset rate",
            "roles set x",
            {"rights": ["read *"], "rate": None},
        ),
        (
            "tasks put x",
            "t --cap 1 --give-back",
            "--unset give-back",
            "tasks show x",
            {"cap": 1, "give_back": False},
        ),
        (
            "schedules set x",
            "--every 1h --tube b --overlap allow --jitter 1s",
            "--body a --unset jitter",
            "schedules show x",
            {"every_ms": 3_600_000, "overlap": "allow", "jitter_ms": 0},
        ),
        (
            "resources issue x t --permanent",
            "--data a --label b=c",
            "--unset labels",
            "resources ticket x t",
            {"data": "a", "labels": {}},
        ),
    ],
)
def test_unset_removes_only_its_setting(
    shell: Shell, command: str, first: str, second: str, show: str, expected: dict[str, object]
) -> None:
    for options in (first, second):
        assert shell.line(f"coterie {command} {options}").code == 0
    shown = json.loads(shell.line(f"coterie {show} -o json").out)
    assert {name: shown[name] for name in expected} == expected
    assert (
        shell.line(f"coterie {command} {first} --unset {second.rsplit(maxsplit=1)[-1]}").code == 2
    )


def test_the_period_of_a_rate_is_changed_alone(shell: Shell) -> None:
    ran = shell.line("coterie jobs set x --per 2s")
    assert (ran.code, "rate.limit: is missing" in ran.err) == (2, True), ran
    shell.line("coterie jobs set x --rate 5")
    tube = json.loads(shell.line("coterie jobs set x --per 2s -o json").out)
    assert tube["rate"] == {"limit": 5, "per_ms": 2_000}


def test_the_job_of_a_schedule_keeps_its_tube(shell: Shell) -> None:
    schedule = "coterie schedules set x"
    ran = shell.line(f"{schedule} --every 1h --job-key k")
    assert (ran.code, "job.tube: is missing" in ran.err) == (2, True), ran
    for options in (
        "--every 1h --tube b --job-key k --job-name n --retry-delay 2s",
        "--keep 1s --priority 0 --group g --ttr 5s",
        "--unset job-key",
    ):
        assert shell.line(f"{schedule} {options}").code == 0
    for options in ("--unset tube", "--every 1h --cron @daily", "--unset retry --max-failures 1"):
        assert shell.line(f"{schedule} {options}").code == 2
    job = json.loads(shell.line("coterie schedules show x -o json").out)["job"]
    assert (job["tube"], job["keep_ms"], job["key"], job["name"]) == ("b", 1_000, None, "n")
    assert (job["group"], job["ttr_ms"], job["retry"]["delay_ms"]) == ("g", 5_000, 2_000)
    waiting = shell.line("coterie schedules run x -o name").out.strip()
    assert f"coterie jobs cancel {waiting}" in shell.line(f"{schedule} --tube c").err


def test_a_schedule_stays_paused_until_it_is_resumed(shell: Shell) -> None:
    assert shell.line("coterie schedules pause x").code == 3
    for words, is_paused in (
        ("set x --every 1h --tube b --paused", True),
        ("resume x", False),
        ("pause x", True),
        ("set x --every 2h", True),
    ):
        ran = shell.line(f"coterie schedules {words}")
        assert (ran.out.split()[-1] == "yes", "next runs" in ran.err) == (is_paused, not is_paused)


def test_the_schedules_of_a_principal_are_paused(tmp_path: Path) -> None:
    """The list of schedules has several pages. A repeat finds nothing left to pause."""
    root, many = root_token(b"secret"), [f"{number:03}" for number in range(120)]
    with serving(principals=Principals([b"secret"], is_on=True)) as endpoint:
        shell = Shell(endpoint, tmp_path, {"COTERIE_ACCESS_TOKEN": root})
        token = shell.line("coterie tokens create ann --role admin -o name").out.strip()
        with Client(endpoint, token=token) as ann:
            for name in many:
                ann.schedule(name).set(every="1h", tube="t")
        shell.line("coterie schedules set other --every 1h --tube t")
        for words in ("", "other --principal ann", "--principal ''"):
            assert shell.line(f"coterie schedules pause {words}").code == 2
        assert shell.line("coterie schedules pause --principal ann -o name").out.split() == many
        ran = shell.line("coterie schedules pause --principal ann")
        assert (ran.code, ran.out, "no schedule" in ran.err) == (0, "", True)
        ran = shell.line("coterie schedules pause --principal cert:ann")
        assert 'their owners are "ann", "root"' in ran.err
        with Client(endpoint, token=root) as client:
            assert [one.name for one in client.schedules() if not one.paused] == ["other"]


def test_a_role_can_lose_its_rights_and_keep_its_limits(shell: Shell) -> None:
    shell.line("coterie roles set r 'use *' --rate 5 --memory-limit 1MB")
    assert shell.line("coterie roles set r 'use *' --unset rights").code == 2
    role = json.loads(shell.line("coterie roles set r --unset rights --unset rate -o json").out)
    assert (role["rights"], role.get("rate"), role["memory_limit"]) == ([], None, 1_000_000)


def test_a_task_stays_permanent_until_that_is_changed(shell: Shell) -> None:
    for options, expected in (("--permanent", True), ("--data a", True), ("--no-permanent", False)):
        assert shell.line(f"coterie tasks put x t {options}").code == 0
        assert json.loads(shell.line("coterie tasks task x t -o json").out)["permanent"] is expected
    assert shell.run("tasks", "put", "x", "--file", "-", "--permanent", stdin=b"[]").code == 2


def test_a_size_has_a_unit(shell: Shell) -> None:
    command = "coterie roles set x 'read *' -o json --memory-limit"
    assert json.loads(shell.line(f"{command} 200MiB").out)["memory_limit"] == 200 << 20
    assert shell.line(f"{command} much").code == 2


def test_a_boolean_setting_stays_unless_it_is_named(shell: Shell) -> None:
    for words, blocks in (
        ("--no-failed-blocks-group", False),
        ("--keep 1h", False),
        ("--failed-blocks-group", True),
    ):
        tube = json.loads(shell.line(f"coterie jobs set x {words} -o json").out)
        assert tube["failed_blocks_group"] is blocks
