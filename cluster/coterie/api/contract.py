"""All commands and outcomes of the state machine."""

from __future__ import annotations

from typing import Final

from coterie.api import batch, indirect, revocations
from coterie.api.primitives import PRIMITIVES
from coterie.api.schema import base, levels
from coterie.api.schema.base import Command, Outcome, declared

COMMANDS: Final = declared(Command, base, *PRIMITIVES, batch, indirect, levels)
OUTCOMES: Final = declared(Outcome, base, revocations, *PRIMITIVES, batch, levels)
