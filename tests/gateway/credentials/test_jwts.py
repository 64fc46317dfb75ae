"""JWTs as access tokens over HTTP, signed with real keys."""

from __future__ import annotations

import json
import math
from pathlib import Path
from typing import Any
from unittest.mock import ANY

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from coterie.config.settings import ConfigError
from coterie.gateway.credentials.jwts import JwtIssuers
from coterie.gateway.credentials.principals import Principals, root_token
from coterie.node.pending import no_leader
from coterie.testing.local_node import LocalNode
from tests.gateway.conftest import Api, ApiResponse, MakeApi
from tests.polling import until
from tests.sessions import Session

SECRET = b"the secret of this cluster"

ISSUER = "https://issuer.example/realms/main"
POD = "system:serviceaccount:shop:mailer"
ROLE = f"main:{POD}"
NOW_S = 1_700_000_000
"""The time on which the nodes agree. The clock of this machine is years ahead of it."""


class Provider:
    """An issuer with one key for each algorithm, whose public keys are in a file."""

    def __init__(self, folder: Path, name: str = "main") -> None:
        self.file = folder / f"{name}.json"
        self.renew()

    def renew(self) -> None:
        """Replace the keys."""
        self.keys: dict[str, Any] = {
            "RS256": rsa.generate_private_key(public_exponent=65537, key_size=2048),
            "ES256": ec.generate_private_key(ec.SECP256R1()),
        }
        public = [
            jwt.get_algorithm_by_name(name).to_jwk(key.public_key(), as_dict=True) | {"kid": name}
            for name, key in self.keys.items()
        ]
        self.file.write_text(json.dumps({"keys": public}), encoding="utf-8")

    def sign(self, algorithm: str = "RS256", **changes: Any) -> str:
        """Return a JWT. A claim that is changed to None is left out."""
        claims = {"iss": ISSUER, "aud": ["coterie"], "sub": POD, "exp": NOW_S + 600} | changes
        claims = {key: value for key, value in claims.items() if value is not None}
        return jwt.encode(claims, self.keys[algorithm], algorithm, {"kid": algorithm})


class Node:
    """A node that accepts the JWTs of a provider."""

    def __init__(self, api: Api, issuer: JwtIssuers) -> None:
        self.api = api
        self.issuer = issuer

    async def call(self, token: str, call: str = "GET /v1/whoami", body: Any = None) -> ApiResponse:
        headers = {"Authorization": f"Bearer {token}"}
        return await self.api.call(*call.split(" "), body, headers=headers)

    async def set_role(self, role: str, *rights: str) -> None:
        got = await self.call(root_token(SECRET), f"PUT /v1/roles/{role}", {"rights": rights})
        assert got.status == 200, got.body


@pytest.fixture
def provider(tmp_path: Path) -> Provider:
    return Provider(tmp_path)


@pytest.fixture
async def node(make_api: MakeApi, provider: Provider) -> Node:
    issuer = JwtIssuers({"main": ISSUER}, "coterie", provider.file.parent)
    principals = Principals([SECRET], is_on=True, issuers=issuer)
    return Node(await make_api(LocalNode(wall_ms=NOW_S * 1000), principals=principals), issuer)


@pytest.mark.parametrize("algorithm", ["RS256", "ES256"])
async def test_the_subject_has_the_role_of_its_name(
    node: Node, provider: Provider, algorithm: str
) -> None:
    """Changes of the role take effect immediately."""
    token = provider.sign(algorithm)
    got = await node.call(token)
    assert (got.status, got.code) == (401, "access_token_invalid")
    assert f'there is no role "{ROLE}"' in got.body["detail"]
    await node.set_role(ROLE, "use locks/mail")
    assert (await node.call(token)).body == {
        "principal": ROLE,
        "roles": [ROLE],
        "rights": ["use locks/mail"],
        "expires_ms": ANY,
        "expires_soon": False,
    }
    session = Session.of(
        (await node.call(token, "POST /v1/sessions", {"ttl": "30s"})).body["session"]
    )
    for lock, status in (("mail", 200), ("other", 403)):
        got = await node.call(token, f"POST /v1/locks/{lock}/acquire", {"session": session})
        assert got.status == status
    assert (await node.call(root_token(SECRET), f"DELETE /v1/roles/{ROLE}")).status == 204
    assert (await node.call(token)).status == 401


