"""Add parts to a job, and see what it waits for."""

from __future__ import annotations

import pytest


@pytest.fixture
def token(shell):
    shell.line("coterie jobs put albums holiday")
    return shell.line("coterie jobs reserve albums").out.split()[1]


def test_many_parts_in_two_steps(shell, token):
    lines = "\n".join(f'{{"photo": {number}}}' for number in range(1_200)).encode()
    words = "jobs", "put", "photos", "--lines", "--json", "--name", "resize", "--part-of", "1"
    assert shell.run(*words, "--token", token, stdin=lines).out == "1\t1200\n"
    shell.variables["COTERIE_FENCING_TOKEN"] = token
    assert (
        shell.line("coterie jobs put albums end --part-of 1 --step 1 --always").out == "1\t1201\n"
    )
    shell.line(f"coterie jobs delete 1 --token {token}")
    part, own, body, *_ = shell.line("coterie jobs reserve photos").out.split("\t")
    assert body.replace(" ", "") == '{"photo":0}'
    shell.line(f"coterie jobs delete {part} --token {own} --result 640")

    shell.variables["COLUMNS"] = "120"
    assert "waiting for parts, 1 of 1,201" in shell.line("coterie jobs list albums -o table").out
    assert "ready, part of 1" in shell.line("coterie jobs parts 1 --limit 1 -o table").out
    assert len(shell.line("coterie jobs parts 1 -o name").out.split()) == 1_199
    assert shell.line("coterie jobs results 1").out == "resize\t640\n"
    explained = shell.line("coterie explain --job 1").out
    assert 'part 3 ("resize") in tube "photos" is ready, but no worker' in explained
    assert "waits for its parts" in shell.line("coterie jobs cancel 1").err


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ("--step 1", "need --part-of"),
        ("--part-of 1", "needs --token"),
        ("--part-of 1 --token 1 --job-key k", "cannot have --job-key"),
    ],
)
def test_wrong_options_put_nothing(shell, token, options, text):
    ran = shell.line(f"coterie jobs put photos a {options}")
    assert (text in ran.err, ran.code) == (True, 2)
    assert shell.line("coterie jobs tubes -o name").out.split() == ["albums"]
