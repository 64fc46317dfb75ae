"""The signature of a function whose annotations may name types that are only imported under `TYPE_CHECKING`."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable


def signature_of(
    function: Callable[..., object], *, follow_wrapped: bool = True
) -> inspect.Signature:
    """Return `inspect.signature`, but with a `ForwardRef` where Python 3.14 would raise `NameError`."""
    if sys.version_info >= (3, 14):
        from annotationlib import Format  # noqa: PLC0415 - new in this version

        return inspect.signature(
            function, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF
        )
    return inspect.signature(function, follow_wrapped=follow_wrapped)
