"""The steps of `access.md` after the theft of a token, a certificate or a JWT, against real nodes."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
import trustme

from jepsen.progress import until
from tests.cli.running import clean_environ, finish
from tests.gateway.credentials.test_jwts import ISSUER, ROLE, Provider
from tests.integration.cluster import HOST, started

APP = """
import coterie

app = coterie.App("shop")

@app.job(every="1d")
def report() -> None: ...

@app.job(every="1d")
def clean_up() -> None: ...

@app.job(every="1d")
def sweep() -> None: ...
"""
CLEAN_UP, REPORT, SWEEP = (f"shop.schedules/{name}" for name in ("clean_up", "report", "sweep"))


@pytest.mark.parametrize("principal", ["mailer", "cert:mailer", ROLE])
async def test_revoke_pause_and_apply(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, principal: str
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("shop.py").write_text(APP)
    Path("jwks").mkdir()
    authority, provider = trustme.CA(), Provider(tmp_path / "jwks")
    authority.cert_pem.write_to_path("ca.pem")
    for name in (HOST, "mailer", "operator"):
        authority.issue_cert(name).private_key_and_cert_chain_pem.write_to_path(f"{name}.pem")

    async with started(tmp_path / "cluster", access=True) as cluster:
        await cluster.kill("n1")
        cluster.configure(
            "n1",
            http_tls_cert=str(tmp_path / f"{HOST}.pem"),
            http_tls_key=str(tmp_path / f"{HOST}.pem"),
            http_tls_client_ca=str(tmp_path / "ca.pem"),
            jwt_issuers={"main": ISSUER},
            jwt_keys=str(tmp_path / "jwks"),
        )
        await cluster.start("n1")

        async def operator(line: str) -> str:
            return await cluster.succeeds(*line.split(), at=["n2"])

        async def thief(line: str) -> tuple[int, str, str]:
            endpoint = cluster.members["n1"].url.replace("http:", "https:")
            environ = clean_environ(COTERIE_ENDPOINTS=endpoint, COTERIE_CA="ca.pem", **stolen)
            return await finish(*line.split(), environ=environ)

        async def thief_gets(code: int) -> None:
            async def has_code() -> bool:
                return (await thief(f"schedules show {REPORT}"))[0] == code

            await until(has_code, f"exit code {code} for the thief")

        await cluster.succeeds(
            "roles", "set", principal, "use *", "--memory-limit", "100KB", at=["n2"]
        )
        await operator("schedules apply shop:app")
        stolen = {"COTERIE_CERT": "mailer.pem"}
        if principal == "mailer":
            token = await operator("tokens create mailer --id a7 --role mailer -o name")
            stolen["COTERIE_ACCESS_TOKEN"] = token.strip()
        elif principal == ROLE:
            stolen["COTERIE_ACCESS_TOKEN"] = provider.sign(exp=2**32)

        await thief_gets(0)
        for line in (
            f"schedules set evil --every 1d --tube t --overlap allow --body {'x' * 30_000}",
            f"schedules set {CLEAN_UP} --tube shop --body evil --job-key evil",
            # This changes only the owner, whose memory limit then applies to the jobs.
            f"schedules set {SWEEP} --tube shop",
            f"schedules set {REPORT} --start 2100-01-01T00:00:00Z",
        ):
            code, _, errors = await thief(line)
            assert code == 0, errors

        if principal == "mailer":
            await operator("tokens delete a7 --revoke-sessions")
        else:
            await operator(f"roles set {principal} --unset rights")
            await operator(f"sessions revoke-all --principal {principal}")
        paused = await operator(f"schedules pause --principal {principal} -o name")
        assert paused.split() == ["evil", CLEAN_UP, SWEEP]
        await operator("schedules apply shop:app")

        schedules = json.loads(await operator("schedules list -o json"))["schedules"]
        assert [(one["paused"], one["principal"], one["start_ms"]) for one in schedules] == [
            (True, principal, None),
            (True, "root", None),
            (False, "root", None),
            (True, "root", None),
        ]
        assert "evil" not in str(schedules[1]["job"])
        await thief_gets(1)

        # The schedule and one of its jobs fit into the memory limit, which still applies.
        runs = [(await cluster.run("schedules", "run", "evil", at=["n2"]))[1] for _ in range(3)]
        assert "memory_share_exceeded" in runs[-1]
