"""The decisions of one call, without a socket."""

from __future__ import annotations

import json
import random
from unittest.mock import ANY

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coterie.client.rpc.blocking import BlockingClient
from coterie.client.rpc.connection import Connection
from coterie.client.rpc.requests import Request, Response, path_of
from coterie.client.rpc.retry import (
    OVERDUE_MS_MIN,
    Call,
    Done,
    Endpoints,
    Failed,
    FailureKind,
    Pause,
    Policy,
    Send,
    Step,
    error_of,
    is_refusal,
    parse_endpoints,
    problem_in,
)
from coterie.errors import (
    ConnectionLost,
    CoterieError,
    Definite,
    Indefinite,
    Internal,
    NoLeader,
    NotSupported,
    Overloaded,
    Refused,
    SessionExpired,
    ShuttingDown,
    Timeout,
)

POLICY = Policy(attempt_ms=1_000, connect_ms=200, pause_first_ms=10, pause_most_ms=500)
WRITE = Request("POST", "/v1/locks/a/acquire", {"session": "s"}, key="k1")
KEYLESS = Request("POST", "/v1/cluster/transfer", {})
READ = Request("GET", "/v1/locks/a")


class ConstantBackoff:
    """Pauses of one length."""

    def next_ms(self) -> int:
        """Return the same pause each time."""
        return 10


class SequentialCall:
    """A call whose attempts do not overlap."""

    def __init__(self, call: Call, sent: Send) -> None:
        self.call = call
        self._sent = sent

    def answered(self, status: int, headers: dict[str, str], body: bytes, now_ms: int) -> Step:
        """Report an HTTP response."""
        return self._next(self.call.answered(self._sent, status, headers, body, now_ms))

    def failed(self, how: FailureKind, why: str, now_ms: int) -> Step:
        """Report a failure."""
        return self._next(self.call.failed(self._sent, how, why, now_ms))

    def resumed(self, now_ms: int) -> Step:
        """Report the end of a pause."""
        return self._next(self.call.resumed(now_ms))

    def _next(self, step: Step) -> Step:
        if isinstance(step, Send):
            self._sent = step
        return step


def begun(
    request: Request = WRITE, urls: str = "a:1,b:1,c:1", deadline_ms: int = 10_000
) -> tuple[SequentialCall, Send]:
    """Return a call at time 0 and its first step."""
    call = Call(request, Endpoints(parse_endpoints(urls)), POLICY, deadline_ms, ConstantBackoff())
    step = call.begin(0)
    assert isinstance(step, Send)
    return SequentialCall(call, step), step


def problem(code: str, *, definite: bool = True, retryable: bool = True, **reason: object) -> bytes:
    """Return the bytes of a problem document."""
    words = {"detail": f"{code}!", "code": code, "definite": definite, "retryable": retryable}
    return json.dumps(words | reason).encode()


def error_in(step: Step) -> CoterieError:
    """Return the error of a failed call."""
    assert isinstance(step, Failed)
    return step.error


class TestSending:
    """The content of a `Send` step."""

    def test_a_send_has_the_body_the_key_and_the_time_limits(self) -> None:
        """All that the client needs for the request."""
        _, step = begun()
        assert (step.endpoint, step.request, step.body) == ("http://a:1", WRITE, b'{"session":"s"}')
        assert step.headers == {
            "Accept": "application/json",
            "Content-Type": "application/json",
            "Idempotency-Key": "k1",
        }
        assert (step.connect_ms, step.timeout_ms, step.sent_ms, step.pause_ms) == (
            200,
            1_000,
            0,
            OVERDUE_MS_MIN,
        )

    def test_a_request_without_a_body_has_no_content_type(self) -> None:
        """And no key if the request has none."""
        _, step = begun(READ)
        assert (step.headers, step.body) == ({"Accept": "application/json"}, None)

    def test_the_wait_of_a_long_poll_is_added_to_the_time_limit(self) -> None:
        """The deadline still applies."""
        poll = Request("POST", "/v1/locks/a/acquire", {}, key="k", wait_ms=30_000)
        assert begun(poll, deadline_ms=90_000)[1].timeout_ms == 31_000
        assert begun(poll, deadline_ms=20_000)[1].timeout_ms == 20_000

    def test_one_attempt_leaves_time_for_the_others(self) -> None:
        """A node may accept the connection and never respond."""
        call, step = begun(deadline_ms=1_600)
        assert step.timeout_ms == 800
        second = call.failed("late", "no answer", 800)
        assert isinstance(second, Send)
        assert second.timeout_ms == 500
        third = call.failed("late", "no answer", 1_300)
        assert isinstance(third, Send)
        assert third.timeout_ms == 300
        # A request that cannot be repeated gets the whole time.
        assert begun(KEYLESS, deadline_ms=900)[1].timeout_ms == 900
        assert begun(WRITE, "a:1", deadline_ms=900)[1].timeout_ms == 900

    def test_nothing_is_sent_after_the_deadline(self) -> None:
        """The error is definite."""
        call = Call(WRITE, Endpoints(["http://a:1"]), POLICY, 0, ConstantBackoff())
        error = error_in(call.begin(0))
        assert (error.definite, error.code) == (True, "deadline")


