"""`coterie status` and `coterie transfer`."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path
from typing import Any

import msgspec
import pytest
from aiohttp import web

from coterie.cli.admin import doctor, status
from coterie.cli.admin.status import DEGRADED, HEALTHY, UNAVAILABLE, best_of
from coterie.client.rpc.responses import ClusterView
from coterie.machine.machine import Machine
from tests.cli.machine import Shell, serving
from tests.cli.running import LONG_TIMEOUT, clean_environ, finish
from tests.client.proxied_node import ProxiedNode, problem
from tests.node.backups import backup_of

pytestmark = pytest.mark.usefixtures("forked")

FULL_DISK = {"disk_bytes": 9, "disk_free_bytes": 0, "log_bytes": 9, "snapshot_error": "no space"}


def node(name: str, **more: Any) -> dict[str, Any]:
    """Return a node as in `/v1/cluster`."""
    told = {"id": name, "http": f"http://{name}", "state": "follower", "applied": 5, "lag": 0}
    told |= {"fronts": {}, "diverged": False, "member": "voter", "address": f"{name}:7201"}
    told |= {"expired_certificates": [], "problems": [], "lag_ms": 0}
    return told | {"connected": True, "digest": "aa", "last_heard_ms": 3, "version": "1"} | more


def view(asked: str = "n1", **more: Any) -> dict[str, Any]:
    """Return a response of `/v1/cluster`."""
    told = {"cluster": "c", "node": asked, "leader": "n1", "term": 3, "commit": 5, "applied": 5}
    told |= {"voters": ["n1", "n2", "n3"], "uncommitted_voters": [], "failures_tolerated": 1}
    told |= {"missing_connections": [], "refusals": {}}
    nodes = [node("n1", state="leader"), node("n2"), node("n3")]
    return (
        told | {"digest": "aa", "ready": True, "role": "leader", "level": 2, "nodes": nodes} | more
    )


def state(**more: Any) -> ClusterView:
    """Return the same response as an object."""
    return msgspec.convert(view(**more), ClusterView)


def judge(best: ClusterView | None, failures: dict[str, str]) -> tuple[int, list[str]]:
    """Return the verdict, and its reasons without their advice."""
    verdict, problems = status.judge(best, failures)
    return verdict, [problem.reason for problem in problems]


class TestVerdicts:
    """Verdicts and their reasons."""

    def test_a_node_without_the_access_control_of_the_others(self) -> None:
        nodes = [node("n1", access=False), node("n2", access=False), node("n3")]
        assert judge(state(nodes=nodes), {}) == (HEALTHY, [])
        nodes[0]["access"] = True
        verdict, (reason,) = judge(state(nodes=nodes), {})
        assert (verdict, reason.startswith("n2 has no access control")) == (DEGRADED, True)

    def test_a_wrong_state_during_an_upgrade(self) -> None:
        """A replacement with the new version would differ again."""
        nodes = [node("n1"), node("n2"), node("n3", diverged=True, version="2")]
        [reason] = judge(state(nodes=nodes), {})[1]
        assert reason.startswith("n3 and n1 have different states, and no majority")
        nodes[2]["why_not_ready"] = "its state differs"
        [reason] = judge(state(nodes=nodes), {})[1]
        assert reason.endswith("install 1 on n3, even if you have to go back")

    def test_the_view_of_the_newest_leader_is_used(self) -> None:
        """A disconnected node has an old term."""
        old = state(asked="n2", term=2, leader="n2")
        newest = state(asked="n1", term=3)
        follower = state(asked="n3", term=3, applied=9)
        alone = state(asked="n4", term=9, leader=None)
        best = best_of([old, follower, newest, alone])
        assert best is not None
        assert (best.node, best.term) == ("n1", 3)
        assert [(each.id, each.applied, each.lag) for each in best.nodes] == [
            *(("n1", 5, 0), ("n2", 5, 0), ("n3", 9, 0)),
        ]
        assert best_of([alone, old]) == old
        assert best_of([]) is None

    def test_another_process_with_the_name_of_a_member_is_not_mixed_in(self) -> None:
        twin = state(asked="n2", leader=None, applied=1, nodes=[node("n2", http="http://other")])
        assert best_of([state(), twin]) == state()

    def test_a_healthy_cluster(self) -> None:
        """Without reasons."""
        assert judge(state(), {}) == (HEALTHY, [])

    def test_without_a_response_the_cluster_is_unavailable(self) -> None:
        """With the error of each endpoint."""
        verdict, reasons = judge(None, {"http://a:1": "refused"})
        assert (verdict, reasons) == (UNAVAILABLE, ["http://a:1 does not respond: refused"])

    @pytest.mark.parametrize(
        ("more", "failures", "said"),
        [
            ({"nodes": [node("n2", state="unreachable")]}, {}, "n2 is unreachable"),
            ({"nodes": [node("n2", connected=False)]}, {}, "n2 is follower"),
            (
                {"nodes": [node("n2", state="unreachable")], "refusals": {"n2": "it refused n1"}},
                {},
                "n2 is unreachable: it refused n1",
            ),
            ({"voters": ["n1"], "failures_tolerated": 0}, {}, "the cluster tolerates no failure"),
            (
                {"nodes": [node("n2", expired_certificates=["tls_ca"])]},
                {},
                "the certificate in tls_ca of n2 has expired",
            ),
            (
                {"nodes": [node("n2", storage=FULL_DISK)]},
                {},
                "n2 cannot write a snapshot, so its log grows: no space",
            ),
            (
                {"nodes": [node("n2", storage=FULL_DISK | {"snapshot_error": None})]},
                {},
                "the disk of n2 is full",
            ),
            ({"nodes": [node("n2", problems=["no key"])]}, {}, "n2: no key"),
            ({}, {"http://a:1": "refused"}, "http://a:1 does not respond: refused"),
            (
                {"nodes": [node("n2", state="unreachable", http="http://a:1")]},
                {"http://a:1": "refused"},
                "n2 is unreachable: http://a:1 does not respond: refused",
            ),
            (
                {"nodes": [node("n2", member="lost", state="unreachable")]},
                {},
                "n2 has lost its data: run coterie members replace n2",
            ),
            (
                {"nodes": [node("n1"), node("n2", digest="bb"), node("n3", applied=4)]},
                {},
                "nodes have diverged at index 5: n1, n2 differ",
            ),
        ],
    )
    def test_problems_are_reported(
        self, more: dict[str, Any], failures: dict[str, str], said: str
    ) -> None:
        """The cluster is degraded, or unavailable without a leader."""
        verdict, reasons = judge(state(**more), failures)
        assert verdict == DEGRADED
        assert reasons[0].startswith(said)
        assert len(reasons) == 1
        verdict, reasons = judge(state(leader=None, **more), failures)
        assert (verdict, len(reasons)) == (UNAVAILABLE, 2)
        assert reasons[0] == "no leader, according to n1: writes are not possible"
        assert reasons[1].startswith(said)

    def test_a_node_that_is_not_ready_is_reported_if_there_is_a_leader(self) -> None:
        nodes = [node("n2", why_not_ready="far behind")]
        assert judge(state(nodes=nodes), {}) == (DEGRADED, ["n2 is not ready: far behind"])
        assert len(judge(state(nodes=nodes, leader=None), {})[1]) == 1

    def test_an_empty_node_shows_its_advice(self) -> None:
        empty = state(leader=None, why_not_ready="run coterie init")
        assert judge(empty, {}) == (UNAVAILABLE, ["n1 knows no members: run coterie init"])

    def test_missing_values_are_not_a_problem(self) -> None:
        """Older nodes do not send all fields."""
        assert judge(state(nodes=[node("n2")]), {})[0] == HEALTHY


class TestCommand:
    """The command in a separate process."""

    async def test_a_healthy_cluster_ends_with_0(self) -> None:
        """With a table of the nodes."""
        async with ProxiedNode() as server:
            server.cluster = view()
            code, out, _ = await finish("status", *LONG_TIMEOUT, "--endpoints", server.endpoint)
        lines = out.splitlines()
        assert code == 0
        assert lines[0] == "cluster c: healthy, leader n1, term 3, commit 5 (source: n1)"
        assert lines[1].split()[:3] == ["NODE", "STATE", "HTTP"]
        assert lines[2].split() == ["n1", "leader", "http://n1", "5", "0s", "3ms", "1"]

    async def test_one_node_is_healthy_and_tolerates_no_failure(self) -> None:
        async with ProxiedNode() as server:
            nodes = [node("n1", state="leader", member="voter")]
            server.cluster = view(nodes=nodes, cluster_id="c1", voters=["n1"], failures_tolerated=0)
            code, out, _ = await finish("status", *LONG_TIMEOUT, "--endpoints", server.endpoint)
        assert code == 0
        assert out.splitlines()[-2:] == [
            "1 voter, tolerates no failure; cluster id c1",
            "last backup: none",
        ]

    async def test_a_full_cluster_is_reported_and_can_be_restarted(self) -> None:
        async with ProxiedNode() as server:
            server.cluster = view(why_full="node n2 uses 85%")
            code, out, _ = await finish("status", *LONG_TIMEOUT, "--endpoints", server.endpoint)
        assert (code, out.splitlines()[-1]) == (0, "! new data is refused: node n2 uses 85%")
        assert out.startswith("cluster c: healthy, but FULL, ")

    async def test_priorities_are_shown(self) -> None:
        async with ProxiedNode() as server:
            nodes = [node("n1", leader_priority=2), node("n2", leader_priority=0), node("n3")]
            server.cluster = view(nodes=nodes, voters=["n1", "n2", "n3"], failures_tolerated=1)
            code, out, _ = await finish("status", *LONG_TIMEOUT, "--endpoints", server.endpoint)
        assert (code, out.splitlines()[-1]) == (0, "leader priority: n1 has 2")

    @pytest.mark.long
    async def test_two_clusters_are_an_error(self) -> None:
        """Also for the doctor. Each of them is healthy."""
        async with ProxiedNode() as one, ProxiedNode() as two:
            one.cluster, two.cluster = view(cluster_id="c1"), view("n2", cluster_id="c2")
            found = f"c1 at n1 http://{one.endpoint}; c2 at n2 http://{two.endpoint}"
            for command, wanted in (("status", 4), ("doctor", 1)):
                code, out, _ = await finish(
                    command, *LONG_TIMEOUT, "--endpoints", f"{one.endpoint},{two.endpoint}"
                )
                assert (code, found in out, "stop the nodes" in out) == (wanted, True, True), out
            for words, wanted in (
                (("backup", "-"), 4),
                (("init", "--if-needed"), 1),
                (("locks", "show", "orders"), 4),
                (("members",), 4),
            ):
                code, out, err = await finish(
                    *words, "--endpoints", f"{one.endpoint},{two.endpoint}"
                )
                assert (code, out, found in err) == (wanted, "", True), err

    async def test_an_old_copy_that_leads_alone_is_an_error(self) -> None:
        """It has the id of the cluster, which has replaced its node since."""
        async with ProxiedNode() as one, ProxiedNode() as two:
            one.cluster = view(cluster_id="c1", ready=True)
            alone = [node("n0", state="leader")]
            two.cluster = view("n0", cluster_id="c1", ready=True, leader="n0", nodes=alone)
            for command, wanted in (("status", 4), ("doctor", 1)):
                code, out, _ = await finish(
                    command, *LONG_TIMEOUT, "--endpoints", f"{one.endpoint},{two.endpoint}"
                )
                assert (code, "two clusters with one id" in out) == (wanted, True), out

    async def test_followers_without_a_connection_are_reported(self) -> None:
        """Both have moved without `members update`, and dial the leader."""
        async with ProxiedNode() as leader:
            leader.cluster = view(missing_connections=[["n2", "n3"]])
            for command in ("status", "doctor"):
                code, out, _ = await finish(command, *LONG_TIMEOUT, "--endpoints", leader.endpoint)
                assert (code, "n2 and n3 have no connection" in out) == (1, True), out
                assert "coterie members update" in out

    @pytest.mark.long
    async def test_init_reports_the_founding_if_the_founder_fails_after_it(
        self, tmp_path: Path
    ) -> None:
        """Exit code 4 would mean that nothing has happened."""
        (backup := tmp_path / "backup").write_bytes(backup_of(Machine()))
        async with ProxiedNode() as server:
            server.cluster = view(nodes=[node("n1")], cluster_id=None)
            founded = False

            async def gate(path: str) -> web.Response | None:
                nonlocal founded
                if path == "/v1/cluster/init":
                    founded = True
                    return web.json_response(view(applied=700))
                if path == "/v1/cluster/upload":
                    return web.Response(status=204)
                return web.Response(status=404) if founded else None

            server.gate = gate
            restore = ("init", "--from-backup", str(backup), "--wait", "1s")
            code, out, err = await finish(*restore, "--endpoints", server.endpoint)
        assert (code, "the cluster is founded, but" in err) == (1, True), err
        assert "fencing tokens continue above 700" in out

    async def test_init_without_a_response_may_have_founded_the_cluster(self) -> None:
        async with ProxiedNode() as server:
            server.cluster = view(nodes=[node("n1")], cluster_id=None)

            async def gate(path: str) -> web.Response | None:
                if path == "/v1/cluster/init":
                    await server.stop()
                return None

            server.gate = gate
            code, _, err = await finish("init", "--endpoints", server.endpoint)
        assert (code, "may have been founded" in err, "https" in err) == (5, True, False), err

    @pytest.mark.long
    async def test_a_backup_of_empty_nodes_fails_with_their_advice(self, tmp_path: Path) -> None:
        async with ProxiedNode() as server:
            server.cluster = view(leader=None, why_not_ready="run coterie init")
            code, _, err = await finish(
                "backup", str(tmp_path), "--timeout", "1s", "--endpoints", server.endpoint
            )
        assert (code, "run coterie init" in err) == (4, True), err

    async def test_global_options_before_the_command(self) -> None:
        """They override the environment, and cannot be given again after the command."""
        async with ProxiedNode() as server:
            server.cluster = view()
            right, wrong = server.endpoint, "127.0.0.1:1"
            before = ("--endpoints", right, "status", *LONG_TIMEOUT, "-o", "name")
            assert await finish(*before, environ=clean_environ(COTERIE_ENDPOINTS=wrong)) == (
                *(0, "n1\n", ""),
            )
            both = (
                "--endpoints",
                wrong,
                "status",
                *LONG_TIMEOUT,
                "-o",
                "name",
                "--endpoints",
                right,
            )
            assert "given more than once" in (await finish(*both))[2]
        code, _, err = await finish("--endpoints", "", "status")
        assert (code, "'--endpoints': is empty" in err) == (2, True)

    async def test_an_unreachable_endpoint_ends_with_1(self) -> None:
        """The state of the cluster is shown, here as JSON."""
        async with ProxiedNode() as server, ProxiedNode() as down:
            server.cluster = view()
            await down.stop()
            endpoints = f"{down.endpoint},{server.endpoint}"
            code, out, _ = await finish(
                "status", *LONG_TIMEOUT, "--endpoints", endpoints, "-o", "json"
            )
        told = json.loads(out)
        assert (code, told["health"], told["leader"]) == (1, "degraded", "n1")
        assert list(told["failures"]) == [f"http://{down.endpoint}"]
        assert [each["id"] for each in told["nodes"]] == ["n1", "n2", "n3"]

    async def test_an_unreachable_cluster_ends_with_4(self) -> None:
        """With the error of each endpoint."""
        async with ProxiedNode() as server:
            endpoint = server.endpoint
        code, out, _ = await finish("status", *LONG_TIMEOUT, "--endpoints", endpoint)
        assert code == 4
        assert out.startswith(f"unavailable\n! http://{endpoint} does not respond: ")

    async def test_wait_for_a_node_that_is_not_ready(self) -> None:
        """It responds, but has not caught up with the leader."""
        async with ProxiedNode() as server:
            server.cluster = view(cluster_id="c1", ready=False, why_not_ready="behind")
            arguments = ("status", *LONG_TIMEOUT, "--endpoints", server.endpoint)
            code, out, _ = await finish(*arguments)
            assert (code, out.splitlines()[-1]) == (
                1,
                f"! n1 at http://{server.endpoint} is not ready: behind",
            )
            waiting = asyncio.create_task(finish(*arguments, "--wait", "1m", "-o", "name"))
            await server.until_seen("GET", "/v1/cluster", times=2)
            server.cluster = view()
            assert await waiting == (0, "n1\n", "")

    async def test_leadership_is_transferred(self) -> None:
        """Errors have their own exit codes."""
        async with ProxiedNode() as server:
            given = ("transfer", "--to", "n3", "--endpoints", server.endpoint)
            assert await finish(*given) == (0, "new leader: n3\n", "")

            async def gate(path: str) -> Any:
                return problem("node_not_found")

            server.gate = gate
            code, _, err = await finish(*given)
            assert (code, "node_not_found" in err) == (3, True)


@pytest.mark.parametrize("command", ["status", "doctor"])
@pytest.mark.parametrize(
    ("case", "code"),
    [
        ("one node", 0),
        ("member", 1),
        ("member with another address", 1),
        ("option", 1),
        ("variable", 1),
    ],
)
async def test_a_silent_default_endpoint_counts_only_if_it_is_a_member(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, command: str, case: str, code: int
) -> None:
    async with ProxiedNode() as server:
        silent = "127.0.0.1:1"
        # Tests cannot have the real default ports.
        defaults = f"{server.endpoint},{silent}"
        [option] = (each for each in status.command.params if each.name == "endpoints")
        monkeypatch.setattr(option, "default", defaults)
        monkeypatch.setattr(doctor, "DEFAULT_ENDPOINTS", defaults)
        nodes = [node("n1", state="leader", http=f"http://{server.endpoint}")]
        if case == "member":
            nodes.append(node("n2", http=f"http://{silent}"))
        elif case == "member with another address":
            nodes.append(node("n2", http="", state="unreachable", connected=False))
        server.cluster = view(
            nodes=nodes, voters=[each["id"] for each in nodes], failures_tolerated=0
        )
        shell = Shell(defaults if case == "variable" else "", tmp_path)
        options = ("--endpoints", defaults) if case == "option" else ()
        ran = await asyncio.to_thread(shell.run, command, *LONG_TIMEOUT, *options)
    assert ran.code == code, ran.out
    assert (silent in ran.out) == (case in {"member", "option", "variable"})


def test_warnings_come_from_the_leader_or_else_from_a_follower(tmp_path: Path) -> None:
    with serving() as follower:
        with serving() as leader:
            shell = Shell(leader, tmp_path)
            for line in "put mail x", "reserve mail", "fail 1 --force":
                assert shell.line(f"coterie jobs {line}").code == 0
            states = {
                f"http://{follower}": state(node="n2", leader="n1"),
                f"http://{leader}": state(node="n1", leader="n1"),
            }
            [group], unchecked = status.request_warnings(states, {}, 60_000)
            assert (group.reason, unchecked) == ("jobs_failed", [])
        assert status.request_warnings(states, {}, 60_000) == ([], [])


def test_a_missing_check_is_marked_like_a_warning() -> None:
    """The crontab of the manual mails only the lines that begin with `!`."""
    assert list(status._warning_lines([], ["tubes"])) == ["! not checked: tubes"]
