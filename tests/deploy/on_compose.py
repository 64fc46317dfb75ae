"""The manual for Docker Compose, on the engine in ENGINE. It uses ports 7101 to 7105 of this machine."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.deploy.manual import MARKS, Application, Shell, given

pytestmark = MARKS

PROJECT = f"coterie-test-{os.getpid()}"
HAS_LEARNERS = "coterie status > out; [ $(grep -c learner out) = 2 ]"


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[Shell]:
    """Return a shell with its own project, which is removed afterwards."""
    engine = given("ENGINE", "unix:///var/run/docker.sock")
    shell = Shell.here(tmp_path, DOCKER_HOST=engine, COMPOSE_PROJECT_NAME=PROJECT)
    yield shell
    files = "COMPOSE_FILE=deploy/compose.yaml:deploy/compose.tls.yaml COTERIE_SECRET=unused"
    compose = f"{files} docker compose --profile learners"
    print(shell.run(f"{compose} logs --tail 15; {compose} down --volumes"))


def test_a_lock_outlasts_maintenance_and_a_backup_is_restored(shell: Shell) -> None:
    shell.follow("containers.md#compose")
    shell.follow("containers.md#compose-learners")
    shell.until(HAS_LEARNERS)
    shell.follow("containers.md#compose-tls")
    assert shell.run("docker compose exec n1 ls /certs").split() == [
        "ca.pem",
        "node.key",
        "node.pem",
    ]
    shop = Application(shell)
    shop.sign_up(lambda arguments: shell.run(f"docker compose exec n1 coterie {arguments}"))
    shop.put()
    shell.follow("containers.md#compose-backup")
    own = {"coterie_n": f"{PROJECT}_n"}
    with shop.holding() as token:
        assert shell.follow("containers.md#compose-restart").count(": healthy") == 3
        shell.follow("containers.md#compose-volume", own)
        assert shop.put() == 2
    shell.follow("containers.md#compose-restore", own)
    shop.check_restored(token)

    shell.run("docker compose up --detach")
    shell.until(HAS_LEARNERS)
