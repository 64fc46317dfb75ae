"""The rates and the group limits that an app declares for its tubes."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from coterie import App
from coterie.client.functions.app import declarations_of
from coterie.client.functions.declarations import apply_and_describe
from coterie.testing import ProcessCluster
from tests.client.functions.test_app import burst, using

pytestmark = pytest.mark.usefixtures("coterie")


def version(**settings: Any) -> App:
    """Return a version of an app that declares these settings for the tube "mail"."""
    app = App("shop")
    app.job(tube="mail", name="send")(lambda: None)
    if settings:
        app.tube("mail", **settings)
    return app


def apply(app: App) -> list[str]:
    return [*apply_and_describe(declarations_of(app, app.client), dry_run=False)]


def limits(app: App) -> tuple[object, ...]:
    tube = app.client.tube("mail").show()
    rate = tube.rate and (tube.rate.limit, tube.rate.per_ms)
    return rate, tube.group_limit, tube.failed_blocks_group


def test_a_worker_creates_a_missing_limit_and_changes_none(
    caplog: pytest.LogCaptureFixture,
) -> None:
    old, new = version(rate=100, per="1m", group_limit=1), version(rate=5, group_limit=None)
    burst(old)
    burst(new)
    assert limits(old) == ((100, 60_000), 1, False)
    assert [message.partition(";")[0] for message in caplog.messages] == [
        'group limit "mail" is no longer in the code, but still in the cluster',
        'rate "mail" is changed in the code, but not in the cluster',
    ]
    assert apply(new) == ['Removed group limit "mail"', 'Changed rate "mail"']
    burst(old)
    assert limits(old) == ((5, 1_000), None, True)
    assert apply(new) == ["No changes"]


def test_apply_changes_only_the_settings_that_the_code_names() -> None:
    app = version()
    app.client.tube("mail").configure(rate=7, group_limit=1, keep="1h")
    assert apply(app) == ["No changes"]
    assert apply(version(rate=None)) == ['Removed rate "mail"']
    assert limits(app) == (None, 1, True)
    app.client.tube("mail").configure(rate=7)
    assert apply(version(group_limit=2)) == ['Changed group limit "mail"']
    assert limits(app) == ((7, 1_000), 2, False)
    assert app.client.tube("mail").show().keep_ms == 3_600_000


@pytest.mark.parametrize(
    ("options", "expected"), [({}, [0, 1]), ({"failed_blocks_group": True}, [0])]
)
def test_a_failed_job_blocks_its_group_only_if_the_app_asks(
    options: dict[str, Any], expected: list[int]
) -> None:
    app, started = App("shop"), []
    app.tube("shop", group_limit=1, **options)

    @app.job
    def book(number: int) -> float:
        started.append(number)
        return 1 / number

    book.put_many([(0,), (1,)], groups=["ann", "ann"])
    burst(app)
    assert started == expected


def test_put_many_takes_a_group_for_each_call() -> None:
    app = App("shop")
    send = app.job(name="send")(lambda: None)
    puts = send.using(group="rest").put_many([(), ()], groups=["ann", None])
    puts += asyncio.run(send.aput_many([(), ()], groups=[None, "bob"]))
    tube = app.client.tube("shop")
    assert [tube.job(put.job).group for put in puts] == ["ann", "rest", None, "bob"]
    with pytest.raises(ValueError, match="groups"):
        send.put_many([(), ()], groups=["ann"])
    with pytest.raises(TypeError, match="groups: str; pass a list"):
        send.put_many([(), ()], groups="ab")
    assert tube.show().total_jobs == 4


@pytest.mark.parametrize(
    ("name", "settings", "text"),
    [
        ("", {"rate": 1}, "invalid tube"),
        ("sms", {}, "app.client.tube"),
        ("sms", {"rate": 0}, "invalid rate: 0"),
        ("sms", {"rate": "10/m"}, "invalid rate: '10/m'"),
        ("sms", {"rate": 1, "per": 0}, "per"),
        ("sms", {"rate": None, "per": "1m"}, "per needs a rate"),
        ("sms", {"group_limit": True}, "invalid group_limit"),
        ("sms", {"rate": 1, "failed_blocks_group": True}, "needs a group_limit"),
        ("sms", {"group_limit": 1, "failed_blocks_group": "no"}, "invalid failed_blocks_group"),
        ("mail", {"group_limit": 1}, 'already declares the tube "mail"'),
    ],
)
def test_a_mistake_is_an_error_at_the_import(
    name: str, settings: dict[str, Any], text: str
) -> None:
    with pytest.raises(ValueError, match=text):
        version(rate=1).tube(name, **settings)


@pytest.mark.coterie_nodes(1)
@pytest.mark.coterie_access(True)
def test_a_limit_needs_the_right_admin(
    coterie_fresh_cluster: ProcessCluster, caplog: pytest.LogCaptureFixture
) -> None:
    app = App("team-a/shop")
    app.job(name="report", cron="@daily")(lambda: None)
    app.tube("team-a/shop", rate=1)
    with using(coterie_fresh_cluster, "use */team-a/"):
        burst(app)
        assert len(app.client.schedules("team-a/")) == 1
    assert 'cannot create rate "team-a/shop"' in caplog.text
    with using(coterie_fresh_cluster, "admin */team-a/"):
        assert apply(app) == ['Created rate "team-a/shop"']
