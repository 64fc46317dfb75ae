- name: lost-response-of-acquire
  rule: C1
  each: [kind]
  steps:
    - {fault: drop_response, match: /$verb}
    - {use: client-holds, ttl_ms: 60000}
    - {use: client-is-holder}

- name: lost-response-of-release
  rule: C1
  each: [kind]
  steps:
    - {use: client-holds, ttl_ms: 300000}
    - {fault: drop_response, match: /release}
    - {do: release, of: $grant.id}
    - {use: rival-acquires}
    - {no_event: lost}

- name: lost-responses-of-issue-and-withdraw
  rule: C1
  steps:
    - {do: session, ttl_ms: 60000, as: session}
    - {fault: drop_response, match: POST .*/tickets}
    - {fault: drop_response, match: DELETE .*/tickets}
    - {do: issue, session: $session.id, name: $name, ticket: one, data: x, as: offer}
    - {cluster: GET /v1/resources/$name, expect: {tickets: [{ticket: one, data: x}]}}
    - {do: release, of: $offer.id}
    - {cluster: GET /v1/resources/$name, expect: resource_not_found}

- name: wait-times-out
  rule: C3
  each: [kind]
  steps:
    - {use: rival-acquires}
    - {do: $acquire, name: $name, wait_ms: 300, expect: {code: $busy, definite: true}}

- name: grant-arrives-after-the-loss
  rule: G1
  pushes: false
  steps:
    - {do: session, ttl_ms: 4000, as: session}
    - {fault: hold_response, match: /acquire, times: all}
    - {do: lock, session: $session.id, name: $name, wait_ms: 20000, as: grant, background: true}
    - {triggered: hold_response}
    - {fault: hold_request, match: keepalive, times: all}
    - {use: rival-acquires}
    - {resume: hold_response}
    - {reply: grant, expect: lost}

- name: two-callers-of-a-lock
  rule: G2
  steps:
    - {use: client-holds, ttl_ms: 60000}
    - {do: lock, session: $session.id, name: $name, wait_ms: 0, expect: lock_held}
    - {do: lock, session: $session.id, name: $name, wait_ms: 20000, as: next, background: true}
    - {do: release, of: $grant.id}
    - {reply: next, expect: {token: {above: $grant.token}}}
    - {cluster: GET /v1/locks/$name, expect: {holders: [{token: $next.token}]}}

- name: two-callers-in-the-own-session
  rule: G2
  steps:
    - {do: lock, name: $name, wait_ms: 0}
    - {do: lock, name: $name, wait_ms: 300, expect: lock_held}

- name: caller-after-a-cancelled-one
  rule: G2
  steps:
    - {do: session, ttl_ms: 300000, as: session}
    - {fault: hold_response, match: /acquire, times: all}
    - {do: lock, session: $session.id, name: $name, wait_ms: 20000, as: first, background: true}
    - {triggered: hold_response}
    - {do: cancel, of: $first.id}
    - {reply: first, expect: cancelled}
    - {do: lock, session: $session.id, name: $name, wait_ms: 20000, as: grant, background: true}
    - {use: commands-have-begun}
    - {resume: hold_response}
    - {reply: grant}
    # The clean-up after the first caller must not release the grant of the second.
    - {use: rival-waits-in-vain, wait: 1s}
    - {use: client-is-holder}

- name: writer-after-a-reader
  rule: G2
  steps:
    - {do: session, ttl_ms: 60000, as: session}
    - {do: lock, session: $session.id, name: $name, wait_ms: 0, shared: true}
    - {do: lock, session: $session.id, name: $name, wait_ms: 0, expect: lock_held}

- name: two-readers
  rule: G2
  steps:
    - {do: session, ttl_ms: 60000, as: session}
    - {do: lock, session: $session.id, name: $name, wait_ms: 0, shared: true, as: first}
    - {do: lock, session: $session.id, name: $name, wait_ms: 20000, shared: true, as: second, background: true}
    - {use: rival-waits-in-vain, wait: 500ms}
    - {do: release, of: $first.id}
    - {reply: second}
    - {cluster: GET /v1/locks/$name, expect: {holders: [{token: $second.token}]}}
    - {do: release, of: $second.id}
    - {use: rival-acquires}

- name: two-callers-of-a-resource
  rule: G3
  steps:
    - {do: session, ttl_ms: 60000, as: session}
    - {do: issue, session: $session.id, name: $name, ticket: one, data: x}
    - {do: issue, session: $session.id, name: $name, ticket: two}
    - {do: claim, name: $name, wait_ms: 0, expect: {ticket: one, data: x}}
    - {do: claim, name: $name, wait_ms: 0, expect: {ticket: two}}
    - {do: claim, name: $name, wait_ms: 0, expect: no_ticket_free}