@pytest.mark.parametrize("is_named", [True, False])
def test_a_jwt_needs_no_kid_if_its_issuer_has_one_key(provider: Provider, is_named: bool) -> None:
    public = json.loads(provider.file.read_text())["keys"][0]
    if not is_named:
        del public["kid"]
    provider.file.write_text(json.dumps({"keys": [public]}))
    issuers = JwtIssuers({"main": ISSUER}, "coterie", provider.file.parent)
    claims = {"iss": ISSUER, "aud": "coterie", "sub": POD, "exp": NOW_S}
    assert issuers.read(jwt.encode(claims, provider.keys["RS256"], "RS256"))[0] == ROLE
    with pytest.raises(ValueError, match="Unknown key"):
        issuers.read(jwt.encode(claims, provider.keys["RS256"], "RS256", {"kid": "retired"}))


def test_the_keys_are_utf_8_with_or_without_a_mark(provider: Provider) -> None:
    text = provider.file.read_text()
    provider.file.write_text(text, encoding="utf-8-sig")
    issuers = JwtIssuers({"main": ISSUER}, "coterie", provider.file.parent)
    for content, problem in ((text.encode("utf-16"), "is not UTF-8"), (b"[" * 100_000, "JWKS")):
        provider.file.write_bytes(content)
        with pytest.raises(ConfigError, match=problem):
            issuers.renew()
    assert issuers.read(provider.sign())[0] == ROLE


async def test_invalid_jwts_are_refused(node: Node, provider: Provider, tmp_path: Path) -> None:
    """The response contains the reason."""
    await node.set_role(ROLE, "admin *")
    (tmp_path / "other").mkdir()
    unsigned = jwt.encode({"iss": ISSUER, "sub": POD}, None, "none", {"kid": "RS256"})
    symmetric = jwt.encode({"iss": ISSUER, "sub": POD}, "x" * 32, "HS256", {"kid": "RS256"})
    head, claims, signature = provider.sign().split(".")
    for token, reason in (
        (provider.sign(exp=NOW_S - 60), "has expired"),
        (provider.sign(exp=None), 'missing the "exp" claim'),
        (provider.sign(exp=[]), "invalid JWT"),
        (provider.sign(exp=math.inf), 'invalid "exp" claim'),
        (provider.sign(exp=math.nan), 'invalid "exp" claim'),
        (provider.sign(nbf=NOW_S + 60), "not yet valid"),
        (provider.sign(nbf="soon"), 'invalid "nbf" claim'),
        (provider.sign(iat=NOW_S + 60), "not yet valid"),
        (provider.sign(iat={}), 'invalid "iat" claim'),
        (provider.sign(aud="other"), "Audience doesn't match"),
        (provider.sign(aud=None), 'missing the "aud" claim'),
        (provider.sign(iss="https://other.example"), "Unknown issuer"),
        (provider.sign(iss=None), "Unknown issuer"),
        (provider.sign(sub=None), 'missing the "sub" claim'),
        (provider.sign(sub=""), 'no role "main:"'),
        (provider.sign(sub="\ud800"), 'no role "main:?"'),
        (Provider(tmp_path / "other").sign(), "Signature verification failed"),
        (unsigned, "alg value is not allowed"),
        (symmetric, "alg value is not allowed"),
        (jwt.encode({"iss": ISSUER}, provider.keys["RS256"], "RS256"), "Unknown key"),
        (f"{head}.{claims}x.{signature}", "invalid JWT"),
        (f"{head}.{claims}", "Not enough segments"),
        ("x", "Not enough segments"),
    ):
        got = await node.call(token)
        assert (got.status, got.code) == (401, "access_token_invalid"), reason
        assert reason in got.body["detail"]


