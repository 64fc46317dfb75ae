"""Jobs and workers of 0.6.0, which retries each function 25 times, beside those of this version."""

from __future__ import annotations

from pathlib import Path

import pytest

from coterie.testing import VirtualCluster
from tests.integration.releases.programs import Programs
from tests.integration.releases.stored import check_out

APP = """
import coterie
app = coterie.App("mail")

@app.job
def plain():
    raise KeyError

@app.job(max_failures=3)
def limited():
    raise KeyError

if __name__ == "__main__":
    print(plain.put().job, limited.put().job, sep="\\n")
"""


@pytest.mark.long
@pytest.mark.parametrize("is_put_by_old", [True, False])
async def test_each_worker_applies_the_rule_of_its_version(
    coterie: VirtualCluster, tmp_path: Path, is_put_by_old: bool
) -> None:
    (tmp_path / "mail.py").write_text(APP)
    old = Programs(tmp_path, [coterie.url], source=check_out("0.6.0", tmp_path) / "cluster")
    new = Programs(tmp_path, [coterie.url])
    jobs = [int(each) for each in await (old if is_put_by_old else new).run("mail")]

    async def states_after(programs: Programs) -> list[tuple[str, int]]:
        coterie.advance("1h")
        await programs.run("coterie", "worker", "mail:app", "--burst")
        async with coterie.async_client() as client:
            views = [await client.tube("mail").job(each) for each in jobs]
        return [(each.state, each.attempts) for each in views]

    assert await states_after(old) == [("retrying", 1), ("retrying", 1)]
    assert await states_after(new) == [("failed", 2), ("retrying", 2)]
    assert await states_after(old) == [("failed", 2), ("failed", 3)]