- name: two-callers-of-a-semaphore
  rule: G3
  steps:
    - {cluster: PUT /v1/semaphores/$name, body: {limit: 3}}
    - {do: semaphore, name: $name, wait_ms: 0, as: first}
    - {do: semaphore, name: $name, wait_ms: 0, units: 2, as: second}
    - {do: semaphore, name: $name, wait_ms: 0, expect: semaphore_full}
    - {do: release, of: $first.id}
    - {cluster: GET /v1/semaphores/$name, expect: {holders: [{token: $second.token, units: 2}]}}

- name: delayed-copy-of-release
  rule: G4
  steps:
    - {do: connect, timeout_ms: 3000}
    - {use: client-holds, ttl_ms: 300000}
    - {fault: delay_request, match: /release, times: all}
    - {do: release, of: $grant.id, as: release, background: true}
    - {triggered: delay_request}
    # Longer than the timeout of the release. The cluster would return the grant that the copies end.
    - {do: lock, session: $session.id, name: $name, wait_ms: 5000, expect: lock_held}
    - {resume: delay_request}
    - {do: lock, session: $session.id, name: $name, wait_ms: 20000, as: grant}
    - {use: client-is-holder}

- name: release-outlasts-an-outage
  rule: G4
  each: [kind]
  steps:
    - {do: connect, timeout_ms: 3000}
    - {use: client-holds, ttl_ms: 300000}
    - {fault: drop_request, match: /release, times: all}
    - {do: release, of: $grant.id, as: release, background: true}
    - {use: rival-waits-in-vain, wait: 4s}
    - {resume: drop_request}
    - {use: rival-acquires}

- name: cancel-races-with-the-grant
  rule: G5
  each: [kind, transport]
  steps:
    - {do: session, ttl_ms: 300000, as: session}
    - {fault: hold_response, match: /$verb, times: all}
    - {do: $acquire, session: $session.id, name: $name, wait_ms: 20000, as: grant, background: true}
    - {triggered: hold_response}
    - {do: cancel, of: $grant.id}
    - {reply: grant, expect: cancelled}
    - {resume: hold_response}
    - {use: rival-acquires}

- name: cancel-overtakes-the-acquire
  rule: G5
  steps:
    - {do: session, ttl_ms: 300000, as: session}
    - {fault: delay_request, match: /acquire, times: all}
    - {do: lock, session: $session.id, name: $name, wait_ms: 20000, as: grant, background: true}
    - {triggered: delay_request}
    - {do: cancel, of: $grant.id}
    - {reply: grant, expect: cancelled}
    - {resume: delay_request}
    - {use: rival-acquires}

- name: wait-ends-in-an-outage
  rule: G5
  steps:
    - {do: connect, timeout_ms: 2000}
    - {do: session, ttl_ms: 300000, as: session}
    - {fault: drop_response, match: /acquire, times: all}
    - {do: lock, session: $session.id, name: $name, wait_ms: 300, expect: {code: unavailable, definite: false}}
    - {resume: drop_response}
    - {use: rival-acquires}

- name: acquire-with-unknown-outcome
  rule: G5
  steps:
    - {do: connect, timeout_ms: 3000}
    - {do: session, ttl_ms: 300000, as: session}
    - {fault: drop_response, match: /acquire, times: all}
    - {do: lock, session: $session.id, name: $name, wait_ms: 0, expect: {code: unavailable, definite: false}}
    - {resume: drop_response}
    - {use: rival-acquires}

- name: cancel-leaves-the-queue
  rule: G6
  each: [transport]
  steps:
    - {use: rival-acquires}
    - {use: client-waits, ttl_ms: 60000, wait_ms: 60000}
    - {do: cancel, of: $grant.id}
    - {reply: grant, expect: cancelled}
    - {poll: GET /v1/locks/$name, expect: {waiters: []}}
    - {use: rival-leaves}
    - {do: lock, session: $session.id, name: $name, wait_ms: 20000, as: grant}
    - {use: client-is-holder}

- name: grant-ends-before-its-response
  rule: G7
  pushes: false
  steps:
    - {do: session, ttl_ms: 60000, as: session}
    - {fault: drop_response, match: /acquire}
    - {fault: hold_request, match: /acquire, times: all}
    - {do: lock, session: $session.id, name: $name, wait_ms: 20000, as: grant, background: true}
    - {triggered: drop_response}
    - {cluster: POST /v1/locks/$name/release, body: {session: $session.session, token: $drop_response.response.token}}
    - {triggered: hold_request}
    - {resume: hold_request}
    - {reply: grant, expect: {token: {above: $drop_response.response.token}}}
    - {use: client-is-holder}