class TestOverdue:
    """If a node does not respond soon, the next one is asked as well."""

    def test_the_next_nodes_get_the_same_key(self) -> None:
        """Each is asked once."""
        one, first = begun()
        call = one.call
        second, third = call.resumed(300), call.resumed(600)
        assert isinstance(second, Send)
        assert isinstance(third, Send)
        assert [first.endpoint, second.endpoint, third.endpoint] == [
            "http://a:1",
            "http://b:1",
            "http://c:1",
        ]
        assert first.headers == second.headers == third.headers
        assert call.resumed(900) == Pause(None)

    def test_the_first_response_counts_and_its_node_becomes_the_current_one(self) -> None:
        """The slow node may have applied the request, from time 0 on."""
        endpoints = Endpoints(parse_endpoints("a:1,b:1,c:1"))
        call = Call(WRITE, endpoints, POLICY, 10_000, ConstantBackoff())
        call.begin(0)
        second = call.resumed(300)
        assert isinstance(second, Send)
        assert call.answered(second, 200, {}, b"{}", 310) == Done(
            Response(200, {}, None, "http://b:1", 0, 300)
        )
        assert endpoints.current == "http://b:1"

    def test_other_nodes_are_asked_again_while_one_is_silent(self) -> None:
        """They have no leader yet, because the silent node was the leader."""
        call = begun()[0].call
        sent = call.resumed(300)
        for endpoint in ("http://b:1", "http://c:1"):
            assert isinstance(sent, Send)
            assert sent.endpoint == endpoint
            sent = call.answered(sent, 503, {}, problem("no_leader"), 310)
        assert sent == Pause(10)
        again = call.resumed(320)
        assert isinstance(again, Send)
        assert again.endpoint == "http://b:1"

    def test_a_silent_node_may_still_apply_the_request(self) -> None:
        """Failures of the other nodes are therefore not definite."""
        one, first = begun(urls="a:1,b:1", deadline_ms=1_000)
        call = one.call
        second = call.resumed(300)
        assert isinstance(second, Send)
        assert call.failed(second, "unsent", "refused", 995) == Pause(None)
        assert not error_in(call.failed(first, "late", "no answer", 1_000)).definite
        call = begun()[0].call
        second = call.resumed(300)
        assert isinstance(second, Send)
        strange = error_in(call.answered(second, 400, {}, problem("bad_request"), 310))
        assert not strange.definite

    @pytest.mark.parametrize(
        "request_", [KEYLESS, Request("POST", "/v1/x", {}, key="k", wait_ms=5_000)]
    )
    def test_some_requests_are_sent_to_one_node_only(self, request_: Request) -> None:
        """Those that cannot be repeated, and those that wait."""
        assert begun(request_)[1].pause_ms is None

    def test_no_more_requests_are_sent_if_all_nodes_are_slow(self) -> None:
        """They would make the nodes slower."""
        endpoints = Endpoints(parse_endpoints("a:1,b:1"))
        for took_ms in (400, 500):
            endpoints.answered("http://a:1", (), took_ms)
        assert 1_600 < endpoints.overdue_ms < 2_000


