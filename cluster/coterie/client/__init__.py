"""The Python SDK. Programs import its names from `coterie` and `coterie.types`.

It uses the HTTP API, and does not depend on the server. Each layer imports only those before it:

- `rpc/` sends requests: `Connection`, and the operations and responses that are generated from `api/`.
- `leases/` renews sessions and reservations, and stops the users of lost grants.
- Each primitive has a module, such as `locks.py`. `session.py` has the methods that return what a session holds.
- `workers/` calls functions of the program with jobs, tasks and leaderships.
- `aio.py` has the `AsyncClient`, which creates all other objects.
- `sync/` has the `Client`, which is generated from the asyncio client.
"""