- name: revoke
  rule: G9
  each: [kind]
  steps:
    - {use: client-holds, ttl_ms: 300000}
    - {cluster: POST /v1/$collection/$name/revoke}
    - {event: lost, id: $grant.id}
    - {do: check, of: $grant.id, expect: lost}
    - {use: rival-waits-in-vain, wait: 1s}
    - {do: release, of: $grant.id, expect: [ok, lost]}
    - {use: rival-acquires}

- name: revoke-without-pushes
  rule: G8
  each: [kind]
  pushes: false
  steps:
    - {use: client-holds, ttl_ms: 300000}
    - {cluster: POST /v1/$collection/$name/revoke}
    - {event: lost, id: $grant.id}
    - {do: release, of: $grant.id, expect: [ok, lost]}
    - {use: rival-acquires}

- name: revoke-by-force
  rule: G8
  each: [pushes]
  steps:
    - {use: client-holds, ttl_ms: 300000}
    - {cluster: POST /v1/locks/$name/revoke, body: {force: true}}
    - {event: lost, id: $grant.id}
    - {do: check, of: $grant.id, expect: lost}

- name: push-of-revocation
  rule: G8
  steps:
    - {use: client-holds, ttl_ms: 300000}
    - {fault: respond, match: keepalive, code: disk_full, times: all}
    - {triggered: respond}
    - {cluster: POST /v1/locks/$name/revoke}
    - {event: lost, id: $grant.id}

- name: revoke-in-the-own-session
  rule: G9
  steps:
    - {do: lock, name: $name, wait_ms: 0, as: grant}
    - {cluster: POST /v1/locks/$name/revoke}
    - {event: lost, id: $grant.id}
    - {use: rival-waits-in-vain, wait: 1s}
    - {do: release, of: $grant.id, expect: [ok, lost]}
    - {use: rival-acquires}

- name: revoke-a-session
  rule: G9
  steps:
    - {use: client-holds, ttl_ms: 300000}
    - {cluster: POST /v1/sessions/$session.session/revoke}
    - {event: lost, id: $session.id}
    - {event: lost, id: $grant.id}
    - {use: rival-waits-in-vain, wait: 1s}
    - {do: release, of: $grant.id, expect: [ok, lost]}
    - {do: release, of: $session.id, expect: [ok, lost]}
    - {use: rival-acquires}

- name: issuer-ends
  rule: G8
  steps:
    - {use: new-rival}
    - {cluster: POST /v1/resources/$name/tickets, body: {session: $rival.session, ticket: one}}
    - {use: client-holds, acquire: claim, ttl_ms: 300000}
    - {use: rival-leaves}
    - {event: lost, id: $grant.id}

- name: second-of-two-tickets-is-revoked
  rule: G11
  each: [pushes]
  steps:
    - {use: three-tickets}
    - {do: session, ttl_ms: 300000, as: session}
    - {do: claim, session: $session.id, name: $name, wait_ms: 0, labels: {os: linux}, count: 2, as: grant, expect: {ticket: b}}
    - {cluster: POST /v1/resources/$name/revoke, body: {ticket: c}}
    - {event: lost, id: $grant.id}
    - {cluster: GET /v1/resources/$name, expect: {free_count: 1}}
    - {do: release, of: $grant.id, expect: [ok, lost]}
    - {poll: GET /v1/resources/$name, expect: {free_count: 3}}

- name: one-of-two-tickets-ends-before-the-response
  rule: G11
  pushes: false
  steps:
    - {use: three-tickets}
    - {do: session, ttl_ms: 60000, as: session}
    - {fault: drop_response, match: /claim}
    - {fault: hold_request, match: /claim, times: all}
    - {do: claim, session: $session.id, name: $name, wait_ms: 20000, labels: {os: linux}, count: 2, as: grant, background: true}
    - {triggered: drop_response}
    - {cluster: POST /v1/resources/$name/revoke, body: {ticket: b, force: true}}
    - {triggered: hold_request}
    - {resume: hold_request}
    - {reply: grant, expect: {token: {above: $drop_response.response.token}}}
    - {do: release, of: $grant.id}
    - {cluster: GET /v1/sessions/$session.session, expect: {holds: [], revoked: []}}

- name: released-by-another-process
  rule: G10
  pushes: false
  steps:
    - {use: client-holds, ttl_ms: 60000}
    - {cluster: POST /v1/locks/$name/release, body: {session: $session.session, token: $grant.token}}
    - {do: release, of: $grant.id, expect: lost}
