"""The files of the dashboard, without a browser."""

from __future__ import annotations

import re

import pytest

from coterie.gateway.credentials.principals import Principals
from coterie.gateway.routes.dashboard import FOLDER
from tests.dashboard import tools
from tests.dashboard.shop import PAGES
from tests.docs.pages import PAGES as DOCS
from tests.gateway.conftest import Api, MakeApi


async def test_only_its_own_files_are_served_without_a_token(make_api: MakeApi) -> None:
    api = await make_api(principals=Principals(is_on=True))
    assert (await api.get("/")).headers["Content-Security-Policy"].startswith("default-src 'none'")
    assert (await api.get("/dashboard/pages/locks.js")).status == 200
    for path in ("../app.py", "..%2Fapp.py", "%2Fetc%2Fpasswd", "index.html", "pages", ""):
        assert (await api.get(f"/dashboard/{path}")).code == "not_found"


async def test_no_file_is_larger_than_the_openapi_document(api: Api) -> None:
    """Any client may request that document too, so the files add nothing to a flood."""
    limit = len((await api.get("/openapi.json")).raw)
    for file in (FOLDER / "vendor").glob("*.js"):
        got = await api.get(f"/dashboard/vendor/{file.name}")
        assert got.raw == file.read_bytes()
        assert int(got.headers["Content-Length"]) < limit


def test_every_page_is_tested_and_has_a_picture() -> None:
    names = re.findall(r"(\w+): \[\1\b", (FOLDER / "app.js").read_text())
    assert names == [address.partition("?")[0] for address in PAGES]
    text = (DOCS / "dashboard.md").read_text()
    assert [name for name in names if f"assets/dashboard/{name}.png" not in text] == []


@pytest.mark.long
def test_libraries_are_unmodified() -> None:
    for file in (FOLDER / "vendor").iterdir():
        assert file.read_bytes() == (tools.packages() / tools.VENDORED[file.name]).read_bytes()
