"""An application for gunicorn, whose requests start an election or a worker."""

import os
import threading
import time
from collections.abc import Callable
from typing import Any

from django.conf import settings

from coterie import Client

settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}
)
NAME = os.environ["NAME"]
# With --preload, this runs before the fork, and before gevent patches the standard library.
client = Client()


def query(_: object) -> object:
    # If this is imported before the patch, all greenlets share one connection, which Django refuses.
    from django.db import connection

    with connection.cursor() as cursor:
        return cursor.execute("SELECT 42").fetchone()[0]


def lead(leadership: Any) -> None:
    print("the leader has read", query(leadership))
    while True:
        leadership.ensure_held()
        time.sleep(0.01)


def elect() -> None:
    # The first call leaves an idle thread, while its election still needs the client to resign.
    client.election(NAME).run(lambda _: None)
    client.election(NAME, ttl="1h").run(lead)


def work() -> None:
    client.worker(NAME, handle=query, on_error="fail").run()


def application(environ: dict[str, str], start_response: Callable[..., object]) -> list[bytes]:
    if service := {"/elect": elect, "/work": work}.get(environ["PATH_INFO"]):
        threading.Thread(target=service, daemon=True).start()
    with client.session() as session, session.lock(f"{NAME} request") as lock:
        start_response("200 OK", [])
        return [lock.state.encode()]