class TestSuccess:
    """A successful response."""

    def test_a_response_has_the_body_the_index_and_both_times(self) -> None:
        """The sending times differ after a repeat."""
        call, _ = begun()
        call.failed("lost", "reset", 5)
        step = call.answered(200, {"Coterie-Index": "17"}, b'{"token": 3}', 9)
        assert step == Done(Response(200, {"token": 3}, 17, "http://b:1", 0, 5, None, ANY))

    def test_attempts_without_effect_do_not_count_as_the_first(self) -> None:
        """Such as those to a cluster without a leader."""
        call, _ = begun()
        call.failed("unsent", "refused", 5)
        call.answered(503, {}, problem("no_leader"), 6_000)
        step = call.answered(200, {}, b"{}", 6_010)
        assert step == Done(Response(200, {}, None, "http://c:1", 6_000, 6_000))

    def test_a_response_may_be_empty(self) -> None:
        """Such as one with status 204. An invalid index counts as none."""
        call, _ = begun()
        step = call.answered(204, {"Coterie-Index": "x"}, b"", 1)
        assert step == Done(Response(204, {}, None, "http://a:1", 0, 0))

    def test_an_invalid_success_is_an_indefinite_error(self) -> None:
        """It may come from a proxy. The next node gets the same key."""
        call, _ = begun(urls="a:1")
        assert isinstance(call.answered(200, {}, b"<html>", 1), Pause)
        for body in (b"[1]", b'{"a":"\xe9"}'):
            call, _ = begun(KEYLESS)
            assert error_in(call.answered(200, {}, body, 1)).code == "bad_answer"


class TestRepeating:
    """Which failures are retried, where and when."""

    def test_the_next_node_is_asked_immediately_if_one_is_unreachable(self) -> None:
        """There is a pause after all of them have failed."""
        call, _ = begun()
        second = call.failed("unsent", "refused", 1)
        third = call.failed("unsent", "refused", 2)
        pause = call.failed("unsent", "refused", 3)
        again = call.resumed(13)
        assert [getattr(step, "endpoint", None) for step in (second, third, pause, again)] == [
            "http://b:1",
            "http://c:1",
            None,
            "http://a:1",
        ]
        assert pause == Pause(10)

    def test_repeats_have_the_same_key_and_body(self) -> None:
        """They take effect only once."""
        call, first = begun()
        second = call.failed("lost", "reset", 1)
        assert isinstance(second, Send)
        assert (second.headers, second.body) == (first.headers, first.body)

    def test_a_write_without_a_key_is_not_repeated_if_it_may_have_taken_effect(self) -> None:
        """It is repeated after failures that certainly prevented it."""
        call, _ = begun(KEYLESS)
        assert isinstance(call.failed("unsent", "refused", 1), Send)
        error = error_in(call.failed("lost", "reset", 2))
        assert isinstance(error, ConnectionLost)
        assert not error.definite

    def test_repeatable_requests_need_no_key(self) -> None:
        """Such as reads."""
        for request in (READ, Request("POST", "/v1/sessions/s/keepalive", is_repeatable=True)):
            assert isinstance(begun(request)[0].failed("late", "slow", 1), Send)

    def test_the_next_node_is_asked_if_one_has_no_leader(self) -> None:
        """Retry-After applies when all nodes have responded."""
        call, _ = begun(urls="a:1,b:1")
        headers = {"Retry-After": "1"}
        assert isinstance(call.answered(503, headers, problem("no_leader"), 1), Send)
        assert call.answered(503, headers, problem("no_leader"), 2) == Pause(500)

    def test_a_refusal_is_not_repeated_even_if_it_is_retryable(self) -> None:
        """The caller decides whether to request a held lock again."""
        call, _ = begun()
        body = problem("lock_held", holder="other", held_for_ms=7)
        error = error_in(call.answered(409, {}, body, 1))
        assert isinstance(error, Refused)
        assert (error.code, error.status, error.retryable) == ("lock_held", 409, True)
        assert error.reason == {"holder": "other", "held_for_ms": 7}

    def test_an_internal_error_is_not_repeated(self) -> None:
        """The outcome is unknown, and the error would occur again."""
        call, _ = begun()
        error = error_in(call.answered(500, {}, problem("internal", definite=False), 1))
        assert isinstance(error, Indefinite)

    def test_the_deadline_ends_the_repeats(self) -> None:
        """No pause lasts longer than the deadline."""
        call, _ = begun(urls="a:1", deadline_ms=20)
        assert call.failed("unsent", "refused", 5) == Pause(10)
        assert isinstance(call.resumed(15), Send)
        assert error_in(call.failed("unsent", "refused", 16)).code == "unreachable"

    def test_no_more_attempts_are_made_than_allowed(self) -> None:
        """Even if there are other nodes and time is left."""
        endpoints = Endpoints(parse_endpoints("a:1,b:1,c:1"))
        policy = Policy(attempts_max=2)
        first = (call_ := Call(READ, endpoints, policy, 10_000, ConstantBackoff())).begin(0)
        assert isinstance(first, Send)
        call = SequentialCall(call_, first)
        assert isinstance(call.failed("unsent", "refused", 1), Send)
        assert isinstance(call.failed("unsent", "refused", 2), Failed)

    def test_a_pause_beyond_the_deadline_ends_with_the_last_error(self) -> None:
        """Nothing is sent after the deadline."""
        call, _ = begun(urls="a:1", deadline_ms=20)
        call.answered(503, {}, problem("no_leader"), 1)
        assert isinstance(error_in(call.resumed(25)), NoLeader)


