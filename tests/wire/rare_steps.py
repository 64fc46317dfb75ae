"""Cases for the recorded logs, with counts of steps that neither a unit test nor a worst case reaches."""

from __future__ import annotations

from benchmarks.worst_cases import HOUR, HOURLY, State
from coterie.api import access, jobs, limits, locks, schedules, sessions, tasks, tickets
from coterie.api.batch import Batch
from tests.swarm.laws import other_limits


def a_suspect_waits_for_its_worker(s: State) -> None:
    s.build([jobs.PutJob("t", b"", ttr_ms=1_000)] * 2)
    for _ in range(2):
        s.build([jobs.ReserveJobs(("t",), limit=2, worker="w")])
        s.wait("both die", 2_000)
        s.wait("both return", 2_000)
    [reserved] = s.build([jobs.ReserveJobs(("t",), worker="w")])
    s.build([jobs.ReserveJobs(("t", *s.names(72)), worker="w", wait_ms=HOUR)])
    s.build(jobs.DeleteJob(job.job, job.token) for job in reserved.jobs)


def a_client_of_ticketd_claims_again(s: State) -> None:
    [session] = s.open(sweep_ms=1_000)
    s.build(tickets.IssueTicket(session, "r", name, bytes(1_000)) for name in s.names(40))
    s.build(tickets.ClaimTicket(session, "r", hold=1 + hold) for hold in range(40))
    s.build([tickets.ClaimTicket(session, "r")])


def a_session_with_many_waits_is_revoked(s: State) -> None:
    ids = s.open(2)
    s.build(locks.AcquireLock(id, name, wait_ms=HOUR) for id in ids for name in s.names(40))
    s.build([sessions.RevokeSession(ids[1])])


def a_worker_gives_many_tasks_back(s: State) -> None:
    ids = s.open(13)
    s.build([tasks.PutTasks("p", tuple(map(tasks.NewTask, s.names(130))), give_back=True)])
    worked, *_ = s.build(tasks.Work(id, "p", 130) for id in [*ids, ids[0]])
    s.build(tasks.RemoveTask("p", task.id) for task in worked.tasks[:30])
    stopped = tuple((task.id, task.token) for task in worked.tasks[:30])
    s.build([Batch((tasks.ReleaseTasks(ids[0], "p", stopped),), atomic=True)])


def a_schedule_has_many_jobs(s: State) -> None:
    s.build([schedules.SetSchedule("a", HOURLY, schedules.JobTemplate("t"))])
    s.build([schedules.RunSchedule("a")] * 10)
    s.build(jobs.FailJob(id, 0, force=True) for id in range(1, 11))
    s.build([schedules.RunSchedule("a"), jobs.FailJob(11, 0, force=True)])


def new_keys_replace_old_ones(s: State) -> None:
    with other_limits({"KEYS_MEMORY_MAX": 8_000}):
        for key in s.names(30):
            s.send([jobs.PutJob("t", b"")], key=key)
            s.wait("the keys get older", 60_000)


def outcomes_of_slots_are_dropped(s: State) -> None:
    with other_limits({"KEYS_MEMORY_MAX": 4_000}):
        for key in "~a.0:1:1s", "~a.1:2:1s", "~a.0:1:1s", "~a.0:3:1s":
            s.send([jobs.PutJob("t", b"")], key=key)
            s.wait("the timeout passes", 1_000)


def an_expired_token_is_removed(s: State) -> None:
    s.build([access.SetToken("old", "0" * 64, "ann", ("reader",), 1_000)])
    s.wait("it has long expired", 1_000 + limits.EXPIRED_TOKEN_MS)


def a_large_reservation_is_repeated(s: State) -> None:
    s.build([jobs.PutJob("t", bytes(5_000))])
    for _ in range(2):
        s.send([jobs.ReserveJobs(("t",))], key="k")
        s.wait("the response is lost", 1_000)


RARE_CASES = (
    an_expired_token_is_removed,
    a_large_reservation_is_repeated,
    outcomes_of_slots_are_dropped,
    a_suspect_waits_for_its_worker,
    a_client_of_ticketd_claims_again,
    a_session_with_many_waits_is_revoked,
    a_worker_gives_many_tasks_back,
    a_schedule_has_many_jobs,
    new_keys_replace_old_ones,
)
