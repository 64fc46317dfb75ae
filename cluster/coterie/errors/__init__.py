"""All exceptions of Coterie. `base.py` shows their hierarchy; `refusals.py` is generated from `api/`.

from coterie.errors import Indefinite, LockHeld
"""

from coterie.errors.base import *  # noqa: F403
from coterie.errors.refusals import *  # noqa: F403
