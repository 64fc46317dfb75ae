"""All names of the SDK in the documentation exist, also in text that is not tested."""

from __future__ import annotations

import inspect
import re
from functools import cache

import coterie
from tests.docs.pages import PAGES, ROOT

# Classes by the names of variables in the examples.
KINDS: dict[str, tuple[type, ...]] = {
    "client": (coterie.AsyncClient, coterie.Client),
    "session": (coterie.AsyncSession, coterie.Session),
    "provider": (coterie.AsyncSession,),
    "consumer": (coterie.AsyncSession,),
    "lock": (coterie.AsyncLock,),
    "units": (coterie.types.AsyncUnits,),
    "claim": (coterie.AsyncClaim,),
    "offer": (coterie.types.AsyncOffer,),
    "turn": (coterie.types.AsyncTurn,),
    "checkout": (coterie.types.AsyncFifo,),
    "place": (coterie.types.AsyncPlace,),
    "room": (coterie.types.AsyncRoom,),
    "semaphore": (coterie.AsyncSemaphore,),
    "tube": (coterie.AsyncTube,),
    "job": (coterie.AsyncJob,),
    "worker": (coterie.AsyncWorker,),
    "pool": (coterie.types.AsyncPool,),
    "task": (coterie.AsyncTask,),
    "runner": (coterie.AsyncRunner,),
    "election": (coterie.AsyncElection,),
    "leadership": (coterie.types.AsyncCandidacy,),
    "leading": (coterie.types.AsyncCandidacy,),
}
_USE = re.compile(
    rf"(?<![\w./-])({'|'.join(KINDS)})\.(?!(?:py|md|go|log|json)\b)([a-z_]+)\b(?![./-]\w)"
)


@cache
def has(kind: type, attribute: str) -> bool:
    """Return whether a class has a method, a property, or an attribute that `__init__` sets."""
    sources = [inspect.getsource(base) for base in kind.__mro__ if base is not object]
    return hasattr(kind, attribute) or any(f"self.{attribute}" in source for source in sources)


def test_all_names_exist() -> None:
    """In the asyncio or in the blocking client."""
    pages = [ROOT / "README.md", *PAGES.rglob("*.md")]
    # Included programs have their own tests, and use other libraries.
    texts = {page: re.sub(r"(?ms)^<!-- include: .*?^```$", "", page.read_text()) for page in pages}
    del texts[PAGES / "go.md"], texts[PAGES / "typescript.md"]
    used = {(page.name, *use) for page in texts for use in _USE.findall(texts[page])}
    assert len(used) > 50
    missing = {use for use in used if not any(has(kind, use[2]) for kind in KINDS[use[1]])}
    assert missing == set()
