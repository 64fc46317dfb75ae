"""Example requests for all routes, in an order in which they succeed.

Add an example for each new route. The tests send all examples to a real cluster, and compare the
responses with `answers.json`, which `python -m tests.gateway.record_answers` writes.
"""

from __future__ import annotations

from typing import Final

from tests.gateway.examples import ExampleRequest

_SESSIONS: Final = (
    ExampleRequest(
        "open a session",
        "POST /v1/sessions",
        {"ttl": "60s", "name": "worker 1", "meta": {"host": "a7"}},
        201,
        {"worker": "session", "worker_id": "id"},
    ),
    ExampleRequest(
        "open a session with a TTL only",
        "POST /v1/sessions",
        {"ttl": "60s"},
        201,
        {"other": "session", "other_id": "id"},
    ),
    ExampleRequest(
        "renew two sessions",
        "POST /v1/sessions/keepalive",
        {"sessions": ["<worker>", "<other>"]},
    ),
    ExampleRequest(
        "renew a session", "POST /v1/sessions/<worker_id>/keepalive", {"session": "<worker>"}
    ),
    ExampleRequest(
        "change its TTL",
        "POST /v1/sessions/<worker_id>/keepalive",
        {"session": "<worker>", "ttl": "2m"},
    ),
)

_LOCKS: Final = (
    ExampleRequest(
        "acquire a lock, or wait for it",
        "POST /v1/locks/orders/acquire",
        {"session": "<worker>", "wait": "5s"},
        keep={"lock": "token"},
    ),
    ExampleRequest(
        "the lock is held",
        "POST /v1/locks/orders/acquire",
        {"session": "<other>", "mode": "shared"},
        409,
    ),
    ExampleRequest(
        "why is the lock not granted?",
        "GET /v1/explain?session=<other_id>&want=/locks/orders",
    ),
    ExampleRequest("check a token", "POST /v1/locks/orders/check", {"token": "<lock>"}),
    ExampleRequest("list deadlocks", "GET /v1/deadlocks"),
    ExampleRequest("show a lock", "GET /v1/locks/orders"),
    ExampleRequest("show a session", "GET /v1/sessions/<worker_id>"),
    ExampleRequest("list sessions", "GET /v1/sessions?limit=10"),
    ExampleRequest("list locks by prefix", "GET /v1/locks?prefix=ord&limit=10"),
    ExampleRequest(
        "ask the holder to stop and release",
        "POST /v1/locks/orders/revoke",
        {"reason": "deploy 812"},
    ),
    ExampleRequest(
        "the holder cannot renew",
        "POST /v1/sessions/<worker_id>/keepalive",
        {"session": "<worker>"},
        409,
    ),
    ExampleRequest(
        "release the lock",
        "POST /v1/locks/orders/release",
        {"session": "<worker>", "token": "<lock>"},
    ),
    ExampleRequest("who held the lock?", "GET /v1/locks/orders/history?limit=1"),
    ExampleRequest("list grants by prefix", "GET /v1/lock-history?prefix=ord&limit=1"),
    ExampleRequest("watch a lock", "GET /v1/watch?path=/locks/orders&after=1", streams=True),
    ExampleRequest(
        "poll the events of all locks",
        "GET /v1/events?path=/locks/&after=1&limit=10",
    ),
    ExampleRequest(
        "acquire a lock without opening a session first",
        "POST /v1/locks/report/acquire",
        {"ttl": "30s"},
    ),
    ExampleRequest(
        "acquire two locks, or none",
        "POST /v1/locks/acquire",
        {
            "session": "<worker>",
            "locks": [{"name": "account 1"}, {"name": "account 2", "mode": "shared"}],
            "wait": "5s",
        },
        keep={"first": "locks.0.token", "second": "locks.1.token"},
    ),
    ExampleRequest(
        "release both locks",
        "POST /v1/locks/release",
        {
            "session": "<worker>",
            "locks": [
                {"name": "account 1", "token": "<first>"},
                {"name": "account 2", "token": "<second>"},
            ],
        },
    ),
)

