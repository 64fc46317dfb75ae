"""Run the commands of the manual on a machine, and check what a client sees meanwhile.

`make deploy-test` runs the files `on_*.py`. Their names keep them out of all other runs.
"""

from __future__ import annotations

import contextlib
import io
import json
import os
import shlex
import signal
import subprocess
import sys
import tarfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from tests.deploy.files import ROOT
from tests.docs.pages import blocks_of, commands_of, text_of

COMMAND_S_MAX = 900
TTL = "15s"
MARKS = [pytest.mark.long, pytest.mark.timeout(3_600)]

# Containers and namespaces must also be removed if a CI system cancels the run.
signal.signal(signal.SIGTERM, signal.default_int_handler)


def given(variable: str, example: str) -> str:
    """Return a variable of `make deploy-test`. There are no defaults, because the test changes the named engine and cluster."""
    if not (value := os.environ.get(f"DEPLOY_TEST_{variable}")):
        pytest.fail(f"{variable} is missing; for example: make deploy-test {variable}={example}")
    return value


def checkout() -> bytes:
    """Return the files of the working tree as a tar archive."""
    listing = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    names = subprocess.check_output(listing, cwd=ROOT, text=True).split("\0")
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        for name in names:
            if (ROOT / name).is_file():
                tar.add(ROOT / name, name)
    return archive.getvalue()


class Shell:
    """The terminal of an operator, in a copy of the checkout. Exported variables outlast their command.

    Args:
        enter: the words that run a command on the machine.
        folder: a new folder there.
        environ: all variables of the first command.
        is_new_for_blocks: each block of a page runs as in a new terminal.
    """

    def __init__(
        self,
        enter: Sequence[str],
        folder: str,
        environ: Mapping[str, str],
        *,
        is_new_for_blocks: bool = False,
    ) -> None:
        self._is_new_for_blocks = is_new_for_blocks
        self._bash = [*enter, "env", "-i", *map("=".join, environ.items()), "bash", "-euc"]
        self._prelude = (
            f"set -o pipefail; mkdir -p {folder}; cd {folder}; touch .exported; . ./.exported\n"
        )
        self.run("tar --extract --no-same-owner", checkout())

    @classmethod
    def here(cls, folder: Path, **variables: str) -> Shell:
        """Return a shell on this machine, with the `coterie` of the tests and no settings of the user for it."""
        ours = ("COTERIE_", "COMPOSE_", "DOCKER_HOST", "DOCKER_CONTEXT")
        environ = {key: value for key, value in os.environ.items() if not key.startswith(ours)}
        path = f"{Path(sys.executable).parent}:{environ['PATH']}"
        return cls((), str(folder), environ | {"PATH": path} | variables)

    def attempt(self, script: str, data: bytes = b"") -> subprocess.CompletedProcess[bytes]:
        """Run commands until one fails."""
        whole = f"{self._prelude}{script}\nexport -p > .exported.$$; mv .exported.$$ .exported"
        return subprocess.run(
            [*self._bash, whole],
            input=data,
            capture_output=True,
            timeout=COMMAND_S_MAX,
            check=False,
        )

    def run(self, script: str, data: bytes = b"") -> str:
        """Run commands that must succeed, and return their output."""
        ended = self.attempt(script, data)
        output = ended.stdout.decode(errors="replace")
        assert ended.returncode == 0, f"{script}\n{output}{ended.stderr.decode(errors='replace')}"
        return output

    def follow(self, block: str, replacements: Mapping[str, str] | None = None) -> str:
        """Run the commands of a block such as `systemd.md#start`.

        Args:
            replacements: for the example values that a reader of the page has to change.
        """
        page, _, id = block.partition("#")
        (found,) = (each for each in blocks_of(page, text_of(page)) if each.id == id)
        # `set -e` alone would ignore a failure before `&&`.
        script = "\n".join(f"{command.text}\n[ $? = 0 ]" for command in commands_of(found))
        for old, new in (replacements or {}).items():
            assert old in script, f"{block} lacks {old}"
            script = script.replace(old, new)
        print(time.strftime("%X"), block, flush=True)
        return self.run(
            f"(unset ${{!COTERIE_*}}\n{script}\n)" if self._is_new_for_blocks else script
        )

    def until(self, script: str, within_s: float = 300) -> str:
        """Repeat commands until they succeed."""
        deadline = time.monotonic() + within_s
        while (ended := self.attempt(script)).returncode and time.monotonic() < deadline:
            time.sleep(0.5)
        assert ended.returncode == 0, f"{script}\n{(ended.stdout + ended.stderr).decode()}"
        return ended.stdout.decode()

    def start(self, script: str) -> subprocess.Popen[str]:
        """Start a command with pipes for its input and output."""
        words, pipe = [*self._bash, self._prelude + script], subprocess.PIPE
        return subprocess.Popen(words, stdin=pipe, stdout=pipe, text=True)


@dataclass
class Application:
    """A client of the cluster, with a token of its own.

    Attributes:
        prefix: the words before `coterie` that run it where it can reach the cluster.
    """

    shell: Shell
    prefix: str = ""
    _token: str = ""

    def sign_up(self, as_root: Callable[[str], str]) -> None:
        """Get a token from a function that runs `coterie` with arguments; check that it is necessary."""
        as_root("roles set shop 'use locks/' 'use jobs/'")
        assert self.shell.attempt(self._command("locks list")).returncode == 1
        self._token = as_root("tokens create shop --role shop -o name").strip()

    def put(self) -> int:
        """Put a job, and return the number of jobs."""
        self._json("jobs put mail hello")
        return int(self._json("jobs tube mail")["ready"])

    @contextlib.contextmanager
    def holding(self) -> Iterator[int]:
        """Hold a lock during the block without a break; return its fencing token."""
        step = shlex.quote("echo $COTERIE_FENCING_TOKEN; read end; echo done")
        with self.shell.start(self._command(f"lock orders --ttl {TTL} -- sh -c {step}")) as holder:
            assert holder.stdout is not None
            yield (token := int(holder.stdout.readline()))
            assert [each["token"] for each in self._json("locks show orders")["holders"]] == [token]
            assert (holder.communicate("\n", COMMAND_S_MAX)[0], holder.returncode) == ("done\n", 0)

    def check_restored(self, old_token: int) -> None:
        """Check that the cluster has the first job but not the second, and grants higher tokens."""
        assert self.put() == 2
        with self.holding() as token:
            assert token > old_token

    def _json(self, arguments: str) -> Any:
        return json.loads(self.shell.run(self._command(f"{arguments} -o json")))

    def _command(self, arguments: str) -> str:
        return f"{self.prefix} env COTERIE_ACCESS_TOKEN={self._token} coterie {arguments}"