class TestDefiniteErrors:
    """Whether a failed call certainly had no effect."""

    def test_only_definite_failures_make_a_definite_call(self) -> None:
        """All nodes have refused the connection."""
        call, _ = begun(urls="a:1", deadline_ms=5)
        assert error_in(call.failed("unsent", "refused", 1)).definite

    def test_one_indefinite_attempt_makes_the_call_indefinite(self) -> None:
        """The last attempt certainly failed, but an earlier one may have succeeded."""
        call, _ = begun(urls="a:1,b:1", deadline_ms=5)
        call.failed("lost", "reset", 1)
        error = error_in(call.answered(503, {}, problem("no_leader"), 2))
        assert isinstance(error, Timeout)
        assert "an earlier attempt may have succeeded" in error.detail

    def test_a_refusal_by_the_cluster_is_final(self) -> None:
        """With the same key, it is the response to the first attempt."""
        call, _ = begun()
        call.failed("lost", "reset", 1)
        error = error_in(call.answered(409, {}, problem("lock_held"), 2))
        assert (error.definite, error.code) == (True, "lock_held")

    @pytest.mark.parametrize("code", ["upgrade_not_finished", "access_token_invalid", "too_large"])
    def test_a_refusal_by_one_node_is_not_final(self, code: str) -> None:
        """The first attempt may have reached a node with another feature level or other settings."""
        call, _ = begun()
        call.failed("lost", "reset", 1)
        assert not error_in(call.answered(409, {}, problem(code), 2)).definite

    @pytest.mark.parametrize("status", [302, 403, 404, 429])
    def test_a_refusal_by_a_proxy_is_not_final(self, status: int) -> None:
        """The first attempt may have reached a node."""
        call, _ = begun()
        call.failed("lost", "reset", 1)
        assert isinstance(call.answered(status, {}, b"<html>", 2), Send)
        error = error_in(call.answered(status, {}, b"<html>", 10_000))
        assert isinstance(error, Timeout)
        assert f"responded with {status}" in error.detail
        # Without an earlier attempt, the refusal is definite.
        call, _ = begun()
        assert error_in(call.answered(status, {}, b"<html>", 10_000)).definite

    @pytest.mark.parametrize("request_", [WRITE, KEYLESS])
    @pytest.mark.parametrize("code", ["no_leader", "shutting_down", "overloaded", "not_ready"])
    def test_the_class_of_an_error_agrees_with_definite(self, request_: Request, code: str) -> None:
        """For example if a node shuts down during the request."""
        call, _ = begun(request_, urls="a:1", deadline_ms=5)
        error = error_in(call.answered(503, {}, problem(code, definite=False), 2))
        assert isinstance(error, Indefinite)
        assert (error.definite, error.code, error.detail) == (False, code, f"{code}!")

    def test_a_failed_read_keeps_its_error(self) -> None:
        """It cannot have taken effect."""
        call, _ = begun(READ, urls="a:1,b:1", deadline_ms=5)
        call.failed("lost", "reset", 1)
        assert isinstance(error_in(call.failed("unsent", "refused", 2)), Definite)

    @pytest.mark.parametrize(
        ("status", "code", "definite", "kind"),
        [
            (503, "no_leader", True, NoLeader),
            (503, "no_leader", False, NoLeader),
            (503, "overloaded", True, Overloaded),
            (503, "shutting_down", True, ShuttingDown),
            (504, "timeout", False, Timeout),
            (504, "timeout", True, Timeout),
            (410, "session_expired", True, SessionExpired),
            (501, "not_supported", True, NotSupported),
            (500, "internal", False, Internal),
        ],
    )
    def test_problem_documents_become_errors(
        self, status: int, code: str, definite: bool, kind: type[CoterieError]
    ) -> None:
        """The problem document determines the class, and whether the error is definite."""
        document = {"code": code, "definite": definite, "retryable": False, "title": "t"}
        error = error_of(status, document, "http://a:1")
        assert (type(error), error.code, error.detail) == (kind, code, "t")
        assert (error.definite, error.retryable) == (definite, False)

    def test_an_error_is_indefinite_by_default(self) -> None:
        """A missing or invalid `definite` never makes an error definite."""
        assert not error_of(503, {"code": "no_leader"}, "http://a:1").definite
        assert not error_of(503, {"code": "no_leader", "definite": 1}, "http://a:1").definite

    def test_without_a_problem_document_the_status_decides(self) -> None:
        """A proxy with status 502 may have forwarded the request, but not one with 404."""
        assert not error_of(502, None, "http://a:1").definite
        assert not error_of(408, None, "http://a:1").definite
        refused = error_of(404, None, "http://a:1")
        assert not isinstance(refused, Refused)
        assert (refused.definite, refused.retryable, refused.code) == (True, True, "http_404")
        for body in (b"<html>", b'{"message":"caf\xe9"}', b'{"code":7}', b'{"code":"NotFound"}'):
            assert problem_in(body) is None


