"""Time zones, from the system or from the package `tzdata`, whichever has the newer rules.

`ZoneInfo(name)` always prefers the system, and the rules in the image of a container are often a year old.
"""

from __future__ import annotations

import zoneinfo
from contextlib import suppress
from functools import lru_cache
from importlib import resources
from pathlib import Path

import tzdata


@lru_cache(maxsize=1024)  # ZoneInfo keeps only eight zones, and reads the files of others again.
def zone_named(name: str) -> zoneinfo.ZoneInfo:
    """Return a time zone, or raise `ValueError`."""
    package = resources.files(tzdata)
    if _is_package_newer() and name in (package / "zones").read_text("ascii").split():
        with (package / "zoneinfo" / name).open("rb") as file:
            return zoneinfo.ZoneInfo.from_file(file, name)
    try:
        return zoneinfo.ZoneInfo(name)
    except (KeyError, ValueError, OSError):
        raise ValueError(
            f'timezone: "{name[:80]}" is not a known time zone; expected one such as "Europe/Berlin"'
        ) from None


def _is_package_newer() -> bool:
    """Compare versions such as "2026a"; return False if the system does not state its version."""
    for folder in zoneinfo.TZPATH:
        # Linux has the first file, and macOS the second.
        for name in ("tzdata.zi", "+VERSION"):
            with suppress(OSError, ValueError), Path(folder, name).open(encoding="utf-8") as file:
                return file.readline().removeprefix("# version").strip() < str(tzdata.IANA_VERSION)
    return False
