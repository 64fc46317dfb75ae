"""The plan of a seed: network, number of nodes, faults and their intensity.

It depends only on the seed and the fixed settings. Most seeds have only a few kinds of faults, because
one fault often prevents the situation that another one needs (Groce et al., "Swarm Testing", 2012).
"""

from __future__ import annotations

import random
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from coterie.replication.engine import EngineSettings
from jepsen.simulation.network import HARSH, MS, SECOND, TCP, LinkQuality, MessageRule

HANDLES = "handles"
"""The programs of `jepsen.simulation.handles`, which run instead of the clients of the workloads."""

APPEND_ANSWER_TAG, VOTE_REQUEST_TAG, VOTE_ANSWER_TAG = 3, 5, 6

SLOW_ANSWERS = replace(
    HARSH,
    name="slow-answers",
    special={APPEND_ANSWER_TAG: MessageRule(late=0.4, late_us=6 * SECOND)},
)
REPEATED_VOTES = replace(
    HARSH,
    name="repeated-votes",
    special={VOTE_ANSWER_TAG: MessageRule(repeated=0.9)},
)

LOSSY = replace(HARSH, name="lossy", lost=0.25, slow=0.3)
QUIET = replace(TCP, name="quiet", slow=0.0)

# Weights of the faults in faults.py, by name.
ALL_FAULTS: Mapping[str, int] = {
    "crash": 10,
    "crash_most": 2,
    "crash_in_election": 2,
    "partition": 5,
    "one_way": 4,
    "see_saw": 1,
    "overtake": 1,
    "pause": 4,
    "reset": 4,
    "clog": 2,
    "slow_disk": 2,
    "wrong_clock": 2,
    "transfer": 4,
    "sick_disk": 1,
    "flip": 1,
    "idle_restart": 2,
    "stall": 3,
    "pause_all": 1,
    "cut_install": 6,
    "pause_in_round": 4,
    "two_tails": 2,
    "flip_journal": 1,
    "back_up": 1,
    "recover": 1,
}

# Those that need no second node.
LOCAL_FAULTS = frozenset(
    {
        *("crash", "pause", "pause_in_round", "slow_disk", "sick_disk", "stall", "wrong_clock"),
        *("idle_restart", "back_up", "recover", "swap_version", "finish_upgrade"),
    }
)

# Faults of clusters that have spare nodes; see operators.py.
MEMBER_FAULTS: Mapping[str, int] = {
    "reshape": 12,
    "wipe": 4,
    "set_back": 4,
    "move": 4,
    "edit_peers": 3,
    "init_again": 2,
    "restore_twice": 3,
    "cut_with_learners": 3,
}


class Injection(NamedTuple):
    """A fault in a run. Its random numbers depend only on the seed and its number."""

    number: int
    name: str
    at_us: int

    def __str__(self) -> str:
        return f"{self.number}:{self.name}@{self.at_us / SECOND:.6f}"

    @classmethod
    def parse(cls, text: str) -> Injection:
        """Return the fault that `str` has written, such as `3:crash@1.250000`."""
        number, _, rest = text.partition(":")
        name, _, seconds = rest.partition("@")
        return cls(int(number), name, round(float(seconds) * SECOND))


