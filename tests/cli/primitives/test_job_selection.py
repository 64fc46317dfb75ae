"""Find failed jobs, read their errors, and retry or purge them."""

from __future__ import annotations

import click
import pytest

from coterie import Client
from tests.cli.machine import Shell

RANDOM = "f" * 32


@pytest.fixture(autouse=True)
def jobs(shell: Shell) -> None:
    """Put tasks of Django: 1 and 2 are failed, and 3 is retrying. Job 4 is delayed."""
    name = "shop.tasks.send_invoice"
    with Client(shell.endpoint) as client:
        tube = client.tube("mail")
        for order, kind in enumerate([KeyError, OSError, KeyError], 4711):
            call = {"task": name, "args": ["ann"], "kwargs": {"order": order}}
            tube.put(call, name=name)
            [job] = tube.reserve()
            try:
                raise kind("address")
            except kind as error:
                (job.release if order == 4713 else job.fail)(error=error)
        tube.put("reminder", delay="30d")


def ids(shell: Shell, state: str) -> list[str]:
    return shell.line(f"coterie jobs list mail --state {state} -o name").out.split()


def test_find_a_job_read_its_traceback_and_retry_its_kind(shell: Shell) -> None:
    shell.variables["COLUMNS"] = "80"
    [_, row] = shell.line("coterie jobs list mail --search 4711 -o table").out.splitlines()
    assert row == """1    failed  shop.tasks.send_invoice  "ann", order=4711  KeyError: 'address'"""
    shown = shell.line(f"coterie jobs show 1-{RANDOM} -o table").out
    assert '\n    raise kind("address")' in shown
    assert '\ntraceback\t    raise kind("address")' in shell.line("coterie jobs show 1").out
    groups = shell.line("coterie jobs failures mail")
    assert groups.out.startswith("2\t1\t1\tshop.tasks.send_invoice\tKeyError\t")
    assert shell.line(groups.err.splitlines()[-1]).out == "mail\t2\n"
    assert ids(shell, "ready") == ["1", "3"]


def test_a_delayed_job_is_retried_only_if_it_is_named(shell: Shell) -> None:
    assert shell.line("coterie jobs retry mail").out == "mail\t3\n"
    ran = shell.line("coterie jobs retry mail")
    assert (ran.code, "has 3 ready, 1 delayed" in ran.err) == (1, True)
    assert shell.line(f"coterie jobs retry mail --id 4-{RANDOM}").out == "mail\t1\n"


def test_a_result_id_names_a_job_by_its_key(shell: Shell) -> None:
    id = f"shop~mail:{RANDOM}"
    assert shell.line(f"coterie jobs show {id}").code == 3
    shell.line(f"coterie jobs put shop/mail x --job-key {RANDOM} --delay 1h --keep 1h")
    assert shell.line(f"coterie jobs purge mail --id {id}").code == 3
    assert shell.line(f"coterie jobs retry shop/mail --id {id}").out == "shop/mail\t1\n"
    for verb in (
        "cancel",
        "show",
        "show --stale",
        "list shop/mail --id",
        "list shop/mail --state cancelled --search",
    ):
        assert shell.line(f"coterie jobs {verb} {id} -o name").out == "5\n"


def test_a_cancel_of_a_running_job(shell: Shell) -> None:
    shell.line("coterie jobs put exports x --job-key k")
    shell.line("coterie jobs reserve exports")
    for words in ("cancel 5", "cancel-key exports k"):
        refused = shell.line(f"coterie jobs {words}")
        assert (refused.code, "add --running" in refused.err) == (1, True)
    assert "cancel requested" not in shell.line("coterie jobs list exports -o table").out
    for words in ("cancel 5", "cancel-key exports k"):
        asked = shell.line(f"coterie jobs {words} --running")
        assert (asked.code, "coterie jobs show 5 --wait" in asked.err) == (0, True)
    assert "cancel requested" in shell.line("coterie jobs list exports -o table").out
    assert shell.line("coterie jobs cancel 6 --running").code == 1


def test_a_wrong_selector_changes_nothing(shell: Shell) -> None:
    for verb in ("list", "retry", "purge"):
        for words, code in (
            ("mail --id 1 --id 99", 3),
            ("other --id 1", 3),
            ("mail --id ''", 2),
            ("mail --search ''", 2),
            ("mail --name ''", 2),
            ("mail --job-key ''", 2),
        ):
            assert shell.line(f"coterie jobs {verb} {words}").code == code, (verb, words)
    assert ids(shell, "failed") == ["1", "2"]


def test_only_the_confirmed_jobs_are_changed(shell: Shell, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        "click.testing._NamedTextIOWrapper.isatty", lambda file: file.name == "<stdin>"
    )
    ran = shell.run("jobs", "purge", "mail", stdin=b"n\n")
    assert ran.code == 1
    assert 'Purge 4 jobs of tube "mail" (2 failed, 1 retrying, 1 delayed)?' in ran.err

    def confirm_late(*_: object, **__: object) -> bool:
        with Client(shell.endpoint) as client:
            client.tube("mail").retry(ids=[1])
            client.tube("mail").put("new")
        return True

    monkeypatch.setattr(click, "confirm", confirm_late)
    ran = shell.line("coterie jobs purge mail")
    assert (ran.out, "Skipped 1 of 4" in ran.err) == ("mail\t3\n", True)
    assert ids(shell, "ready") == ["1", "5"]
    assert shell.line("coterie jobs purge mail --yes").out == "mail\t2\n"


def test_only_a_terminal_gets_a_short_list(shell: Shell, monkeypatch: pytest.MonkeyPatch) -> None:
    shell.run("jobs", "put", "mail", *["x"] * 101)
    assert len(ids(shell, "ready")) == 101
    monkeypatch.setattr(
        "click.testing._NamedTextIOWrapper.isatty", lambda file: file.name == "<stdout>"
    )
    lines = shell.line("coterie jobs list mail --state ready").out.splitlines()
    assert (sum("ready" in line for line in lines), "--limit" in lines[-1]) == (100, True)


def test_a_retry_names_the_job_that_has_the_key_of_a_failed_one(shell: Shell) -> None:
    shell.line("coterie jobs put orders first --job-key order-4711")
    shell.line("coterie jobs fail 5 --force")
    shell.line("coterie jobs put orders again --job-key order-4711")
    ran = shell.line("coterie jobs retry orders")
    assert (ran.code, ran.out) == (1, "orders\t0\n")
    assert "job 5 stays failed, because job 6 has its key" in ran.err
    assert "Skipped" not in ran.err
    assert "failed, blocked by 6" in shell.line("coterie jobs list orders -o table").out


def test_bytes_that_are_utf_8_are_text_for_people(shell: Shell) -> None:
    """All bodies from clients of beanstalkd are bytes. Scripts still get their exact form."""
    with Client(shell.endpoint) as client:
        client.tube("php").put('{"job":"Grüße"}\x1b[2J\u202e\n'.encode())
        client.tube("php").put(b"\xff")
    text = r'{"job":"Grüße"}\x1b[2J\u202e\n'
    assert text in shell.line("coterie jobs list php --search grüße -o table").out
    assert text in shell.line("coterie jobs list php").out
    assert '"base64": "eyJq' in shell.line("coterie jobs list php -o json").out
    assert text in shell.line("coterie jobs show 5 -o table").out
    assert "base64:/w==" in shell.line("coterie jobs show 6 -o table").out
    assert '"base64": "eyJq' in shell.line("coterie jobs show 5 -o json").out
    assert "\tbase64:eyJq" in shell.line("coterie jobs reserve php").out