class TestEndpoints:
    """The nodes of a client."""

    def test_all_calls_use_the_same_node(self) -> None:
        """After a failure, all of them use the next one."""
        endpoints = Endpoints(["a", "b", "c"])
        endpoints.failed("a")
        endpoints.failed("a")
        assert endpoints.current == "b"

    @pytest.mark.parametrize(
        ("text", "urls"),
        [
            ("127.0.0.1:7101", ("http://127.0.0.1:7101",)),
            ("a:1, b:2 c:3,a:1", ("http://a:1", "http://b:2", "http://c:3")),
            ("http://a:1/", ("http://a:1",)),
            ("https://a", ("https://a",)),
            ("[::1]:5", ("http://[::1]:5",)),
        ],
    )
    def test_endpoints_may_be_addresses_or_urls(self, text: str, urls: tuple[str, ...]) -> None:
        """Separated by commas or spaces."""
        assert parse_endpoints(text) == urls

    @pytest.mark.parametrize("text", ["", " , ", "host", ":80", "a:b", "a:99999", "ftp://a:1"])
    def test_an_invalid_endpoint_is_rejected(self, text: str) -> None:
        """The message has a valid example."""
        with pytest.raises(ValueError, match=r"expected host:port such as 127\.0\.0\.1:7101"):
            parse_endpoints(text)

    def test_an_empty_list_of_endpoints_is_rejected(self) -> None:
        """The message has a valid example."""
        with pytest.raises(ValueError, match="no endpoint"):
            Endpoints([])

    def test_names_are_quoted(self) -> None:
        """A name may contain slashes."""
        assert path_of("locks", "a/b ü", "acquire") == "/v1/locks/a%2Fb%20%C3%BC/acquire"


EVENTS = st.one_of(
    st.tuples(st.just("broke"), st.sampled_from(["unsent", "lost", "late"])),
    st.tuples(
        st.sampled_from([200, 204, 400, 404, 408, 409, 410, 429, 500, 502, 503, 504]),
        st.sampled_from(
            [
                b"",
                b"{}",
                b"junk",
                problem("no_leader"),
                problem("timeout", definite=False),
                problem("lock_held"),
            ]
        ),
    ),
)


@given(
    request=st.sampled_from([WRITE, KEYLESS, READ]),
    events=st.lists(EVENTS, max_size=12),
    gap_ms=st.integers(0, 700),
)
def test_a_call_ends_with_the_right_error(
    request: Request, events: list[tuple[object, object]], gap_ms: int
) -> None:
    """For all sequences: no repeat of a write without a key, and no definite error after an attempt that may have taken effect."""
    call, step = begun(request, deadline_ms=2_000)
    now_ms, is_open, end = 0, False, step
    for what, detail in events:
        now_ms += gap_ms
        if what == "broke":
            is_open = is_open or detail != "unsent"
            end = call.failed(detail, "why", now_ms)  # type: ignore[arg-type]
        else:
            assert isinstance(what, int)
            assert isinstance(detail, bytes)
            sure = b'"definite": true' in detail
            unsure = b'"definite": false' in detail
            is_refused = 400 <= what < 500 and what != 408 and not unsure
            is_strangers = b'"code"' not in detail
            is_open = is_open or not (is_refused or sure or what < 300)
            end = call.answered(what, {}, detail, now_ms)
            if is_refused and not is_strangers:
                assert isinstance(end, Failed)
                assert end.error.definite
                return
        if isinstance(end, Pause):
            assert end.pause_ms is not None
            now_ms += end.pause_ms
            assert now_ms < 2_000 + gap_ms
            end = call.resumed(now_ms)
        if isinstance(end, Send):
            assert 0 < end.timeout_ms <= 2_000 - now_ms
            if is_open:
                assert request.may_repeat
            continue
        if isinstance(end, Failed) and is_open and request is not READ:
            assert isinstance(end.error, Indefinite)
            assert not end.error.definite
        return