@dataclass(frozen=True, slots=True)
class Plan:
    """All settings of a run.

    Attributes:
        seconds: virtual duration of the phase with faults.
        spares: number of further nodes, which can be added.
        faults: weights by name; others do not happen.
        gap_us: minimum and maximum time between two faults.
        kill_only: no power losses.
        stop_share: probability that the process dies at a disk operation.
        snapshot_entries: number of entries between snapshots; None: almost never.
        clients: number of clients.
        think_us: mean pause of a client between two commands.
        read_share: fraction of reads.
        key_share: fraction of commands with an Idempotency-Key.
        window: maximum number of uncommitted entries of a leader.
        threaded: disk syncs run in a thread, and requests are accepted meanwhile. Preparing a
            restore takes time.
        swap_bytes_max: with a larger state, a follower restarts to load a snapshot.
        lull_us: clients repeatedly pause for this time, and renew no sessions.
        queue: capacity of a leader for requests; small queues are often full.
        append_bytes_max: with small values, followers catch up in many steps. An entry must fit into an append
            and takes commands from three queues, so keep each command of a workload below a third of this.
        election_max: maximum election timeout in seconds; small values cause concurrent elections.
        laws: names of the checks in laws.py that apply.
        drift: clocks run at 1 ± this.
        workload: name of the module in workloads/.
        versions: nodes start with an earlier version, and are upgraded to `jepsen.simulation.next_version` and back.
        tiny_budget: an entry has steps for only a few actions, so timers and hand-overs are often late.
        write_gap_us: mean time between the writes of a client that never waits; 0 without it.
        has_learner: the first spare node is added as a learner, before the faults.
        founding_stop: a founder dies at this disk operation, counted from its first start.
        injections: exactly these faults, instead of random ones.
        principals: requests have a principal, which depends on their node.
        priorities: each start of a node has a random `leader_priority`.
        has_small_node: the last founder has much less memory than the others.
    """

    seed: int
    nodes: int
    link_quality: LinkQuality
    seconds: float
    faults: Mapping[str, int] = field(default_factory=lambda: dict(ALL_FAULTS))
    gap_us: tuple[int, int] = (300 * MS, 2 * SECOND)
    kill_only: bool = False
    stop_share: float = 0.0
    snapshot_entries: int | None = 40
    clients: int = 4
    think_us: int = 120 * MS
    read_share: float = 0.25
    key_share: float = 0.85
    window: int = EngineSettings().window
    threaded: bool = False
    swap_bytes_max: int = 1 << 30
    lull_us: int = 0
    queue: int = 50_000
    append_bytes_max: int = 4 << 20
    election_max: float = 0.9
    laws: tuple[str, ...] = ()
    drift: float = 0.1
    workload: str = "locks"
    versions: bool = False
    spares: int = 0
    tiny_budget: bool = False
    faults_while_founding: bool = False
    principals: bool = False
    priorities: bool = False
    has_small_node: bool = False
    write_gap_us: int = 0
    has_learner: bool = False
    founding_stop: int | None = None
    injections: tuple[Injection, ...] | None = None

    def describe(self) -> str:
        """Return a summary for the head of the trace."""
        faults = ",".join(sorted(self.faults)) or "none"
        return (
            f"{self.nodes} nodes, {self.spares} spare, {self.link_quality.name}, {self.seconds:g} s, faults {faults}, "
            f"{'kill only' if self.kill_only else 'power loss'}, stops {self.stop_share:g}, "
            f"compaction every {self.snapshot_entries}, queue of {self.queue}, "
            f"lulls of {self.lull_us // SECOND} s, {self.clients} clients, {self.workload}"
            f"{', two versions' if self.versions else ''}"
            f"{', leader priorities' if self.priorities else ''}"
            f"{', a small node' if self.has_small_node else ''}"
            f"{', tiny budget' if self.tiny_budget else ''}"
        )


@dataclass(frozen=True, slots=True)
class Profile:
    """Settings from the command line; None: random.

    `versions` is the share of seeds with two versions, `spares` of those with an operator, and
    `tiny_budget` of those with a tiny budget.
    """

    link_quality: LinkQuality | None = None
    nodes: int | None = None
    faults: Mapping[str, int] | None = None
    kill_only: bool | None = None
    stop_share: float | None = None
    snapshot_entries: int | None = None
    read_share: float = 0.25
    window: int | None = None
    lull_us: int = 0
    append_bytes_max: int | None = None
    election_max: float | None = None
    clients: int | None = None
    think_us: int | None = None
    gap_us: tuple[int, int] | None = None
    laws: tuple[str, ...] = ()
    is_swarm: bool = True
    versions: float = 0.0
    spares: float = 0.25
    tiny_budget: float = 0.1


