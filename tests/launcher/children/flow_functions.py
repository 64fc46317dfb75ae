"""Functions that return flows, for an app and for Django; see `functions.py`."""

import os
import signal
import sys
from contextlib import suppress

JOBS = []


def job(function):
    JOBS.append(function)
    return function


def flow_of(*steps):
    """Return a flow. Each step is a list of calls, each with the name of a function and its arguments."""
    shop = sys.modules["shop"]
    if hasattr(shop, "app"):
        from coterie.client.functions.app import JobFunction

        def call(name, *args):
            return JobFunction(shop.app, shop.app._definitions[name]).part(*args)

        return shop.app.flow(*[[call(*each) for each in step] for step in steps])
    from coterie.django import part

    parts = [[part(getattr(shop, name), *args) for name, *args in step] for step in steps]
    return shop.tasks.default_task_backend.flow(*parts)


@job
def length(text):
    sys.modules["functions"].note(f"length {len(text)}")
    return len(text)


@job
def chain(size):
    return flow_of([("length", "x" * size)] * 4, [("async_chain",)])


@job
async def async_chain():
    return flow_of([("length", "end")])


@job
def dies_once():
    """At the first attempt, kill this process when it has sent one of two requests to its parent."""
    from coterie.launcher.children import call

    if not os.path.exists("died"):  # noqa: PTH110
        os.mkdir("died")  # noqa: PTH102
        original = call.SomeParts

        def dying(request):
            if request.step:
                os.kill(os.getpid(), signal.SIGKILL)
            return original(request)

        call.SomeParts = dying
    return flow_of([("length", "a")], [("length", "bc")])


@job
def ignores_a_refusal():
    import coterie
    from coterie.client.rpc.function_call import current_call

    held = current_call().held
    with coterie.Client() as client, suppress(coterie.errors.BadRequest):
        client.tube("photos").put_parts([1], job=held.id, token=held.token)
        client.tube("photos").put_parts([2], job=held.id, token=held.token, group="x" * 9_999)