@given(
    request=st.sampled_from([WRITE, KEYLESS, READ]),
    events=st.lists(st.tuples(st.integers(0, 3), EVENTS), max_size=20),
    gap_ms=st.integers(0, 700),
)
def test_a_call_with_overlapping_attempts_ends_with_the_right_error(
    request: Request, events: list[tuple[int, tuple[object, object]]], gap_ms: int
) -> None:
    """For all orders in which the attempts end."""
    call = Call(
        request, Endpoints(parse_endpoints("a:1,b:1,c:1")), POLICY, 2_000, ConstantBackoff()
    )
    step, now_ms, is_open = call.begin(0), 0, False
    going: list[Send] = []
    for which, (what, detail) in events:
        if isinstance(step, Send):
            assert 0 < step.timeout_ms <= 2_000 - now_ms
            assert not going or request.may_overlap
            assert step.endpoint not in [other.endpoint for other in going]
            going.append(step)
        assert isinstance(step, Send | Pause)
        if which >= len(going) and step.pause_ms is not None:
            now_ms += step.pause_ms
            step = call.resumed(now_ms)
        elif what == "broke":
            now_ms += gap_ms
            is_open |= detail != "unsent"
            step = call.failed(going.pop(which % len(going)), detail, "why", now_ms)  # type: ignore[arg-type]
        else:
            assert isinstance(what, int)
            assert isinstance(detail, bytes)
            now_ms += gap_ms
            step = call.answered(going.pop(which % len(going)), what, {}, detail, now_ms)
            if isinstance(step, Failed) and what < 500 and b'"code"' in detail:
                return
            is_open |= what >= 500 and b'"definite": true' not in detail
        if isinstance(step, Failed) and request is not READ:
            assert not (step.error.definite and (is_open or going))
        if isinstance(step, Done | Failed):
            return


def test_a_timeout_names_all_silent_nodes() -> None:
    """The error leaves out the last attempt, which had only the rest of the time."""
    step: Step
    call, step = begun(urls="a:1,b:1", deadline_ms=2_017)
    now_ms = 0
    while isinstance(step, Send | Pause):
        if isinstance(step, Send):
            now_ms += step.timeout_ms
            step = call.failed("late", f"silent for {step.timeout_ms}", now_ms)
        else:
            now_ms += 10
            step = call.resumed(now_ms)
    assert isinstance(error := error_in(step), Timeout)
    assert error.detail == "http://a:1: silent for 1000; http://b:1: silent for 1000"


def test_a_stopped_node_does_not_hide_a_rate_limit() -> None:
    call, _ = begun(urls="a:1,b:1")
    call.answered(429, {}, problem("rate_limited"), 1)
    assert error_in(call.failed("unsent", "refused", 9_999)).code == "rate_limited"


def test_a_client_stays_with_an_overloaded_node_while_that_serves_other_calls() -> None:
    endpoints = Endpoints(["a", "b"])
    call = Call(WRITE, endpoints, POLICY, 10_000, ConstantBackoff())
    step, asked = call.begin(0), ""
    for is_serving in (False, True, True, False, False, False, False):
        step = call.resumed(0) if isinstance(step, Pause) else step
        assert isinstance(step, Send)
        asked += step.endpoint
        if is_serving:
            endpoints.answered("a", (), 1)
        step = call.answered(step, 503, {}, problem("overloaded"), 0)
    assert asked == "aaaabba"


