"""Steps of operators that once led to two clusters, to no leader, or to lost writes.

They run in the simulator without random faults, so each is exact, and all its invariants are checked.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any

import msgspec
import pytest

from coterie.api.jobs import PutJob
from coterie.cli.admin.status import best_of, judge
from coterie.client.rpc.responses import ClusterView
from coterie.errors import CoterieError
from coterie.node.node import Node
from coterie.node.pending import Reply, RequestAnswered, RequestFailed
from coterie.storage.copies import STARTS_KEPT
from coterie.wire.frames import MembersRequest
from jepsen.simulation.network import MS, SECOND
from jepsen.simulation.operators import post_init
from jepsen.simulation.plan import QUIET, Plan
from jepsen.simulation.run import build_node
from jepsen.simulation.trace import Trace
from jepsen.simulation.world import Host, World
from tests.node.backups import backup_of
from tests.replication.group import library_clock


class Site(World):
    """Running empty nodes n1, n2, … that name each other, and two spare machines that are off."""

    def __init__(self, nodes: int) -> None:
        plan = Plan(0, nodes, QUIET, 0.0, {}, spares=2, snapshot_entries=None, drift=0.0)
        super().__init__(plan, build_node, Trace())
        self.start(*self.names[:nodes])

    def __getitem__(self, name: str) -> Host:
        return self.hosts[name]

    def node(self, name: str) -> Node:
        node = self[name].subject
        assert isinstance(node, Node), f"{name} does not run"
        return node

    def start(self, *names: str) -> None:
        for name in names:
            self[name].start()

    def stop(self, *names: str) -> None:
        for name in names:
            self[name].stop()

    def empty(self, *names: str, peers: tuple[str, ...] | None = None) -> None:
        """Start nodes with empty disks, by default with their earlier settings."""
        for name in names:
            self.stop(name)
            self[name].wipe()
            if peers is not None:
                self[name].named_peers = {p: self[p].address for p in peers if p != name}
            self.start(name)

    def cut(self, some: tuple[str, ...], others: tuple[str, ...]) -> None:
        for one in some:
            for other in others:
                self.network.cut(one, other)
                self.network.cut(other, one)

    def run(self, seconds: float) -> None:
        self.run_until(self.now_us + int(seconds * SECOND))

    def until(self, is_so: Callable[[], object]) -> None:
        assert self.run_until(self.now_us + 15 * SECOND, lambda: bool(is_so()))

    def ask(
        self, name: str, call: Callable[[Node, Callable[[Reply], None]], object]
    ) -> CoterieError | None:
        """Call a node, and return the error in its reply."""
        replies: list[Reply] = []
        self[name].post("do", lambda node: call(node, replies.append))
        self.until(lambda: replies)
        return replies[0].error if isinstance(replies[0], RequestFailed) else None

    def init(self, name: str = "n1", backup: bytes = b"") -> str | None:
        """Run `init`, and return the code of its error."""
        replies: list[Reply] = []
        self[name].may_found = True
        post_init(self[name], replies, backup)
        self.until(lambda: replies)
        return replies[0].error.code if isinstance(replies[0], RequestFailed) else None

    def change(self, at: str, action: str, name: str, **more: Any) -> CoterieError | None:
        request = MembersRequest(0, action, name, **more)
        return self.ask(at, lambda node, on_reply: node.change_members(request, on_reply))

    def add(self, name: str, *, peer: str = "n1") -> None:
        """Start a new node that knows one member, and wait until it is a voter."""
        self.empty(name, peers=(peer,))
        assert self.change(peer, "add", name, address=self[name].address) is None
        self.until(lambda: name in self.committed[-1].voters)

    def lead(self, name: str) -> None:
        self.until(self.serving)
        self.run(0.3)
        assert self.ask(name, lambda node, on_reply: node.transfer(name, on_reply)) is None
        self.until(lambda: self.serving() is self[name])

    def put(self, name: str, count: int = 1) -> None:
        for _ in range(count):
            assert (
                self.ask(name, lambda node, on_reply: node.submit(PutJob("a", b""), on_reply))
                is None
            )

    def member(self, at: str, name: str) -> str | None:
        return next((n.member for n in self.node(at).status().nodes if n.id == name), None)

    def problems(self, *names: str) -> str:
        """Return the problems that `coterie status` reports with these endpoints."""
        views = [
            msgspec.convert(self.node(name).status(), ClusterView, from_attributes=True)
            for name in names
        ]
        return "\n".join(problem.reason for problem in judge(best_of(views), {})[1])

    def why_not_ready(self, name: str) -> str:
        return self.node(name).status().why_not_ready or ""


@pytest.fixture(autouse=True)
def _own_clock() -> Iterator[None]:
    with library_clock():
        yield


def founded(nodes: int = 3) -> Site:
    site = Site(nodes)
    assert site.init() is None
    site.until(lambda: site.committed)
    site.run(1.0)
    return site


# ---- founding


@pytest.mark.parametrize("nodes", [1, 3])
def test_empty_nodes_wait_and_name_the_command(nodes: int) -> None:
    site = Site(nodes)
    site.run(10.0)
    assert site.node("n1").cluster_id is None
    assert "run coterie init --endpoints n1:7101" in site.why_not_ready("n1")


def test_init_on_every_machine_at_once_founds_one_cluster() -> None:
    site = Site(3)
    replies: list[Reply] = []
    for name in ("n3", "n2", "n1"):
        site[name].may_found = True
        post_init(site[name], replies)
    site.until(lambda: len(replies) == 3 and site.serving())
    assert sum(isinstance(reply, RequestAnswered) for reply in replies) == 1
    assert [site.init(name) for name in ("n1", "n2", "n3")] == ["already_initialized"] * 3


def test_init_needs_all_peers_with_the_same_names() -> None:
    site = Site(3)
    site.stop("n3")
    assert site.init() == "peers_missing"
    site.empty("n3", peers=("n1",))
    assert site.init() == "peers_differ"
    site.empty("n3", peers=("n1", "n2"))
    assert site.init() is None


def test_init_stores_only_addresses_that_work() -> None:
    """The founder has swapped those of its peers, which both reach it."""
    site = Site(3)
    site.stop("n1")
    site["n1"].named_peers = {"n2": site["n3"].address, "n3": site["n2"].address}
    site.start("n1")
    assert site.init() == "peers_missing"
    assert site.init("n2") is None


def test_nodes_whose_founder_has_lost_the_log_are_no_cluster() -> None:
    """They have joined it, but can never elect a leader. `init --if-needed` must not succeed."""
    site = Site(3)
    assert site.init() is None
    site.until(lambda: any(site[name].admission.cluster_id for name in ("n2", "n3")))
    site.stop("n1")
    site.run(1.0)
    site.empty("n1")
    for name in ("n1", "n2", "n3"):
        site[name].replica = None
    site.run(2.0)
    assert [site.init(name) for name in ("n1", "n2", "n3")] == ["init_running"] * 3


def test_a_founder_that_missed_the_foundation_is_part_of_a_majority() -> None:
    site = Site(3)
    assert site.init() is None
    site.stop("n3")
    site.until(lambda: all(site.node(name).status().ready for name in ("n1", "n2")))
    site.put("n1")
    site.stop("n1")
    site.start("n3")
    site.until(site.serving)
    site.put("n2")


def test_the_first_node_of_a_grown_cluster_founds_no_second_one() -> None:
    site = founded(1)
    site.add("n2")
    site.add("n3")
    site.empty("n1")
    assert site.init() == "already_initialized"
    site.run(10.0)
    assert site.node("n1").cluster_id is None
    assert "not a member of the cluster of" in site.why_not_ready("n1")


def test_three_wiped_nodes_of_five_found_nothing_beside_the_others() -> None:
    """When those are stopped, a backup can be restored. They are refused if they return."""
    site = founded(3)
    site.add("n4")
    site.add("n5")
    site.put("n1", 3)
    backup = backup_of(site.timeline.machine)
    site.empty("n1", "n2", "n3")
    assert site.init() == site.init("n2", backup) == "already_initialized"
    site.stop("n4", "n5")
    for name in ("n1", "n2", "n3"):
        site[name].is_apart, site[name].replica = True, None
    site.run(6.0)
    assert site.init("n2", backup) is None
    site.start("n4", "n5")
    site.run(5.0)
    for name in ("n1", "n2", "n3"):
        assert site.node(name).status().ready
        assert site.node(name).machine.counts().jobs == 3
    assert "it belongs to another cluster" in site.why_not_ready("n4")


# ---- addresses


def test_a_node_that_missed_a_replacement_is_part_of_a_majority() -> None:
    site = founded(4)
    site.stop("n3")
    site.add("n5")
    for name in ("n1", "n4"):
        assert site.change("n2", "remove", name) is None
    site.stop("n1", "n2", "n4")
    site.start("n3")
    site.run(5.0)
    site.put("n3")


def test_a_new_node_joins_if_it_knows_only_a_follower() -> None:
    site = founded()
    site.lead("n1")
    site.add("n4", peer="n2")


def test_a_wiped_founder_is_replaced_by_a_leader_that_it_does_not_know() -> None:
    site = founded()
    site.add("n4")
    site.lead("n4")
    site.empty("n1")
    assert site.change("n2", "replace", "n1") is None
    site.until(lambda: site.node("n1").status().ready and site.member("n4", "n1") == "voter")


@pytest.mark.parametrize("keeps_disk", [True, False])
def test_the_others_dial_the_new_address_of_a_node(keeps_disk: bool) -> None:
    """Their settings still have the old one, and it dials none of them."""
    site = founded()
    site.stop("n3")
    site["n3"].address = "elsewhere:7201"
    if keeps_disk:
        assert site.change("n1", "update", "n3", address="elsewhere:7201") is None
        site.start("n3")
    else:
        assert site.change("n1", "remove", "n3") is None
        site.add("n3")
    site.run(1.0)
    site.stop("n1", "n2")
    site.start("n2")
    site.run(5.0)
    assert ("n2", "n3") in site.network.connections_of("n3")
    site.put("n3")


@pytest.mark.parametrize(("nodes", "tolerated"), [(3, 0), (5, 1)])
def test_two_nodes_that_moved_without_an_update_lower_the_tolerance(
    nodes: int, tolerated: int
) -> None:
    """Both dial the leader, but neither finds the other one."""
    site = founded(nodes)
    site.lead("n1")
    for name in ("n2", "n3"):
        site.stop(name)
        site[name].address = f"new-{name}:7201"
        site.start(name)
        site.run(2.0)
    status = site.node("n1").status()
    assert (status.missing_connections, status.failures_tolerated) == ([("n2", "n3")], tolerated)
    assert site.change("n1", "update", "n3", address=site["n3"].address) is None
    site.run(2.0)
    status = site.node("n1").status()
    assert (status.missing_connections, status.failures_tolerated) == ([], tolerated + 1)


def test_peers_helps_if_all_nodes_have_moved() -> None:
    site = founded()
    site.stop("n1", "n2", "n3")
    for name in ("n1", "n2", "n3"):
        site[name].address = f"new-{name}:7201"
    for name in ("n1", "n2", "n3"):
        site[name].named_peers = {p: site[p].address for p in site[name].named_peers}
        site.start(name)
    site.until(site.serving)


# ---- members


@pytest.mark.parametrize("action", ["remove", "demote", "update"])
def test_a_change_that_is_not_committed_is_not_confirmed(action: str) -> None:
    site = founded()
    site.lead("n1")
    site.stop("n2", "n3")
    error = site.change("n1", action, "n3", address="elsewhere:7201")
    assert error is not None
    assert not error.definite
    assert site.member("n1", "n3") == "voter"
    assert site.node("n1").status().voters == ("n1", "n2", "n3")


def test_a_deposed_leader_confirms_nothing() -> None:
    """It would report that there is nothing to do."""
    site = founded()
    site.lead("n1")
    site.cut(("n1",), ("n2", "n3"))
    assert site.change("n1", "promote", "n3") is not None


def test_the_leader_of_two_nodes_removes_itself() -> None:
    site = founded(2)
    site.lead("n1")
    assert site.change("n1", "remove", "n1") is None
    assert site.committed[-1].voters == ("n2",)


def test_a_replacement_that_only_the_new_disk_has_is_shown_as_lost() -> None:
    site = founded(5)
    site.lead("n1")
    site.empty("n2")
    site.run(1.0)
    site.cut(("n1",), ("n3", "n4", "n5"))
    request = MembersRequest(0, "replace", "n2")
    site["n1"].post("do", lambda node: node.change_members(request, lambda _: None))
    site.until(lambda: site.node("n2").engine.members_index > site.raft.top)
    site.stop("n1")
    site.run(5.0)
    leader = site.serving()
    assert leader is not None
    assert site.member(leader.name, "n2") == "lost"
    assert site.node(leader.name).status().failures_tolerated == 0
    assert "run coterie members replace" in site.why_not_ready("n2")
    assert site.change("n3", "replace", "n2") is None
    site.until(lambda: site.member(leader.name, "n2") == "voter")
    site.run(1.0)
    site.put("n2")


@pytest.mark.parametrize("fault", ["stopped", "silent", "wiped"])
def test_the_cluster_survives_the_successor_of_a_failed_voter(fault: str) -> None:
    """The successor is promoted only after the removal, and fails at that moment."""
    site = founded()
    site.lead("n1")
    if fault == "silent":
        site.cut(("n3",), ("n1", "n2", "n4"))
    else:
        (site.stop if fault == "stopped" else site.empty)("n3")
    site.run(3.0)
    assert site.change("n1", "add", "n4", address=site["n4"].address) is None
    site.empty("n4", peers=("n1",))
    site.run(5.0)
    assert site.member("n1", "n4") == "joining"
    for name in ("n1", "n2"):
        assert re.search("n4 cannot become a voter: .* remove n3 first", site.problems(name))
    assert site.change("n1", "remove", "n3") is None
    engine = site.node("n1").engine
    site.until(lambda: engine.members and "n4" in engine.members.voters)
    site.stop("n4")
    site.run(3.0)
    site.put("n2")


def test_the_removal_of_the_wrong_voter_is_refused_before_its_client_gives_up() -> None:
    """Otherwise it would take effect when the operator removes the right one."""
    site = founded()
    site.lead("n1")
    site.stop("n3")
    site.run(3.0)
    replies: list[Any] = []
    site.node("n1").change_members(MembersRequest(0, "remove", "n2"), replies.append)
    site.run(4.0)
    assert [reply.error.code for reply in replies] == ["no_majority"]


def test_a_refused_promotion_proceeds_when_the_voter_returns() -> None:
    site = founded(4)
    site.lead("n1")
    assert site.change("n1", "demote", "n4") is None
    site.stop("n3")
    site.run(3.0)
    assert site.change("n1", "promote", "n4") is None
    site.run(3.0)
    assert site.member("n1", "n4") == "joining"
    site.start("n3")
    site.until(lambda: site.member("n1", "n4") == "voter")


def test_the_status_shows_a_change_that_is_not_committed() -> None:
    """Two of the three committed voters run, but cannot elect a leader."""
    site = founded()
    site.lead("n1")
    assert site.change("n1", "add", "n4", address=site["n4"].address) is None
    site.empty("n4", peers=("n1",))
    engine = site.node("n1").engine
    site.until(lambda: engine.members and "n4" in engine.members.voters)
    site.stop("n3", "n4")
    site.run(5.0)
    problems = site.problems("n1", "n2")
    assert "no leader" in problems
    assert "not committed: with it, the voters are n1, n2, n3, n4, and 3 of them" in problems
    site.start("n3", "n4")
    site.until(lambda: not site.problems("n1", "n2"))


def test_the_status_says_why_a_member_is_refused() -> None:
    """First it has its folder from before a replacement, then it belongs to another cluster."""
    site = founded()
    site.lead("n1")
    site.stop("n2")
    assert site.change("n1", "replace", "n2") is None
    site.start("n2")
    site.run(2.0)
    assert site.node("n1").status().refusals == {
        "n2": "n1 refused it: n2 was removed from this cluster"
    }
    site.cut(("n2",), ("n1", "n3"))
    site.empty("n2", peers=())
    site["n2"].is_apart, site["n2"].replica = True, None
    assert site.init("n2") is None
    site.network.repair_all()
    site.run(2.0)
    assert site.node("n1").status().refusals == {
        "n2": "it refused n1: it belongs to another cluster"
    }
    site.empty("n2")
    site.run(2.0)
    assert site.node("n1").status().refusals == {}


# ---- old copies


def set_back(site: Site, name: str, *, writes: int = 5) -> None:
    """Copy the disk of a running node, write without n3, and give the stopped node the copy."""
    site.stop("n3")
    site[name].take_copy()
    site.put("n1", writes)
    site.stop(name)
    site.run_until(site.now_us + 50 * MS)
    site[name].set_back()


@pytest.mark.parametrize(("copied", "witness"), [("n2", "n1"), ("n1", "n2")])
@pytest.mark.parametrize("is_restarted", [False, True])
def test_a_copy_of_a_running_node_stops(copied: str, witness: str, is_restarted: bool) -> None:
    """Also that of the leader; it must not form a majority with n3, which cannot reach the witness."""
    site = founded()
    site.lead("n1")
    set_back(site, copied)
    if is_restarted:
        site.stop(witness)
    site.cut((witness,), ("n3",))
    site.start(witness, "n3", copied)
    site.run(3.0)
    site.stop(witness)
    site.start(copied)
    assert not site[copied].is_up
    site.network.repair_all()
    site.start(witness)
    site.until(site.serving)
    assert site.node(witness).machine.counts().jobs == 5


def test_a_node_that_was_down_learns_what_the_others_have_acknowledged() -> None:
    site = founded()
    site.lead("n1")
    set_back(site, "n2")
    site.start("n3")
    site.run(2.0)
    site.stop("n1")
    site.start("n2")
    site.until(lambda: not site["n2"].is_up)


@pytest.mark.parametrize("reachable", ["n2", "n3"])
def test_a_majority_with_a_copy_does_not_overrule_a_longer_log(reachable: str) -> None:
    """n1 was killed before it stored what n2 had acknowledged, but its log proves what is committed."""
    site = founded()
    site.lead("n1")
    site.stop("n3")
    site["n2"].take_copy()
    site.put("n1", 6)
    site.stop("n1", "n2")
    site["n2"].set_back()
    site.cut(("n1",), tuple({"n2", "n3"} - {reachable}))
    site.start("n1", "n2", "n3")
    site.run(0.1)
    site["n1"].pause(3 * SECOND)
    site.run(2.5)
    assert not any(site.node(name).engine.is_leader for name in ("n2", "n3"))


def test_a_copy_is_not_detected_if_no_witness_is_reachable() -> None:
    """This case cannot be survived, and the manual names it: acknowledged writes are lost."""
    site = founded()
    site.lead("n1")
    set_back(site, "n2")
    site.stop("n1")
    site["n3"].is_apart = True  # Without the checks, which would fail.
    site.start("n2", "n3")
    site.until(lambda: site.node("n3").status().ready)
    assert site.node("n3").machine.counts().jobs == 0
    # The witness stops the copy as soon as it returns, and the operator learns of it.
    site["n1"].is_apart = True
    site.start("n1")
    site.until(lambda: not site["n2"].is_up)


def grown_from_one() -> Site:
    """Return three voters. n1 has no `peers`, and a copy from the time when it was the only one."""
    site = founded(1)
    site["n1"].take_copy()
    site.add("n2")
    site.add("n3")
    site.put("n1")
    site.lead("n2")
    return site


def stops_without_leading(site: Site, name: str) -> bool:
    """Start the copy of a node, and return whether it stops before it is elected."""
    site.stop(name)
    site[name].set_back()
    site.start(name)
    engine = site.node(name).engine
    site.until(lambda: engine.is_leader or not site[name].is_up)
    return not engine.is_leader


@pytest.mark.parametrize("delay_s", [0.0, 0.5, 0.7])
def test_a_copy_of_the_only_voter_waits_for_the_members(delay_s: float) -> None:
    """They find it at their next attempt to connect, which may be after an election timeout."""
    site = grown_from_one()
    site.cut(("n1",), ("n2", "n3"))
    site.after(int(delay_s * SECOND), site.network.repair_all)
    assert stops_without_leading(site, "n1")


def test_the_only_voter_does_not_wait_after_init() -> None:
    site = Site(1)
    site.node("n1").engine.settings = replace(site.node("n1").engine.settings, listen_first=60.0)
    assert site.init() is None
    site.until(site.serving)


@pytest.mark.parametrize("action", ["remove", "replace", "update"])
def test_a_copy_of_the_only_voter_is_found_at_its_former_address(action: str) -> None:
    """No member dials this folder there any more, and all of them were restarted since."""
    site = grown_from_one()
    site.stop("n1")
    address = "elsewhere:7201" if action == "update" else ""
    assert site.change("n2", action, "n1", address=address) is None
    site.run(1.0)
    site.stop("n2", "n3")
    site["n2"].named_peers = site["n3"].named_peers = {}
    site.start("n2", "n3")
    site.until(site.serving)
    assert stops_without_leading(site, "n1")


def test_a_copy_of_a_removed_node_stops_when_it_reaches_a_member() -> None:
    site = grown_from_one()
    assert site.change("n2", "remove", "n1") is None
    site["n1"].address, site["n1"].named_peers = "elsewhere:7201", {"n3": site["n3"].address}
    assert stops_without_leading(site, "n1")


def test_a_copy_of_the_only_voter_leads_at_an_unknown_address() -> None:
    """This case cannot be survived, and the manual names it: no member and no peer connects them."""
    site = grown_from_one()
    site["n1"].address = "elsewhere:7201"
    assert not stops_without_leading(site, "n1")


@pytest.mark.parametrize("starts", [1, STARTS_KEPT + 1])
def test_a_copy_that_has_led_alone_does_not_harm_its_cluster(starts: int) -> None:
    """Its term is higher by then, and its hello has only the positions of its latest starts."""
    site = grown_from_one()
    site.stop("n1")
    site["n1"].address = "elsewhere:7201"
    site["n1"].set_back()
    site["n1"].is_apart, site["n1"].replica = True, None
    for _ in range(starts):
        site.start("n1")
        site.until(lambda: site.node("n1").engine.is_leader)
        site.put("n1")
        site.stop("n1")
    members = [site[name].admission for name in ("n2", "n3")]
    known = [(one.identity.latest_start(site["n1"].identity), one.committed) for one in members]
    site["n1"].named_peers = {name: site[name].address for name in ("n2", "n3")}
    site.start("n1")
    site.until(lambda: not site["n1"].is_up)
    assert known == [
        (one.identity.latest_start(site["n1"].identity), one.committed) for one in members
    ]
    site.lead("n3")
    site.put("n3")


def test_the_address_of_a_removed_node_is_free() -> None:
    """Neither its own folder nor a new cluster there is disturbed."""
    site = grown_from_one()
    assert site.change("n2", "remove", "n1") is None
    site.stop("n1")
    site.start("n1")
    site.run(3.0)
    assert "removed" in site.why_not_ready("n1")
    site.empty("n1")
    site["n1"].is_apart, site["n1"].replica = True, None
    site.run(3.0)
    assert site.init() is None
    site.run(3.0)
    assert site.node("n1").status().ready
    assert [node.id for node in site.node("n2").status().nodes] == ["n2", "n3"]
