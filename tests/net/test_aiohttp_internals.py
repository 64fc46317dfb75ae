"""A node does not start with a release of aiohttp that has changed the internals that it uses."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest
from aiohttp import web

from coterie.net.aiohttp_internals import TESTED_VERSION, UnsupportedAiohttp, check_aiohttp
from tests.test_packaging import pins


def test_each_change_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    check_aiohttp()
    monkeypatch.delattr(web.StreamResponse, "_write_headers")
    monkeypatch.setattr(web.RequestHandler, "handle_error", lambda self, request, error: None)
    monkeypatch.setattr(web.RequestHandler, "__init__", lambda self, manager: None)
    with pytest.raises(UnsupportedAiohttp, match="handle_error.*_write_headers.*max_headers="):
        check_aiohttp()


def test_the_message_recommends_the_locked_version() -> None:
    assert pins("requirements/deploy.lock")["aiohttp"] == TESTED_VERSION


@pytest.mark.long
def test_a_node_does_not_start(tmp_path: Path) -> None:
    code = "from aiohttp import web; del web.RequestHandler._messages; from coterie.__main__ import main; main()"
    command = [sys.executable, "-c", code, "serve", "--node", "n1", "--data", tmp_path]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert "RequestHandler._messages; install aiohttp==" in done.stderr
    assert done.returncode == 65