_SEMAPHORES: Final = (
    ExampleRequest("create a semaphore", "PUT /v1/semaphores/printers", {"limit": 3}, 201),
    ExampleRequest(
        "acquire two units, or wait for them",
        "POST /v1/semaphores/printers/acquire",
        {"session": "<worker>", "units": 2, "wait": "5s"},
        keep={"units": "token"},
    ),
    ExampleRequest(
        "too few units are free",
        "POST /v1/semaphores/printers/acquire",
        {"session": "<other>", "units": 2},
        409,
    ),
    ExampleRequest("check a token", "POST /v1/semaphores/printers/check", {"token": "<units>"}),
    ExampleRequest("show a semaphore", "GET /v1/semaphores/printers"),
    ExampleRequest("list semaphores by prefix", "GET /v1/semaphores?prefix=pri"),
    ExampleRequest("revoke one grant", "POST /v1/semaphores/printers/revoke", {"token": "<units>"}),
    ExampleRequest(
        "release both units",
        "POST /v1/semaphores/printers/release",
        {"session": "<worker>", "token": "<units>"},
    ),
    ExampleRequest("delete the semaphore", "DELETE /v1/semaphores/printers"),
)


_TICKETS: Final = (
    ExampleRequest(
        "issue a ticket for a GPU",
        "POST /v1/resources/gpus/tickets",
        {"session": "<worker>", "ticket": "gpu-1", "data": "10.0.0.7:9000"},
        201,
    ),
    ExampleRequest(
        "change the data of the ticket",
        "POST /v1/resources/gpus/tickets",
        {"session": "<worker>", "ticket": "gpu-1", "data": {"base64": "AP8="}},
    ),
    ExampleRequest(
        "claim a ticket, or wait for one",
        "POST /v1/resources/gpus/claim",
        {"session": "<other>", "wait": "5s"},
        keep={"claim": "token"},
    ),
    ExampleRequest(
        "check a token",
        "POST /v1/resources/gpus/tickets/gpu-1/check",
        {"token": "<claim>"},
    ),
    ExampleRequest("show a ticket", "GET /v1/resources/gpus/tickets/gpu-1"),
    ExampleRequest("show a resource", "GET /v1/resources/gpus"),
    ExampleRequest("list resources", "GET /v1/resources?limit=10"),
    ExampleRequest("revoke a claim", "POST /v1/resources/gpus/revoke", {"ticket": "gpu-1"}),
    ExampleRequest(
        "release the ticket",
        "POST /v1/resources/gpus/release",
        {"session": "<other>", "ticket": "gpu-1", "token": "<claim>"},
    ),
    ExampleRequest(
        "remove the ticket", "POST /v1/resources/gpus/tickets/gpu-1/remove", {"session": "<worker>"}
    ),
    ExampleRequest(
        "issue a ticket without a session",
        "POST /v1/resources/gpus/tickets",
        {"ticket": "gpu-2"},
        201,
    ),
    ExampleRequest(
        "remove a ticket as an administrator", "DELETE /v1/resources/gpus/tickets/gpu-2"
    ),
    *(
        ExampleRequest(
            f"issue the permanent ticket {ticket}",
            "POST /v1/resources/phones/tickets",
            {"ticket": ticket, "labels": {"os": "android"}},
            201,
        )
        for ticket in ("pixel-1", "pixel-2")
    ),
    ExampleRequest(
        "claim two tickets by their labels",
        "POST /v1/resources/phones/claim",
        {"ttl": "1h", "labels": {"os": "android"}, "count": 2, "note": "build 812"},
    ),
    ExampleRequest("drain a ticket", "POST /v1/resources/phones/tickets/pixel-1/drain"),
    ExampleRequest("resume it", "POST /v1/resources/phones/tickets/pixel-1/resume"),
)

