"""Access control of fronts: the rights of a role, and tokens as passwords of PostgreSQL users."""

from __future__ import annotations

import json
from dataclasses import replace

import psycopg
import pytest

from coterie.api.access import SetRole
from coterie.fronts.beanstalkd.server import BeanstalkdFront
from coterie.fronts.postgres.front import PostgresFront
from coterie.fronts.postgres.functions import parse_columns
from coterie.fronts.sessionlock.http import SessionLockFront
from coterie.fronts.shared.node_client import NodeClient
from coterie.gateway.auth.access import FrontGuard
from coterie.gateway.auth.principals import Principals, rights_of, root_token
from coterie.testing.local_node import LocalNode
from tests.fronts.asking import asking, started
from tests.fronts.beanstalkd_client import BeanstalkClient
from tests.fronts.context import context_of
from tests.fronts.test_postgres import HOST, connected, one


async def test_clients_of_a_front_have_the_rights_of_a_role() -> None:
    """Other commands and reads are refused."""
    node = LocalNode()
    node.carry_out(SetRole("legacy", ("use jobs/mail",)))
    guard = FrontGuard(node, lambda access: rights_of(access, ["legacy"]))
    client = NodeClient(node, guard=guard, kind="jobs")
    front = BeanstalkdFront(replace(context_of(node), client=client), job_bytes_max=100)
    await front.start(HOST, 0)
    beanstalk = await BeanstalkClient.to(*front.addresses[0])
    try:
        assert await beanstalk.ask("use other") == "USING other"
        assert await beanstalk.ask("put 0 0 60 1", "x") == "INTERNAL_ERROR"
        assert await beanstalk.ask("list-tubes") == "INTERNAL_ERROR"
        assert not node.machine.jobs.store.jobs
        assert await beanstalk.ask("use mail") == "USING mail"
        assert await beanstalk.ask("put 0 0 60 1", "x") == "INSERTED 1"
        assert await beanstalk.ask("watch mail") == "WATCHING 2"
        assert await beanstalk.ask("ignore default") == "WATCHING 1"
        assert await beanstalk.reserve() == 1
        assert await beanstalk.ask("delete 1") == "DELETED"
    finally:
        await beanstalk.close()
        await front.stop(1.0)


async def test_session_lock_over_http_reports_a_missing_right() -> None:
    """With status 403, and the same SQLSTATE as for PostgreSQL drivers."""
    node = LocalNode()
    node.carry_out(SetRole("legacy", ("use tasks/mail",)))
    client = NodeClient(node, guard=FrontGuard(node, lambda access: rights_of(access, ["legacy"])))
    async with asking(SessionLockFront(replace(context_of(node), client=client)), node) as api:
        tasks = {"tasks": [{"id": 1}]}
        assert (await api.call("POST", "/mail/add_tasks", json=tasks)).status == 204
        refused = await api.call("POST", "/other/add_tasks", json=tasks)
        assert (refused.status, json.loads(refused.body)["sqlstate"]) == (403, "42501")


async def test_the_password_of_a_postgres_user_is_a_token() -> None:
    """Only valid tokens are accepted, and each has its own rights."""
    node, secret = LocalNode(), b"a secret of tests"
    principals = Principals([secret], is_on=True)

    def sign_in(token: str) -> NodeClient:
        guard = FrontGuard(node, lambda access: principals.find(access, f"Bearer {token}").rights)
        guard(None, "", "")
        return NodeClient(node, guard=guard, kind="tasks")

    context = replace(context_of(node), sign_in=sign_in)
    front = PostgresFront(context, parse_columns("id bigint, data text"))
    async with started(front):
        for password in ("", "wrong"):
            with pytest.raises(psycopg.OperationalError, match="password"):
                await connected(front, password=password)
        db = await connected(front, password=root_token(secret))
        assert isinstance(await one(db, "SELECT start_session()"), int)
        await db.close()
