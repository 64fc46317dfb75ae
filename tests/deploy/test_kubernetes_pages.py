"""The commands of the pages on Kubernetes, from the installation to a restore, with real nodes.

There is no kubelet here. A pod is a process with the variables and arguments of its manifest, a volume is
a folder, and `Kubernetes` does the work of the few kubectl commands that the pages use.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
import shlex
import shutil
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import aiohttp
import pytest

from coterie import AsyncClient
from coterie.gateway.credentials.principals import root_token
from coterie.launcher.cluster import HOST
from jepsen.ports import claimed_ports
from jepsen.progress import until
from tests.cli.running import clean_environ, coterie, finish
from tests.deploy.files import DEPLOY, ROOT, SECRET
from tests.deploy.test_kubernetes import backup_pod, container, environ_of
from tests.docs.pages import blocks_of, commands_of, text_of

NODES = range(5)
BACKUP = re.compile(r"coterie-\w+\.backup")

# The commands that are used in pipes. Like the real one, `exec` passes its input on only with -i.
SHELL = """
set -o pipefail
kubectl() (
    if [ "$1 $2" = "create secret" ]; then exec cat > "secret-$4"; fi
    [ "$1" = exec ] && shift || exit 2
    if [ "$1" = -i ]; then shift; else exec < /dev/null; fi
    . "./pod-$1" && [ "$2" = -- ] && shift 2 && exec "$@"
)
"""


class Kubernetes:
    """Runs the commands of a page in a folder.

    Attributes:
        endpoints: the HTTP addresses of the running nodes.
    """

    def __init__(self, folder: Path, ports: list[int]) -> None:
        self.folder = folder
        self.pods = contextlib.AsyncExitStack()
        self.endpoints: list[str] = []
        self._http = [f"{HOST}:{port}" for port in ports[: len(NODES)]]
        self._listen = [f"{HOST}:{port}" for port in ports[len(NODES) :]]
        (folder / "backups").mkdir()

    async def follow(self, page: str) -> None:
        """Run all kubectl commands of a page."""
        for block in blocks_of(page, text_of(page)):
            if block.text.startswith("$ kubectl"):
                for command in commands_of(block):
                    await self.run(command.text)

    async def run(self, command: str) -> None:
        """Run one command, which must succeed."""
        match shlex.split(command)[1:]:
            case ["exec", *_]:
                await self._shell(command)
            case ["scale", "statefulset", "coterie", replicas]:
                await self._scale(int(replicas.removeprefix("--replicas=")))
            case ["rollout", "status", "statefulset", "coterie"]:
                await until(lambda: self.all_respond("/readyz", 200), "ready pods")
            case ["wait", "pod/coterie-0", *_]:
                await until(lambda: self.all_respond("/livez", 200), "running pods")
                assert await self.all_respond("/readyz", 503)
            case ["delete", "pvc", "--selector=app.kubernetes.io/name=coterie"]:
                shutil.rmtree(self.folder / "volumes")
            case ["apply", "--filename", file]:
                assert (ROOT / file).exists()
                (self.folder / "pod-backup-reader").touch()
            case ["create", "job", _, "--from=cronjob/coterie-backup"]:
                await self._back_up()
            case ["apply", "--kustomize", _] | ["create", "secret", "generic", "coterie", _]:
                pass  # `environ_of` reads the manifests, and has a secret.
            case ["wait", *_] | ["delete", "pod" | "job", _]:
                pass  # The commands above return when their work is done.
            case _:
                pytest.fail(f"unknown command: {command}")

    async def all_respond(self, path: str, status: int) -> bool | None:
        """Return True if all nodes respond with this status."""
        async with aiohttp.ClientSession() as http:
            try:
                for endpoint in self.endpoints:
                    async with http.get(f"http://{endpoint}{path}") as response:
                        if response.status != status:
                            return None
            except aiohttp.ClientError:
                return None
        return True

    def _local(self, text: str, number: int = 0) -> str:
        """Replace the addresses and mounts in a text of one pod."""
        for each in NODES:
            text = text.replace(f"coterie-{each}.coterie-peers:7201", self._listen[each])
        text = re.sub(r"[\w.-]+:7101\b", self._http[number], text)
        text = text.replace("0.0.0.0:7201", self._listen[number])
        text = text.replace("/var/lib/coterie", f"{self.folder}/volumes/{number}")
        return text.replace("/backups", f"{self.folder}/backups")

    async def _scale(self, replicas: int) -> None:
        if replicas == 0:
            await self.pods.aclose()
        for number in range(len(self.endpoints), replicas):
            await self._start(number)
        self.endpoints = self._http[:replicas]

    async def _start(self, number: int) -> None:
        given = {key: self._local(value, number) for key, value in environ_of(number).items()}
        exports = shlex.join(f"{key}={value}" for key, value in given.items())
        (self.folder / f"pod-coterie-{number}").write_text(f"export {exports}")
        log = self.pods.enter_context((self.folder / f"{number}.log").open("ab"))
        await self.pods.enter_async_context(
            coterie(*container()["args"], environ=clean_environ(**given), stdout=log, stderr=log)
        )

    async def _back_up(self) -> None:
        (job,) = backup_pod()["spec"]["containers"]
        given = {
            each["name"]: self._local(each["value"])
            if "value" in each
            else (self.folder / f"secret-{each['valueFrom']['secretKeyRef']['name']}").read_text()
            for each in job["env"]
        }
        code, _, error = await finish(
            *map(self._local, job["args"]), environ=clean_environ(**given)
        )
        assert code == 0, error

    async def _shell(self, command: str) -> None:
        for backup in (self.folder / "backups").iterdir():
            command = BACKUP.sub(backup.name, command)
        environ = clean_environ()
        environ["PATH"] = f"{Path(sys.executable).parent}:{environ['PATH']}"
        shell = await asyncio.create_subprocess_exec(
            "bash", "-c", SHELL + self._local(command), cwd=self.folder, env=environ
        )
        assert await shell.wait() == 0, command


@pytest.fixture
async def kubernetes(tmp_path: Path) -> AsyncIterator[Kubernetes]:
    """Return a Kubernetes cluster without pods."""
    with contextlib.ExitStack() as claims:
        made = Kubernetes(tmp_path, claimed_ports(2 * len(NODES), claims))
        async with made.pods:
            yield made


async def test_install_back_up_and_restore(kubernetes: Kubernetes) -> None:
    """The new cluster has the jobs of the backup, and its fencing tokens are above all earlier ones."""

    async def put_and_lock(payload: str) -> tuple[int, int]:
        async with (
            AsyncClient(kubernetes.endpoints, token=root_token(SECRET.encode())) as client,
            client.session(ttl="1m") as session,
            session.lock("orders") as lock,
        ):
            mail = client.tube("mail")
            await mail.put(payload)
            return (await mail.show()).ready, lock.token

    await kubernetes.follow("containers.md")
    async with AsyncClient(kubernetes.endpoints, token=root_token(SECRET.encode())) as client:
        roles = [node.member for node in (await client.cluster()).nodes]
    assert roles == ["voter"] * 3 + ["learner"] * 2
    await put_and_lock("in the backup")
    await kubernetes.run("kubectl create job hourly --from=cronjob/coterie-backup")
    await put_and_lock("lost")
    jobs, old_token = await put_and_lock("lost too")
    assert jobs == 3

    await kubernetes.follow("kubernetes-restore.md")

    jobs, token = await put_and_lock("new")
    assert jobs == 2 and token > old_token


def test_the_readme_has_the_same_commands() -> None:
    readme = (DEPLOY / "README.md").read_text(encoding="utf-8")
    for block in blocks_of("containers.md", text_of("containers.md")):
        assert not block.text.startswith("$ kubectl") or block.text in readme
