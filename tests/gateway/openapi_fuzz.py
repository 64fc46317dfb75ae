"""Fuzz a cluster of three processes with schemathesis, based on its OpenAPI document.

    python -m tests.gateway.openapi_fuzz --examples 300 --seed 7

Exceptions for single operations are in `openapi_hooks.py`.
"""

from __future__ import annotations

import asyncio
import os
import sys
import tempfile
from pathlib import Path

import click

from coterie.launcher.cluster import LocalCluster, members_on_free_ports

ROOT = Path(__file__).parents[2]
PHASES = "examples,coverage,fuzzing"
# Streams do not end.
STREAMS = r"/watch$"


async def fuzz(
    folder: Path,
    *,
    examples: int,
    seed: int | None,
    nodes: int = 3,
    only: str | None = None,
    cbor: bool = True,
) -> tuple[int, str]:
    """Run schemathesis against a new cluster.

    Args:
        folder: for the data of the cluster and the files of schemathesis.
        examples: number of random requests per operation, in addition to those that the
            schemas imply.
        seed: None for the same requests in every run.
        only: regular expression for paths.
        cbor: send each body in CBOR too.

    Returns:
        exit code and output of schemathesis.
    """
    cluster = LocalCluster(folder / "cluster", members_on_free_ports(nodes))
    cluster.prepare(log_level="error")
    try:
        await cluster.start()
        await cluster.init(within_s=60.0)
        await cluster.until_ready(within_s=60.0)
        url = cluster.endpoints[-1]
        chance = (
            ["--generation-deterministic"]
            if seed is None
            else ["--seed", str(seed), "--generation-database", "none"]
        )
        process = await asyncio.create_subprocess_exec(
            str(Path(sys.executable).with_name("schemathesis")),
            "run",
            f"{url}/openapi.json",
            *chance,
            *("--phases", PHASES),
            *("--max-examples", str(examples)),
            *("--exclude-path-regex", STREAMS),
            *(() if only is None else ("--include-path-regex", only)),
            *("--suppress-health-check", "all"),
            *("--request-timeout", "60"),
            "--continue-on-failure",
            "--no-color",
            cwd=folder,
            env=os.environ
            | {
                "SCHEMATHESIS_HOOKS": "tests.gateway.openapi_hooks",
                "FUZZ_CBOR": str(int(cbor)),
                "PYTHONPATH": f"{ROOT / 'cluster'}:{ROOT}",
            },
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
        )
        try:
            output, _ = await process.communicate()
        except BaseException:
            process.kill()
            await process.wait()
            raise
        assert process.returncode is not None
        return process.returncode, output.decode(errors="replace")
    finally:
        await cluster.kill()


@click.command()
@click.option("--examples", default=200, show_default=True, help="Random requests per operation.")
@click.option("--seed", type=int, help="By default, all runs have the same requests.")
@click.option("--nodes", default=3, show_default=True)
@click.option("--only", help="Regular expression for paths.")
def main(examples: int, seed: int | None, nodes: int, only: str | None) -> None:
    """Fuzz a cluster; exit with 1 if it does not match its document."""
    with tempfile.TemporaryDirectory() as folder:
        code, output = asyncio.run(
            fuzz(Path(folder), examples=examples, seed=seed, nodes=nodes, only=only)
        )
    click.echo(output)
    sys.exit(code)


if __name__ == "__main__":
    main()
