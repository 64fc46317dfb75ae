"""A grant whose client has disconnected is undone, unless another client has received it too."""

from __future__ import annotations

from coterie.api.batch import Batched
from coterie.api.fifos import AwaitTurn, CreateFifo, FinishTurn, JoinFifo, ReturnTurn, TurnAccepted
from coterie.api.schema.base import Queued, Withdrawn
from coterie.machine.undo import undo
from coterie.replication.engine import EngineSettings
from tests.node.nodes import Ask, Make, Nodes

SMALL = EngineSettings(
    snapshot_entries=20, snapshot_bytes=4_000, snapshot_chunk_bytes=300, snapshot_window_bytes=900
)
HOUR_MS = 3_600_000


def with_fifo(make: Make, **how: object) -> Nodes:
    """Create nodes with leader a, and two tickets in a fifo with long timeouts."""
    nodes = make(**how)
    nodes.elect("a")
    nodes.submit("a", CreateFifo("q", HOUR_MS, HOUR_MS, HOUR_MS, 0))
    for ticket in ("one", "two"):
        nodes.submit("a", JoinFifo("q", ticket))
    nodes.until(lambda: states(nodes) == ["notified", "waiting"])
    return nodes


def states(nodes: Nodes, name: str = "a") -> list[str]:
    """Return the states of the tickets in the local state of a node, in order."""
    machine = nodes[name].machine
    return [turn.state for turn in machine.fifos.turns("q", machine.now_ms).values()]


def wait(nodes: Nodes, name: str, ticket: str, key: str | None = None) -> Ask:
    """Wait for a turn at a node."""
    command = AwaitTurn("q", ticket, wait_ms=HOUR_MS)
    return nodes.submit(name, command, key=key, fingerprint=b"f" if key else None)


def waiting_on_the_second(
    make: Make, *names: str, key: str | None = None
) -> tuple[Nodes, list[Ask]]:
    """The first ticket has its turn, and requests wait for the second."""
    nodes = with_fifo(make, engine=SMALL)
    nodes.answer(wait(nodes, "a", "one"))
    asks = [wait(nodes, name, "two", key) for name in names]
    nodes.until(lambda: sum(nodes[name].parked for name in set(names)) == len(names))
    return nodes, asks


def finish_first(nodes: Nodes) -> None:
    """End the turn of the first ticket; the second gets its turn."""
    nodes.answer(nodes.submit("a", FinishTurn("q", "one")))
    assert states(nodes) == ["accepted"]


def test_a_turn_accepted_for_a_disconnected_client_is_returned(make: Make) -> None:
    """The request had been sent, but its client did not receive the response."""
    nodes = with_fifo(make)
    ask = wait(nodes, "b", "one")
    nodes.step()
    nodes["b"].abandon(ask.handle)
    nodes.until(lambda: states(nodes)[0] == "accepted")
    nodes.until(lambda: all(states(nodes, name)[0] == "notified" for name in "abc"))
    assert isinstance(nodes.answer(wait(nodes, "c", "one")), TurnAccepted)
    nodes.run(0.5)
    assert (ask.replies, nodes["b"].in_progress, nodes["b"].parked) == ([], 0, 0)
    assert states(nodes)[0] == "accepted"


def test_a_turn_that_arrives_after_the_disconnect_is_returned(make: Make) -> None:
    """The node received the turn after it had abandoned the request."""
    nodes, (ask,) = waiting_on_the_second(make, "b")
    nodes.isolate("b")
    finish_first(nodes)
    nodes["b"].abandon(ask.handle)
    nodes.heal()
    nodes.until(lambda: all(states(nodes, name) == ["notified"] for name in "abc"))
    assert ask.replies == []
    assert nodes["b"].in_progress == 0


def test_a_turn_that_arrives_in_a_snapshot_after_the_disconnect_is_returned(make: Make) -> None:
    """The node never receives the entry, but finds the outcome in the state."""
    nodes, (ask,) = waiting_on_the_second(make, "b")
    nodes.isolate("b")
    finish_first(nodes)
    nodes["b"].abandon(ask.handle)
    for number in range(40):
        nodes.answer(nodes.submit("a", JoinFifo("q", f"more {number}")))
    nodes.heal()
    nodes.until(lambda: nodes["b"].engine.snapshots_installed == 1)
    nodes.until(lambda: states(nodes)[0] == "notified")
    nodes.until(lambda: nodes["b"].in_progress == 0)


def test_a_turn_that_another_client_received_is_kept(make: Make) -> None:
    """Two clients wait for one ticket and one disconnects: the other keeps the turn."""
    nodes, (gone, there) = waiting_on_the_second(make, "b", "c")
    nodes.isolate("b")
    finish_first(nodes)
    nodes["b"].abandon(gone.handle)
    nodes.heal()
    accepted = nodes.answer(there)
    nodes.until(nodes.is_level)
    nodes.run(1.0)
    assert isinstance(accepted, TurnAccepted)
    (turn,) = nodes["a"].machine.fifos.turns("q", 0).values()
    assert (turn.state, turn.token) == ("accepted", accepted.token)


def test_a_turn_that_can_be_asked_for_again_is_kept(make: Make) -> None:
    """With an Idempotency-Key, a repeated request gets the same response, so nothing is undone."""
    nodes, (ask,) = waiting_on_the_second(make, "b", key="k")
    nodes.isolate("b")
    finish_first(nodes)
    nodes["b"].abandon(ask.handle)
    nodes.heal()
    nodes.until(nodes.is_level)
    nodes.run(1.0)
    assert states(nodes) == ["accepted"]
    assert isinstance(nodes.answer(wait(nodes, "c", "two", "k")), TurnAccepted)


def test_a_wait_that_ended_with_its_client_leaves_nothing_to_undo(make: Make) -> None:
    """The usual case: the request leaves its queue, and the turn can still be accepted."""
    nodes, (ask,) = waiting_on_the_second(make, "b")
    nodes["b"].abandon(ask.handle)
    nodes.until(lambda: nodes["b"].in_progress == 0 and nodes.is_level())
    nodes.answer(nodes.submit("a", FinishTurn("q", "one")))
    nodes.run(0.5)
    assert states(nodes) == ["notified"]


def test_most_outcomes_need_no_undoing() -> None:
    """Outcomes that grant nothing, or whose grant ends by itself."""
    assert undo(Withdrawn()) == ()
    assert undo(Queued("q", 1)) == ()
    assert undo(TurnAccepted("q", "t", 7)) == (ReturnTurn("q", "t", 7),)


def test_the_grants_of_a_batch_are_undone_one_by_one() -> None:
    """In the order of the batch."""
    batched = Batched((TurnAccepted("q", "t", 7), Withdrawn(), TurnAccepted("p", "s", 8)))
    assert undo(batched) == (ReturnTurn("q", "t", 7), ReturnTurn("p", "s", 8))
