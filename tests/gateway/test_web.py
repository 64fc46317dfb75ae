"""The header fields of responses."""

from __future__ import annotations

from tests.gateway.conftest import Api, MakeApi

COMMON = {
    "Server": "Coterie",
    "Cache-Control": "no-store",
    "X-Content-Type-Options": "nosniff",
}


async def test_the_fields_of_a_response(api: Api) -> None:
    got = await api.post("/v1/sessions", {"ttl": "1s"})
    fields = dict(got.headers)
    assert fields.pop("Date")
    assert fields == COMMON | {
        "Content-Type": "application/json",
        "Content-Length": str(len(got.raw)),
        "Coterie-Cluster": api.node.cluster_id,
        "Coterie-Index": str(api.node.applied_index),
        "Coterie-Token": str(got.body["token"]),
        "Location": f"/v1/sessions/{got.body['id']}",
    }


async def test_an_empty_response_has_neither_type_nor_length(api: Api) -> None:
    got = await api.close_session(await api.open())
    assert (got.status, [name for name in got.headers if name.startswith("Content-")]) == (204, [])


async def test_a_problem_has_retry_after(make_api: MakeApi) -> None:
    """If its kind has a delay."""
    api = await make_api(requests_max=0)
    got = await api.post("/v1/sessions", {"ttl": "1s"}, as_cbor=True)
    assert got.headers["Content-Type"] == "application/problem+cbor"
    assert got.headers["Retry-After"] == "1"
