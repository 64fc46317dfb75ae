"""All commands and outcomes of the state machine."""

from __future__ import annotations

from typing import Final

from coterie.api import base, batch, indirect, levels, revocations
from coterie.api.base import Command, Outcome, declared
from coterie.api.primitives import PRIMITIVES

COMMANDS: Final = declared(Command, base, *PRIMITIVES, batch, indirect, levels)
OUTCOMES: Final = declared(Outcome, base, revocations, *PRIMITIVES, batch, levels)