async def test_an_issuer_cannot_act_for_the_clients_of_another(
    make_api: MakeApi, provider: Provider, tmp_path: Path
) -> None:
    other = Provider(tmp_path, "other")
    issuers = JwtIssuers({"main": ISSUER, "other": "https://other.example"}, "coterie", tmp_path)
    node = Node(
        await make_api(principals=Principals([SECRET], is_on=True, issuers=issuers)), issuers
    )
    await node.set_role(ROLE, "admin *")
    await node.set_role("other:ann", "read *")
    assert (await node.call(provider.sign())).body["principal"] == ROLE
    assert (await node.call(other.sign())).status == 401
    for subject, status in (("ann", 200), (POD, 401), (ROLE, 401)):
        token = other.sign(iss="https://other.example", sub=subject)
        assert (await node.call(token)).status == status


async def test_the_built_in_roles_are_not_for_names(node: Node, provider: Provider) -> None:
    """Otherwise, a user whom the issuer calls "admin" could do everything."""
    for name in ("admin", "reader", "root"):
        assert (await node.call(provider.sign(sub=name))).status == 401


@pytest.mark.parametrize("years", [0, 100], ids=["machine ahead", "machine behind"])
async def test_a_jwt_expires_by_the_time_of_the_cluster(
    node: Node, provider: Provider, years: int
) -> None:
    """Also if the node has cached its principal. The clock of the issuer may differ by two seconds."""
    await node.set_role(ROLE, "read *")
    local = node.api.node
    local.pass_without_leader(years * 365 * 86_400_000)
    now_s = local.wall_ms() // 1000
    token = provider.sign(iat=now_s + 2, nbf=now_s + 2, exp=now_s + 60)
    for ms in (0, 61_999):
        local.pass_without_leader(ms)
        assert (await node.call(token)).status == 200
    local.pass_without_leader(1)
    got = await node.call(token)
    assert (got.status, "has expired" in got.body["detail"]) == (401, True)


async def test_a_node_without_a_leader_does_not_judge_the_time(
    node: Node, provider: Provider
) -> None:
    """It may have just started with a wrong clock. After a 401, its clients would not try another node."""
    node.api.node.fail_with = no_leader(definite=True)
    for token in provider.sign(exp=NOW_S - 60), provider.sign(nbf=NOW_S + 60):
        assert (await node.call(token)).code == "no_leader"


async def test_a_wait_ends_when_its_key_is_removed(node: Node, provider: Provider) -> None:
    await node.set_role(ROLE, "use jobs")
    waiting = node.api.start(node.call(provider.sign(), "POST /v1/tubes/t/reserve?wait=1h"))
    await until(lambda: node.api.node.parked)
    provider.renew()
    node.issuer.renew()
    assert (await waiting).code == "withdrawn"


async def test_renewed_keys_replace_the_old_ones(node: Node, provider: Provider) -> None:
    """A file that cannot be used is reported each time, and changes nothing."""
    await node.set_role(ROLE, "read *")
    old = provider.sign()
    assert (await node.call(old)).status == 200
    assert not node.issuer.renew()
    for text in (
        "",
        "[]",
        "{}",
        '{"keys": [{"kty": "RSA", "n": 1, "e": 1}]}',
        '{"keys": [{"kty": "oct", "k": "AAAA"}]}',
    ):
        provider.file.write_text(text, encoding="utf-8")
        with pytest.raises(ConfigError, match="expected a readable JWKS file"):
            node.issuer.renew()
        with pytest.raises(ConfigError):
            node.issuer.renew()
    assert (await node.call(old)).status == 200
    provider.renew()
    assert node.issuer.renew()
    assert (await node.call(old)).status == 401
    assert (await node.call(provider.sign())).status == 200