_RARE = ("flip", "flip_journal", "sick_disk", "pause_all")

_WITHOUT_RARE = {name: weight for name, weight in ALL_FAULTS.items() if name not in _RARE}

_STORM = {**_WITHOUT_RARE, "crash": 40, "crash_most": 12}

UPGRADES: Mapping[str, int] = {"swap_version": 10, "finish_upgrade": 4}

PROFILES: Mapping[str, Profile] = {
    "mixed": Profile(versions=0.4),
    # The rules of a primitive need no replication, and one node runs several times as fast.
    "one-node": Profile(
        link_quality=TCP,
        nodes=1,
        faults={"crash": 2, "slow_disk": 1, "wrong_clock": 2, "pause_in_round": 1},
        stop_share=0.0,
        snapshot_entries=100,
        read_share=0.02,
        clients=5,
        think_us=30 * MS,
        gap_us=(SECOND, 4 * SECOND),
        tiny_budget=0.2,
    ),
    "operators": Profile(spares=1.0, versions=0.1, gap_us=(100 * MS, 1_500 * MS)),
    "upgrades": Profile(
        link_quality=TCP,
        nodes=3,
        faults={"crash": 4, "partition": 2, "transfer": 2, "cut_install": 2},
        is_swarm=False,
        stop_share=0.0,
        versions=1.0,
    ),
    "tcp": Profile(link_quality=TCP),
    "harsh": Profile(link_quality=HARSH),
    "kill": Profile(link_quality=TCP, kill_only=True, stop_share=0.0),
    "stops": Profile(
        link_quality=HARSH, stop_share=0.003, is_swarm=False, kill_only=False, faults=_WITHOUT_RARE
    ),
    "compacting": Profile(link_quality=HARSH, snapshot_entries=10),
    "tiny-budget": Profile(snapshot_entries=10, read_share=0.05, tiny_budget=1.0),
    "handover": Profile(faults={"transfer": 10, "crash": 3, "partition": 2, "pause": 2}),
    "slow-answers": Profile(
        link_quality=SLOW_ANSWERS,
        nodes=5,
        faults={"see_saw": 10, "crash": 1},
        is_swarm=False,
        kill_only=False,
        stop_share=0.0,
        snapshot_entries=1_000,
        window=12,
        clients=12,
        think_us=20 * MS,
        append_bytes_max=16 << 10,
        gap_us=(1_500 * MS, 3 * SECOND),
    ),
    "tails": Profile(
        link_quality=LOSSY,
        faults={"see_saw": 10, "crash": 10, "crash_most": 2},
        is_swarm=False,
        kill_only=False,
        stop_share=0.0,
        snapshot_entries=1_000,
        window=12,
        clients=12,
        think_us=20 * MS,
        append_bytes_max=8 << 10,
        gap_us=(300 * MS, 1_500 * MS),
    ),
    "elections": Profile(
        link_quality=TCP,
        faults={"crash_in_election": 10, "crash": 5},
        is_swarm=False,
        kill_only=False,
        stop_share=0.0,
        election_max=0.42,
        gap_us=(500 * MS, 1_500 * MS),
    ),
    "two-tails": Profile(
        nodes=3,
        faults={"two_tails": 10, "see_saw": 4, "crash": 2},
        snapshot_entries=1_000,
        window=12,
        clients=10,
        think_us=20 * MS,
        append_bytes_max=2_000,
        gap_us=(300 * MS, 1_500 * MS),
    ),
    # Also in the current segment, where only incomplete writes may be removed.
    "rot": Profile(
        nodes=5, faults={"flip_journal": 4, "flip": 4, "crash": 3}, gap_us=(SECOND, 3 * SECOND)
    ),
    "overtaken": Profile(
        link_quality=TCP,
        faults={"overtake": 1},
        kill_only=True,
        stop_share=0.0,
        gap_us=(2 * SECOND, 4 * SECOND),
    ),
    "idle": Profile(
        link_quality=QUIET,
        nodes=3,
        faults={"idle_restart": 1},
        is_swarm=False,
        stop_share=0.0,
        clients=2,
        lull_us=20 * SECOND,
        gap_us=(2 * SECOND, 4 * SECOND),
    ),
    "repeated-votes": Profile(
        link_quality=REPEATED_VOTES,
        nodes=5,
        faults={"crash": 10, "crash_most": 3, "pause": 6},
        is_swarm=False,
        kill_only=False,
        stop_share=0.0,
    ),
    "partitions": Profile(
        link_quality=TCP,
        faults={"partition": 10, "pause": 3, "one_way": 3},
        is_swarm=False,
        kill_only=True,
        stop_share=0.0,
        read_share=0.7,
        clients=8,
        think_us=20 * MS,
        gap_us=(500 * MS, 1_500 * MS),
    ),
    # All faults all the time, and each crash is a power loss.
    "storm-tcp": Profile(
        link_quality=TCP, nodes=3, faults=_STORM, is_swarm=False, kill_only=False, stop_share=0.0
    ),
    "storm-harsh": Profile(
        link_quality=HARSH, nodes=3, faults=_STORM, is_swarm=False, kill_only=False, stop_share=0.0
    ),
    "calm-compacting": Profile(
        link_quality=TCP,
        nodes=3,
        faults={"partition": 5, "pause": 4, "reset": 4},
        is_swarm=False,
        kill_only=True,
        stop_share=0.0,
    ),
    "calm": Profile(link_quality=TCP, faults={}, stop_share=0.0, kill_only=True),
    # Clusters with few faults, which also allow liveness checks.
    "quiet": Profile(
        link_quality=QUIET,
        faults={},
        stop_share=0.0,
        kill_only=True,
        laws=("followers apply at once", "a leader is there"),
    ),
    "returning": Profile(
        link_quality=QUIET,
        faults={"away": 1},
        stop_share=0.0,
        kill_only=True,
        gap_us=(3 * SECOND, 4 * SECOND),
        laws=("a healthy leader stays", "a leader is there"),
    ),
    "absences": Profile(
        link_quality=TCP,
        faults={"absence": 1},
        stop_share=0.0,
        gap_us=(SECOND, 2 * SECOND),
        laws=("wall time is not ahead",),
    ),
    "planned": Profile(
        link_quality=QUIET,
        faults={"hand_over": 1},
        stop_share=0.0,
        kill_only=True,
        is_swarm=False,
        snapshot_entries=1_000,
        clients=8,
        think_us=15 * MS,
        gap_us=(SECOND, 2 * SECOND),
        laws=("a leader is there", "a hand-over works"),
    ),
}