_FIFOS: Final = (
    ExampleRequest(
        "create a queue", "POST /v1/fifos", {"name": "checkout", "accept_timeout": "30s"}, 201
    ),
    ExampleRequest(
        "the queue exists", "POST /v1/fifos", {"name": "checkout", "accept_timeout": "30s"}
    ),
    ExampleRequest("take a ticket", "POST /v1/fifos/checkout/tickets", {}, 201, {"mine": "ticket"}),
    ExampleRequest(
        "take a second ticket", "POST /v1/fifos/checkout/tickets", {}, 201, {"next": "ticket"}
    ),
    ExampleRequest("show the position of a ticket", "GET /v1/fifos/checkout/tickets/<next>"),
    ExampleRequest(
        "wait for the turn, and accept it",
        "POST /v1/fifos/checkout/tickets/<mine>/wait",
        {"wait": "5s"},
        keep={"turn": "token"},
    ),
    ExampleRequest(
        "it is not the turn of this ticket", "POST /v1/fifos/checkout/tickets/<next>/wait", {}, 409
    ),
    ExampleRequest(
        "extend the turn", "POST /v1/fifos/checkout/tickets/<mine>/extend", {"token": "<turn>"}
    ),
    ExampleRequest("show a queue and its tickets", "GET /v1/fifos/checkout?limit=10"),
    ExampleRequest("list queues", "GET /v1/fifos?limit=10"),
    ExampleRequest(
        "end the turn", "POST /v1/fifos/checkout/tickets/<mine>/done", {"token": "<turn>"}
    ),
    ExampleRequest("give up a ticket", "DELETE /v1/fifos/checkout/tickets/<next>", status=204),
    ExampleRequest("delete the queue", "DELETE /v1/fifos/checkout?force=true", status=204),
)

_ROOMS: Final = (
    ExampleRequest(
        "admit 100 clients every 30 seconds",
        "PUT /v1/rooms/sale",
        {"window_size": 100, "window_interval": "30s", "active_windows": 2},
        201,
    ),
    ExampleRequest(
        "put it in front of a shop, at 300 visitors a minute",
        "PUT /v1/rooms/sale",
        {"gate": True, "rate": {"limit": 300, "per": "1m"}, "stay": "30m"},
    ),
    ExampleRequest("join the room", "POST /v1/rooms/sale/join", status=201, keep={"pass": "token"}),
    ExampleRequest(
        "show the status of a pass",
        "GET /v1/rooms/sale/status",
        headers={"Authorization": "Bearer <pass>"},
    ),
    ExampleRequest("the pass is missing", "GET /v1/rooms/sale/status", status=401),
    ExampleRequest("show the key for a site", "GET /v1/rooms/sale/key"),
    ExampleRequest("replace that key", "POST /v1/rooms/sale/key/rotate", {"revoke": False}),
    ExampleRequest("show a room", "GET /v1/rooms/sale"),
    ExampleRequest("list rooms", "GET /v1/rooms?limit=10"),
    ExampleRequest("delete the room", "DELETE /v1/rooms/sale", status=204),
)

