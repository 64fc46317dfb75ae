"""Which access token the command line sends."""

from __future__ import annotations

from pathlib import Path

from coterie.gateway.credentials.principals import Principals, root_token
from tests.cli.running import clean_environ, finish
from tests.gateway.conftest import MakeApi, make_api

__all__ = ["make_api"]


async def test_the_option_overrides_the_environment(make_api: MakeApi, tmp_path: Path) -> None:
    """Otherwise, an administrator who tries the token of a client would act as root."""
    api = await make_api(principals=Principals([b"secret"], is_on=True))
    environ = clean_environ(
        COTERIE_ENDPOINTS=f"{api.host}:{api.port}", COTERIE_ACCESS_TOKEN=root_token(b"secret")
    )
    file = tmp_path / "token"
    code, _, err = await finish("--token-file", str(file), "whoami", environ=environ)
    assert (code, "does not exist" in err) == (2, True)
    file.write_text("ct_unknown_00\n")
    _, out, err = await finish("--token-file", str(file), "whoami", environ=environ)
    assert (out, "token is unknown" in err) == ("", True)
