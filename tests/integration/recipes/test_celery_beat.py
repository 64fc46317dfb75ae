"""Celery beat on two machines, of which one sends: with `coterie lock`, and as a scheduler class.

The tests check the messages in the broker: tokens never decrease, and no beat sends too often.
"""

from __future__ import annotations

import json
import os
import re
import signal
from collections.abc import Awaitable, Callable
from itertools import groupby
from pathlib import Path
from typing import NamedTuple

import pytest

from coterie import AsyncClient
from jepsen.progress import progress, until
from tests.integration.cluster import Cluster
from tests.integration.recipes.programs import Program, Programs, module, running

pytestmark = pytest.mark.asyncio(loop_scope="package")

EVERY_MS = 1_000
# Like `Restart=always` of systemd, because a session of two seconds can expire on a slow machine.
KEPT_RUNNING = "while :; do sh beat.sh; done"
BEAT = module("celery", "--app", "fleet", "beat", "--loglevel", "info", "--pidfile=")


class Message(NamedTuple):
    """A message in the broker.

    Attributes:
        sent_ms: in monotonic time, which all processes share.
        sender: process id of the beat.
    """

    sent_ms: int
    token: int
    sender: int


class Broker:
    """Return the folder of the messages."""

    def __init__(self, folder: Path):
        self.folder = folder

    def messages(self) -> list[Message]:
        """Return all messages in the order of sending."""
        found = []
        for file in self.folder.glob("*.celery.msg"):
            try:
                message = json.loads(file.read_bytes())
            except (ValueError, FileNotFoundError):
                # The file is incomplete, or a worker has just taken it.
                continue
            headers = message["headers"]
            if headers["task"] == "fleet.refresh":
                sent_ms = int(file.name.split("_")[0])
                sender = int(headers["origin"].partition("@")[0].removeprefix("gen"))
                found.append(Message(sent_ms, headers["coterie_token"], sender))
        progress.reached(self.folder, len(found))
        return sorted(found)

    async def until_sent(self, count: int, *, after: int = 0) -> int:
        """Wait for this number of messages with newer tokens, and return the last token."""

        async def are_there() -> Message | None:
            messages = self.messages()
            # Check this each time: if both send, the expected messages may never come.
            check_history(messages)
            newer = [message for message in messages if message.token > after]
            return newer[-1] if len(newer) >= count else None

        return (await until(are_there, f"{count} messages after token {after}")).token


def check_history(messages: list[Message]) -> None:
    """Check that one beat sent at a time, at most once per second."""
    tokens = [message.token for message in messages]
    assert tokens == sorted(tokens), messages
    for _, sent in groupby(messages, key=lambda message: message.token):
        times_ms = [message.sent_ms for message in sent]
        # The first message may have been late.
        assert len(times_ms) <= (times_ms[-1] - times_ms[0]) // EVERY_MS + 2, messages


async def fail_over(programs: Programs, broker: Broker, *arguments: str) -> Program:
    """Run two beats, kill the active one with its group, and return the other one when it sends.

    Args:
        arguments: the command of a beat.
    """
    environ = {
        "QUEUE_FOLDER": str(broker.folder),
        "REFRESH_S": f"{EVERY_MS / 1_000}",
        "BEAT_TTL": "2s",
    }
    beats = [await programs.start(f"beat-{each}", *arguments, **environ) for each in (1, 2)]
    await broker.until_sent(2)
    active = await until(_active(beats, broker), "the beat that sent last")
    await active.end()
    token = broker.messages()[-1].token
    await broker.until_sent(2, after=token)
    check_history(broker.messages())
    return next(beat for beat in beats if beat is not active)


def _active(beats: list[Program], broker: Broker) -> Callable[[], Awaitable[Program | None]]:
    """Return a function that finds the beat that sent last, if it is running."""

    async def found() -> Program | None:
        try:
            group = os.getsid(broker.messages()[-1].sender)
        except ProcessLookupError:
            return None
        return next(beat for beat in beats if beat.pid == group)

    return found


async def test_beat_with_coterie_lock(cluster: Cluster, tmp_path: Path) -> None:
    """`coterie lock` is killed with its beat, and the other beat starts."""
    async with running(cluster, "celery_beat", tmp_path) as programs:
        broker = Broker(tmp_path / "queue")
        await fail_over(programs, broker, "sh", "-c", KEPT_RUNNING)


async def test_beat_with_the_scheduler_class(cluster: Cluster, tmp_path: Path) -> None:
    """Both run, and one sends. After it was killed, the other one sends. A worker runs each task once."""
    async with running(cluster, "celery_beat", tmp_path) as programs:
        broker = Broker(tmp_path / "queue")
        arguments = (*BEAT, "--scheduler", "leading:LeadingScheduler")
        survivor = await fail_over(programs, broker, *arguments)
        survivor.signal(signal.SIGTERM)
        await survivor.ended()
        sent = broker.messages()
        worker = await programs.start(
            "worker",
            *module("celery", "--app", "fleet", "worker", "--pool", "solo"),
            QUEUE_FOLDER=str(broker.folder),
        )

        async def are_done() -> bool:
            return not broker.messages() and len(_done(worker)) >= len(sent)

        await until(are_done, "what the worker does")
        assert _done(worker) == [message.token for message in sent]


async def test_a_revoked_scheduler_releases_its_leadership(
    cluster: Cluster, tmp_path: Path
) -> None:
    """It is elected again. Its session would not expire during the test."""
    async with running(cluster, "celery_beat", tmp_path) as programs:
        broker = Broker(tmp_path / "queue")
        arguments = (*BEAT, "--scheduler", "leading:LeadingScheduler")
        await programs.start(
            "beat", *arguments, QUEUE_FOLDER=str(broker.folder), REFRESH_S="1", BEAT_TTL="1h"
        )
        token = await broker.until_sent(1)
        async with AsyncClient(cluster.members["n1"].url) as client:
            await client.revoke("election/celery beat", token)
        await broker.until_sent(1, after=token)


def _done(worker: Program) -> list[int]:
    """Return the tokens of all messages that the worker has processed."""
    return [int(token) for token in re.findall(r"sent under token (\d+)", worker.output)]