_JOBS: Final = (
    ExampleRequest(
        "put a job",
        "POST /v1/tubes/mail/jobs",
        {"body": "welcome ann@example.com", "ttr": "60s", "key": "welcome ann"},
        201,
        {"job": "job"},
    ),
    ExampleRequest(
        "the key is in use",
        "POST /v1/tubes/mail/jobs",
        {"body": "welcome ann@example.com", "key": "welcome ann"},
        409,
    ),
    ExampleRequest("show a job", "GET /v1/jobs/<job>"),
    ExampleRequest("list the ready jobs of a tube", "GET /v1/tubes/mail/jobs?state=ready&limit=10"),
    ExampleRequest("show the first ready job", "GET /v1/tubes/mail/peek?state=ready"),
    ExampleRequest(
        "reserve a job, or wait for one",
        "POST /v1/tubes/mail/reserve",
        {"wait": "5s"},
        keep={"held": "jobs.0.token"},
    ),
    ExampleRequest("extend the reservation", "POST /v1/jobs/<job>/touch", {"token": "<held>"}),
    ExampleRequest(
        "release the job after a failure, to retry it later",
        "POST /v1/jobs/<job>/release",
        {
            "token": "<held>",
            "priority": 10,
            "delay": "0s",
            "error": {"type": "SMTPServerDisconnected", "message": "connection closed"},
        },
    ),
    ExampleRequest(
        "reserve jobs of two tubes",
        "POST /v1/reserve",
        {"tubes": ["mail", "sms"], "session": "<worker>", "limit": 5},
        keep={"again": "jobs.0.token"},
    ),
    ExampleRequest("give the job up", "POST /v1/jobs/<job>/fail", {"token": "<again>"}),
    ExampleRequest("count the failures of a tube by kind", "GET /v1/tubes/mail/failures"),
    ExampleRequest("find the ids of failed jobs", "GET /v1/tubes/mail/ids?state=failed,retrying"),
    ExampleRequest(
        "retry these jobs", "POST /v1/tubes/mail/retry", {"state": "failed", "ids": ["<job>"]}
    ),
    ExampleRequest(
        "reserve a specific job", "POST /v1/jobs/<job>/reserve", {}, keep={"last": "token"}
    ),
    ExampleRequest(
        "delete the job when it is done", "POST /v1/jobs/<job>/delete", {"token": "<last>"}
    ),
    ExampleRequest(
        "put another job", "POST /v1/tubes/mail/jobs", {"body": "welcome bob"}, 201, {"next": "job"}
    ),
    ExampleRequest("reserve it", "POST /v1/jobs/<next>/reserve", {}, keep={"its": "token"}),
    ExampleRequest(
        "delete several jobs, one of which is gone",
        "POST /v1/tubes/mail/jobs/delete",
        {"jobs": [{"job": "<next>", "token": "<its>"}, {"job": "<job>", "token": "<last>"}]},
    ),
    ExampleRequest(
        "put a job that will get parts",
        "POST /v1/tubes/albums/jobs",
        {"body": 7},
        201,
        {"album": "job"},
    ),
    ExampleRequest("reserve that job", "POST /v1/jobs/<album>/reserve", {}, keep={"own": "token"}),
    ExampleRequest(
        "add two parts to the reserved job",
        "POST /v1/jobs/<album>/parts",
        {"token": "<own>", "tube": "photos", "jobs": [{"body": "a.jpg"}, {"body": "b.jpg"}]},
    ),
    ExampleRequest("start its parts", "POST /v1/jobs/<album>/delete", {"token": "<own>"}),
    ExampleRequest(
        "reserve a part",
        "POST /v1/tubes/photos/reserve",
        {},
        keep={"part": "jobs.0.job", "part_token": "jobs.0.token"},
    ),
    ExampleRequest(
        "delete the part with its result",
        "POST /v1/jobs/<part>/delete",
        {"token": "<part_token>", "result": 640},
    ),
    ExampleRequest(
        "reserve the other part ahead",
        "POST /v1/tubes/photos/reserve",
        {"ahead": 1},
        keep={"waiting": "jobs.0.job", "waiting_token": "jobs.0.token"},
    ),
    ExampleRequest(
        "return it, because it has not started",
        "POST /v1/tubes/photos/jobs/return",
        {"jobs": [{"job": "<waiting>", "token": "<waiting_token>"}]},
    ),
    ExampleRequest("list the results of the parts", "GET /v1/jobs/<album>/results"),
    ExampleRequest("list the remaining parts", "GET /v1/jobs/<album>/parts"),
    ExampleRequest("find the part that holds the job up", "GET /v1/jobs/<album>/explain"),
    ExampleRequest("cancel the job with its parts", "DELETE /v1/jobs/<album>?running=true"),
    ExampleRequest(
        "put a job with a delay",
        "POST /v1/tubes/mail/jobs",
        {"body": "remind ann@example.com", "delay": "1h"},
        201,
        {"later": "job"},
    ),
    ExampleRequest("cancel the job", "DELETE /v1/jobs/<later>"),
    ExampleRequest(
        "put a job for a point in time",
        "POST /v1/tubes/mail/jobs",
        {"body": "happy new year", "at": "2038-01-01T00:00:00Z"},
        201,
    ),
    ExampleRequest(
        "put a job with its own limit of failures",
        "POST /v1/tubes/mail/jobs",
        {
            "body": {"base64": "AAEC"},
            "key": "import 7",
            "retry": {"max_failures": 3},
        },
        201,
    ),
    ExampleRequest("cancel a job by key", "DELETE /v1/tubes/mail/jobs?key=import%207"),
    ExampleRequest(
        "put several jobs, two of which have the same key",
        "POST /v1/tubes/mail/jobs/put",
        {
            "jobs": [
                {"body": {"user": 7}, "key": "7", "delay": "1h"},
                {"body": {"user": 7}, "key": "7"},
                {"body": "eve"},
            ]
        },
    ),
    ExampleRequest("delete all jobs of a tube", "POST /v1/tubes/mail/purge"),
    ExampleRequest("pause a tube", "PUT /v1/tubes/mail/pause", {"for": "10s"}),
    ExampleRequest(
        "run each group in order, limit the rate, and keep finished jobs",
        "PUT /v1/tubes/mail",
        {"group_limit": 1, "rate": {"limit": 100, "per": "1m"}, "keep": "1h"},
    ),
    ExampleRequest(
        "give a job up after five failures", "PUT /v1/tubes/mail", {"retry": {"max_failures": 5}}
    ),
    ExampleRequest("show a tube", "GET /v1/tubes/mail"),
    ExampleRequest("list tubes", "GET /v1/tubes?limit=10"),
)