def make_plan(
    seed: int,
    *,
    profile: str = "mixed",
    nodes: int | None = None,
    seconds: float = 25.0,
    workload: str = "locks",
) -> Plan:
    """Return a random plan.

    Raises:
        KeyError: unknown profile.
    """
    fixed = PROFILES[profile]
    rng = random.Random(f"{seed}/plan")
    link_quality = rng.choice((TCP, HARSH))
    drawn_nodes = rng.choice((3, 3, 5))
    kill_only = rng.random() < 0.25
    stop_share = rng.choice((0.0, 0.0, 0.001, 0.003))
    snapshot_entries = rng.choice((5, 10, 40, 40, None))
    faults = _some(rng, ALL_FAULTS)
    gap_us = rng.choice(((50 * MS, 600 * MS), (50 * MS, 600 * MS), (300 * MS, 2 * SECOND)))
    clients = rng.choice((2, 3, 4, 6))
    think_us = rng.choice((40 * MS, 100 * MS, 250 * MS))
    drift = rng.choice((0.0, 0.02, 0.1))
    window = rng.choice((1, 8, EngineSettings().window, EngineSettings().window))
    threaded = rng.random() < 0.4
    key_share = rng.choice((0.9, 0.9, 0.3))
    append_bytes_max = rng.choice((4 << 20, 4 << 20, 16 << 10))
    election_max = rng.choice((0.9, 0.9, 0.9, 0.43))
    queue = rng.choice((50_000, 3, 1))
    if not (fixed.link_quality or link_quality).stream:
        # If the network repeats a request, one copy can be accepted and the other one refused.
        queue = 50_000
    if fixed.clients is not None:
        queue = 50_000
    elif queue < 50_000:
        clients, think_us = 3 * clients, think_us // 3
    lull_us = rng.choice((0, 0, 8 * SECOND)) if seconds > 10 else 0
    spares = 2 if rng.random() < fixed.spares and fixed.faults is None else 0
    if spares:
        faults |= _some(rng, MEMBER_FAULTS) | {"reshape": MEMBER_FAULTS["reshape"]}
    if fixed.faults is not None:
        faults, lull_us = dict(fixed.faults), fixed.lull_us
    if fixed.snapshot_entries is not None:
        snapshot_entries = fixed.snapshot_entries
    if not fixed.is_swarm:
        gap_us, clients, think_us, drift = (100 * MS, 1_200 * MS), 4, 100 * MS, 0.1
        snapshot_entries = fixed.snapshot_entries or 40
    gap_us = fixed.gap_us or gap_us
    clients = clients if fixed.clients is None else fixed.clients
    think_us = fixed.think_us or think_us
    # The law of the handles needs revocations, which the earlier version does not have.
    versions = rng.random() < fixed.versions and workload != HANDLES
    if versions:
        faults = {**faults, **UPGRADES}
    nodes = nodes or fixed.nodes or drawn_nodes
    if nodes + spares == 1:
        faults = {name: weight for name, weight in faults.items() if name in LOCAL_FAULTS}
    return Plan(
        seed=seed,
        nodes=nodes,
        link_quality=fixed.link_quality or link_quality,
        seconds=seconds,
        faults=faults,
        gap_us=gap_us,
        kill_only=kill_only if fixed.kill_only is None else fixed.kill_only,
        stop_share=stop_share if fixed.stop_share is None else fixed.stop_share,
        snapshot_entries=snapshot_entries,
        clients=clients,
        think_us=think_us,
        read_share=fixed.read_share,
        key_share=key_share,
        window=fixed.window or window,
        threaded=threaded,
        swap_bytes_max=random.Random(f"{seed}/swap").choice((0, 32 << 10, 1 << 30, 1 << 30)),
        lull_us=lull_us,
        queue=queue,
        append_bytes_max=fixed.append_bytes_max or append_bytes_max,
        election_max=fixed.election_max or (0.9 if fixed.laws else election_max),
        laws=fixed.laws,
        drift=drift,
        workload=workload,
        versions=versions,
        spares=spares,
        tiny_budget=rng.random() < fixed.tiny_budget and not fixed.laws,
        faults_while_founding=spares > 0 and rng.random() < 0.2,
        write_gap_us=0 if nodes + spares == 1 else rng.choice((0, 15 * MS, 50 * MS)),
        has_learner=spares > 0 and rng.random() < 0.5,
        founding_stop=rng.randrange(40) if rng.random() < 0.2 and not fixed.laws else None,
        principals=rng.random() < 0.3,
        # The laws expect that only faults change the leader.
        priorities=rng.random() < 0.25 and not fixed.laws,
        has_small_node=rng.random() < 0.5,
    )


def _some(rng: random.Random, weights: Mapping[str, int]) -> dict[str, int]:
    """Return most of the faults, or only a few of them with random weights."""
    if rng.random() < 0.3:
        return {name: weight for name, weight in weights.items() if rng.random() < 0.7}
    chosen = rng.choices([*weights], [*weights.values()], k=rng.randint(1, 5))
    return {name: rng.randint(1, 12) for name in chosen}
