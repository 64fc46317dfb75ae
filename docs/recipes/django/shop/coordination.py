"""The Coterie client of each worker process, and the responses to its errors."""

from collections.abc import Iterator
from contextlib import contextmanager

from django.conf import settings
from django.db import IntegrityError
from django.http import JsonResponse

from coterie import Client, CoterieError, LockHeld

# Created on import, possibly before the server forks its workers. The client connects at its first
# use, and again in a forked process. Any number of threads can use it.
client = Client(settings.COTERIE_ENDPOINTS)


@contextmanager
def locked(name: str, *, wait: str | None = None, ttl: str = "10s") -> Iterator:
    """Hold a lock of the whole fleet. The lock has `token` and `ensure_held()`.

    Raises:
        LockHeld: the lock was not acquired within `wait`; the exception names the holder.
        LockLost: the lock was lost; raised by `token`, by `ensure_held()`, and at the end of the block.
        CoterieError: the cluster is unreachable.
    """
    wait = settings.LOCK_WAIT if wait is None else wait
    with client.session(ttl=ttl) as session, session.lock(name, wait=wait) as lock:
        yield lock


class CoterieErrors:
    """Middleware: respond with 409 if the lock is held, and with 503 to other cluster errors."""

    def __init__(self, get_response):
        self._get_response = get_response

    def __call__(self, request):
        """Handle a request."""
        return self._get_response(request)

    def process_exception(self, request, error):
        """Respond if a view raised an error of the cluster."""
        if isinstance(error, LockHeld):
            return _answer(409, error.code, error.detail)
        if isinstance(error, CoterieError):
            return _answer(503, error.code, error.detail)
        if isinstance(error, IntegrityError) and "token is stale" in str(error):
            # Raised by the trigger of the migration: another request acquired the lock in between.
            return _answer(503, "stale_token", str(error))
        return None


def _answer(status, code, detail):
    return JsonResponse(
        {"error": code, "detail": detail}, status=status, headers={"Retry-After": "1"}
    )