_SCHEDULES: Final = (
    ExampleRequest(
        "put a job every Monday at six",
        "PUT /v1/schedules/weekly",
        {
            "cron": "0 6 * * 1",
            "timezone": "Europe/Berlin",
            "job": {"tube": "reports", "body": {"report": "sales"}},
        },
    ),
    ExampleRequest("pause a schedule", "PUT /v1/schedules/weekly", {"paused": True}),
    ExampleRequest("put its job now", "POST /v1/schedules/weekly/run"),
    ExampleRequest("show a schedule", "GET /v1/schedules/weekly"),
    ExampleRequest("list schedules", "GET /v1/schedules?limit=10"),
    ExampleRequest("delete the schedule", "DELETE /v1/schedules/weekly", status=204),
)

_TASKS: Final = (
    ExampleRequest(
        "put a task",
        "PUT /v1/pools/reports/tasks",
        {"tasks": [{"id": "import 7", "data": "s3://in/7"}]},
    ),
    ExampleRequest(
        "get a share of the tasks",
        "POST /v1/pools/reports/work",
        {"session": "<worker>", "wait": "5s"},
        keep={"task": "tasks.0.token"},
    ),
    ExampleRequest("show a task", "GET /v1/pools/reports/tasks/import%207"),
    ExampleRequest("show a pool", "GET /v1/pools/reports?limit=10"),
    ExampleRequest("list pools", "GET /v1/pools?limit=10"),
    ExampleRequest("list workers", "GET /v1/workers?prefix=reports"),
    ExampleRequest("list warnings", "GET /v1/warnings"),
    ExampleRequest("show the last hour of a pool", "GET /v1/trends?kind=pool&name=reports"),
    ExampleRequest(
        "ask a worker to stop a task", "POST /v1/pools/reports/revoke", {"task": "import 7"}
    ),
    ExampleRequest(
        "release the task after a failure, to retry it later",
        "POST /v1/pools/reports/release",
        {
            "session": "<worker>",
            "tasks": [{"id": "import 7", "token": "<task>"}],
            "delay": "30s",
            "error": {"type": "ConnectionError", "message": "s3 does not answer"},
        },
    ),
    ExampleRequest("retry the task now", "POST /v1/pools/reports/tasks/import%207/run"),
    ExampleRequest(
        "get the task again",
        "POST /v1/pools/reports/work",
        {"session": "<worker>", "wait": "5s"},
        keep={"anew": "tasks.0.token"},
    ),
    ExampleRequest(
        "finish the task",
        "POST /v1/pools/reports/finish",
        {"session": "<worker>", "tasks": [{"id": "import 7", "token": "<anew>"}]},
    ),
    ExampleRequest(
        "put a task that never ends",
        "PUT /v1/pools/reports/tasks",
        {"tasks": [{"id": "partition-0", "permanent": True}]},
    ),
    ExampleRequest("leave the pool", "POST /v1/pools/reports/leave", {"session": "<worker>"}),
    ExampleRequest("remove a task", "DELETE /v1/pools/reports/tasks/partition-0"),
    ExampleRequest("delete the pool", "DELETE /v1/pools/reports"),
)