@pytest.mark.parametrize("client", [Connection, BlockingClient])
def test_clients_begin_and_continue_at_random_nodes(
    client: type[Connection | BlockingClient], monkeypatch: pytest.MonkeyPatch, rng: random.Random
) -> None:
    def first_two() -> tuple[str, str]:
        endpoints = client(parse_endpoints("a:1,b:1,c:1"))._endpoints
        endpoints.failed(first := endpoints.current)
        return first, endpoints.current

    monkeypatch.setattr(random, "Random", lambda: rng)
    assert {first_two() for _ in range(200)} == {("http://a:1", "http://b:1")}
    monkeypatch.delenv("COTERIE_NO_SHUFFLE")
    assert len({first_two() for _ in range(200)}) == 6


def test_a_rushed_last_attempt_does_not_hide_a_rate_limit() -> None:
    call, _ = begun(urls="a:1", deadline_ms=100)
    call.answered(429, {}, problem("rate_limited"), 80)
    call.resumed(90)
    error = error_in(call.failed("late", "no response", 100))
    assert (error.code, error.definite, is_refusal(error)) == ("rate_limited", False, True)


@pytest.mark.parametrize("code", ["rate_limited", "overloaded"])
@pytest.mark.parametrize("left_ms", [2, 10, 200])
def test_a_rushed_last_connection_does_not_hide_a_refusal(code: str, left_ms: int) -> None:
    call, _ = begun(urls="a:1", deadline_ms=300)
    call.answered(429 if code == "rate_limited" else 503, {}, problem(code), 1)
    assert isinstance(call.resumed(300 - left_ms), Send)
    error = error_in(call.failed("unsent", "no connection in time", 300))
    assert (error.code, error.definite) == (code, True)


@pytest.mark.parametrize(
    ("sent_ms", "failed_ms", "why"),
    [(900, 901, "connection refused"), (700, 995, "no connection in time")],
)
def test_a_node_that_stops_after_a_refusal_is_unreachable(
    sent_ms: int, failed_ms: int, why: str
) -> None:
    """The connection is refused at once, or it has had its whole time limit."""
    call, _ = begun(urls="a:1", deadline_ms=1_000)
    call.answered(429, {}, problem("rate_limited"), 1)
    call.resumed(sent_ms)
    step = call.failed("unsent", why, failed_ms)
    error = error_in(call.resumed(1_000) if isinstance(step, Pause) else step)
    assert (error.code, error.detail) == ("unreachable", f"http://a:1: {why}")


def test_a_call_is_not_repeated_if_it_would_still_wait_at_its_deadline() -> None:
    endpoints = Endpoints(["a", "b"])
    call = Call(WRITE, endpoints, POLICY, 3_000, ConstantBackoff())
    step = call.answered(call.begin(0), 503, {}, problem("overloaded"), 1_200)
    assert isinstance(step, Failed)
    assert (step.error.code, step.error.definite, endpoints.current) == ("overloaded", True, "a")


class TestSlowConnections:
    """While a crowd connects, a TLS handshake takes longer than `connect_ms`."""

    @staticmethod
    def limits_ms(**nodes: str) -> list[int]:
        """Return the time limits of the first four connections to the node `a`."""
        call, first = begun(urls=",".join(f"{name}:1" for name in nodes))
        step: Step = first
        now_ms, limits_ms = 0, list[int]()
        while len(limits_ms) < 4:
            if isinstance(step, Pause):
                step = call.resumed(now_ms)
            assert isinstance(step, Send)
            name = step.endpoint.removeprefix("http://").removesuffix(":1")
            if name == "a":
                limits_ms.append(step.connect_ms)
            if nodes[name] == "electing":
                step = call.answered(503, {}, problem("no_leader"), now_ms)
            else:
                now_ms += step.connect_ms if nodes[name] == "slow" else 1
                step = call.failed("unsent", "no connection", now_ms)
        return limits_ms

    def test_the_limit_grows_while_no_node_is_fast_enough(self) -> None:
        """Otherwise, the call would never connect, and its handshakes would add to the load."""
        assert self.limits_ms(a="slow") == [200, 400, 800, 900]
        assert self.limits_ms(a="slow", b="slow", c="slow") == [200, 400, 900, 900]
        assert self.limits_ms(a="slow", b="slow", c="stopped") == [200, 200, 800, 900]

    def test_the_limit_stays_if_more_time_would_not_help(self) -> None:
        """A machine that is switched off must not delay the call to the next leader."""
        assert self.limits_ms(a="slow", b="electing", c="electing") == [200] * 4
        assert self.limits_ms(a="stopped", b="stopped") == [200] * 4
