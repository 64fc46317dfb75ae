"""The choice between the time zones of the system and those of the package `tzdata`."""

from __future__ import annotations

import zoneinfo
from collections.abc import Iterator
from datetime import datetime, timedelta
from importlib import resources
from pathlib import Path

import pytest

from coterie.api.time_zones import zone_named

TOKYO = resources.files("tzdata").joinpath("zoneinfo/Asia/Tokyo").read_bytes()


@pytest.fixture
def system(tmp_path: Path) -> Iterator[Path]:
    """Yield the folder of a system whose zones all have the rules of Tokyo."""

    def use(*folders: Path | str) -> None:
        zoneinfo.reset_tzpath(folders)
        zoneinfo.ZoneInfo.clear_cache()
        zone_named.cache_clear()

    (tmp_path / "Asia").mkdir()
    for name in ("Asia/Dubai", "Office"):
        (tmp_path / name).write_bytes(TOKYO)
    before = zoneinfo.TZPATH
    use(tmp_path / "missing", tmp_path)
    yield tmp_path
    use(*before)


def hours_of(name: str) -> float:
    """Return the offset of a zone."""
    offset = datetime(2026, 1, 1, tzinfo=zone_named(name)).utcoffset()
    assert offset is not None
    return offset / timedelta(hours=1)


@pytest.mark.parametrize(
    ("file", "text", "hours"),
    [
        ("tzdata.zi", "# version 2019c\n# This zic input file is in the public domain.\n", 4),
        ("tzdata.zi", "# version 2999a\n", 9),
        ("+VERSION", "2019c\n", 4),
        ("+VERSION", "2999a\n", 9),
        ("tzdata.zi", "# version unknown\n", 9),
        ("other", "", 9),
    ],
)
def test_the_package_is_used_if_it_is_newer(system: Path, file: str, text: str, hours: int) -> None:
    (system / file).write_text(text)
    assert hours_of("Asia/Dubai") == hours
    # A zone that only one of them has is still known.
    assert (hours_of("Office"), hours_of("UTC")) == (9, 0)