_BATCHES: Final = (
    ExampleRequest(
        "acquire a lock and put a job, or neither",
        "POST /v1/batch",
        {
            "commands": [
                {"call": "POST /v1/locks/orders/acquire", "session": "<worker>"},
                {"call": "POST /v1/tubes/mail/jobs", "body": "order 17"},
            ],
            "atomic": True,
        },
    ),
)

_ERRORS: Final = (
    ExampleRequest(
        "revoke a session", "POST /v1/sessions/<other_id>/revoke", {"reason": "host is retired"}
    ),
    ExampleRequest(
        "close a session", "POST /v1/sessions/<other_id>/close", {"session": "<other>"}, 204
    ),
    ExampleRequest("the session has ended", "GET /v1/sessions/<other_id>", status=410),
    ExampleRequest("the session does not exist", "GET /v1/sessions/0-unknown", status=404),
    ExampleRequest("an unknown field", "POST /v1/sessions", {"tll": "60s"}, 400),
)

_CLUSTER: Final = (
    ExampleRequest("show the cluster", "GET /v1/cluster"),
    ExampleRequest("check the process", "GET /livez"),
    ExampleRequest("check the node", "GET /readyz"),
    ExampleRequest("get the metrics", "GET /metrics"),
    ExampleRequest("get this document", "GET /openapi.json"),
    ExampleRequest("get this document as a page", "GET /docs"),
    ExampleRequest("the cluster exists already", "POST /v1/cluster/init", {}, 409),
    ExampleRequest(
        "this node is not empty",
        "POST /v1/cluster/upload",
        {"backup": "monday", "offset": 0, "data": {"base64": "Q09URVJJRVM="}},
        409,
    ),
    ExampleRequest("download a backup", "GET /v1/cluster/backup"),
    ExampleRequest("finish an upgrade", "POST /v1/cluster/upgrade/finish"),
    ExampleRequest("transfer leadership", "POST /v1/cluster/transfer", {}),
    ExampleRequest(
        "add a node",
        "POST /v1/cluster/members",
        {"name": "n4", "address": "10.0.0.4:7201"},
        204,
    ),
    ExampleRequest(
        "it has moved", "POST /v1/cluster/members/n4/update", {"address": "10.0.0.44:7201"}, 204
    ),
    ExampleRequest("keep it as a learner", "POST /v1/cluster/members/n4/demote", None, 204),
    ExampleRequest("make it a voter again", "POST /v1/cluster/members/n4/promote", None, 204),
    ExampleRequest("its disk was lost", "POST /v1/cluster/members/n4/replace", None, 204),
    ExampleRequest("remove a node", "DELETE /v1/cluster/members/n4", None, 204),
)

_ACCESS: Final = (
    ExampleRequest(
        "all locks whose names begin with orders",
        "PUT /v1/roles/orders",
        {"rights": ["use locks/orders", "read jobs"]},
    ),
    ExampleRequest("list the roles", "GET /v1/roles"),
    ExampleRequest(
        "create a token",
        "PUT /v1/tokens/a7",
        {
            "digest": "2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b",
            "principal": "worker",
            "roles": ["orders"],
            "ttl": "90d",
        },
    ),
    ExampleRequest("list the tokens", "GET /v1/tokens"),
    ExampleRequest("who am I?", "GET /v1/whoami"),
    ExampleRequest("how much do I use?", "GET /v1/usage"),
    ExampleRequest(
        "revoke the sessions of a principal", "POST /v1/sessions/revoke", {"principal": "billing"}
    ),
    ExampleRequest("delete the token", "DELETE /v1/tokens/a7", status=204),
    ExampleRequest("delete the role", "DELETE /v1/roles/orders", status=204),
)

EXAMPLES: Final[tuple[ExampleRequest, ...]] = (
    *_SESSIONS,
    *_LOCKS,
    *_SEMAPHORES,
    *_TICKETS,
    *_FIFOS,
    *_ROOMS,
    *_JOBS,
    *_SCHEDULES,
    *_TASKS,
    *_BATCHES,
    *_ERRORS,
    *_CLUSTER,
    *_ACCESS,
)
