- name: lost-response-of-acquire
  rule: L7
  each: [kind]
  steps:
    - {fault: drop_response, match: /$verb}
    - {use: client-holds, ttl_ms: 60000}
    - {use: client-is-holder}

- name: lost-response-of-release
  rule: L8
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
    - {fault: drop_response, match: /remove}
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
  rule: L4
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
  rule: L6
  steps:
    - {use: client-holds, ttl_ms: 60000}
    - {do: lock, session: $session.id, name: $name, wait_ms: 0, expect: lock_held}
    - {do: lock, session: $session.id, name: $name, wait_ms: 20000, as: next, background: true}
    - {do: release, of: $grant.id}
    - {reply: next, expect: {token: {above: $grant.token}}}
    - {cluster: GET /v1/locks/$name, expect: {holders: [{token: $next.token}]}}

- name: two-callers-in-the-own-session
  rule: L6
  steps:
    - {do: lock, name: $name, wait_ms: 0}
    - {do: lock, name: $name, wait_ms: 300, expect: lock_held}

- name: caller-after-a-cancelled-one
  rule: L6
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
  rule: L6
  steps:
    - {do: session, ttl_ms: 60000, as: session}
    - {do: lock, session: $session.id, name: $name, wait_ms: 0, shared: true}
    - {do: lock, session: $session.id, name: $name, wait_ms: 0, expect: lock_held}

- name: two-readers
  rule: L6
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
  rule: L6
  steps:
    - {do: session, ttl_ms: 60000, as: session}
    - {do: issue, session: $session.id, name: $name, ticket: one, data: x}
    - {do: issue, session: $session.id, name: $name, ticket: two}
    - {do: claim, name: $name, wait_ms: 0, expect: {ticket: one, data: x}}
    - {do: claim, name: $name, wait_ms: 0, expect: {ticket: two}}
    - {do: claim, name: $name, wait_ms: 0, expect: no_ticket_free}

- name: two-callers-of-a-semaphore
  rule: L6
  steps:
    - {cluster: PUT /v1/semaphores/$name, body: {limit: 3}}
    - {do: semaphore, name: $name, wait_ms: 0, as: first}
    - {do: semaphore, name: $name, wait_ms: 0, units: 2, as: second}
    - {do: semaphore, name: $name, wait_ms: 0, expect: semaphore_full}
    - {do: release, of: $first.id}
    - {cluster: GET /v1/semaphores/$name, expect: {holders: [{token: $second.token, units: 2}]}}

- name: release-outlasts-an-outage
  rule: L8
  each: [kind]
  steps:
    - {do: connect, timeout_ms: 8000}
    - {use: client-holds, ttl_ms: 300000}
    - {fault: drop_request, match: /release, times: all}
    - {do: release, of: $grant.id, as: release, background: true}
    - {use: rival-waits-in-vain, wait: 9s}
    - {resume: drop_request}
    - {use: rival-acquires}

- name: cancel-races-with-the-grant
  rule: L8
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
  rule: L8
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
  rule: L8
  steps:
    - {do: connect, timeout_ms: 8000}
    - {do: session, ttl_ms: 300000, as: session}
    - {fault: drop_response, match: /acquire, times: all}
    - {do: lock, session: $session.id, name: $name, wait_ms: 300, expect: {code: unavailable, definite: false}}
    - {resume: drop_response}
    - {use: rival-acquires}

- name: acquire-with-unknown-outcome
  rule: L8
  steps:
    - {do: connect, timeout_ms: 8000}
    - {do: session, ttl_ms: 300000, as: session}
    - {fault: drop_response, match: /acquire, times: all}
    - {do: lock, session: $session.id, name: $name, wait_ms: 0, expect: {code: unavailable, definite: false}}
    - {resume: drop_response}
    - {use: rival-acquires}

- name: cancel-leaves-the-queue
  rule: L8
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
  rule: L7
  pushes: false
  steps:
    - {do: session, ttl_ms: 60000, as: session}
    - {fault: drop_response, match: /acquire}
    - {fault: hold_request, match: /acquire, times: all}
    - {do: lock, session: $session.id, name: $name, wait_ms: 20000, as: grant, background: true}
    - {triggered: drop_response}
    - {cluster: POST /v1/locks/$name/revoke, body: {force: true}}
    - {triggered: hold_request}
    - {resume: hold_request}
    - {reply: grant, expect: {token: {above: $drop_response.response.token}}}
    - {use: client-is-holder}

- name: revoke
  rule: L9
  each: [kind]
  steps:
    - {use: client-holds, ttl_ms: 300000}
    - {cluster: POST /v1/$collection/$name/revoke}
    - {event: lost, id: $grant.id}
    - {do: check, of: $grant.id, expect: lost}
    - {use: rival-waits-in-vain, wait: 1s}
    - {do: release, of: $grant.id, expect: lost}
    - {use: rival-acquires}

- name: revoke-without-pushes
  rule: L5
  each: [kind]
  pushes: false
  steps:
    - {use: client-holds, ttl_ms: 300000}
    - {cluster: POST /v1/$collection/$name/revoke}
    - {event: lost, id: $grant.id}
    - {do: release, of: $grant.id, expect: lost}
    - {use: rival-acquires}

- name: revoke-by-force
  rule: L5
  each: [pushes]
  steps:
    - {use: client-holds, ttl_ms: 300000}
    - {cluster: POST /v1/locks/$name/revoke, body: {force: true}}
    - {event: lost, id: $grant.id}
    - {do: check, of: $grant.id, expect: lost}

- name: revoke-in-the-own-session
  rule: L9
  steps:
    - {do: lock, name: $name, wait_ms: 0, as: grant}
    - {cluster: POST /v1/locks/$name/revoke}
    - {event: lost, id: $grant.id}
    - {use: rival-waits-in-vain, wait: 1s}
    - {do: release, of: $grant.id, expect: lost}
    - {use: rival-acquires}

- name: revoke-a-session
  rule: L9
  steps:
    - {use: client-holds, ttl_ms: 300000}
    - {cluster: POST /v1/sessions/$session.session/revoke}
    - {event: lost, id: $session.id}
    - {event: lost, id: $grant.id}
    - {use: rival-waits-in-vain, wait: 1s}
    - {do: release, of: $grant.id, expect: lost}
    - {do: release, of: $session.id, expect: [ok, lost]}
    - {use: rival-acquires}

- name: issuer-ends
  rule: L5
  steps:
    - {use: new-rival}
    - {cluster: POST /v1/resources/$name/tickets, body: {session: $rival.session, ticket: one}}
    - {use: client-holds, acquire: claim, ttl_ms: 300000}
    - {use: rival-leaves}
    - {event: lost, id: $grant.id}

- name: second-of-two-tickets-is-revoked
  rule: S3
  each: [pushes]
  steps:
    - {use: three-tickets}
    - {do: session, ttl_ms: 300000, as: session}
    - {do: claim, session: $session.id, name: $name, wait_ms: 0, labels: {os: linux}, count: 2, as: grant, expect: {ticket: b}}
    - {cluster: POST /v1/resources/$name/revoke, body: {ticket: c}}
    - {event: lost, id: $grant.id}
    - {cluster: GET /v1/resources/$name, expect: {free_count: 1}}
    - {do: release, of: $grant.id, expect: lost}
    - {poll: GET /v1/resources/$name, expect: {free_count: 3}}

- name: one-of-two-tickets-ends-before-the-response
  rule: S3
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

- name: delayed-copy-of-release
  rule: L6
  each: [kind]
  steps:
    - {use: client-holds, ttl_ms: 300000}
    - {fault: delay_request, match: /release}
    - {do: release, of: $grant.id}
    - {do: $acquire, session: $session.id, name: $name, wait_ms: 20000, as: grant}
    - {resume: delay_request}
    - {use: client-is-holder}

- name: writer-while-a-reader-waits
  rule: L6
  steps:
    - {use: rival-acquires}
    - {do: session, ttl_ms: 60000, as: session}
    - {do: lock, session: $session.id, name: $name, wait_ms: 60000, shared: true, as: reader, background: true}
    - {poll: GET /v1/locks/$name, expect: {queue_length: 1}}
    - {do: lock, session: $session.id, name: $name, wait_ms: 60000, as: writer, background: true}
    - {poll: GET /v1/locks/$name, expect: {queue_length: 2}}
    - {use: rival-leaves}
    - {reply: reader}
    - {do: release, of: $reader.id}
    - {reply: writer}
    - {cluster: GET /v1/locks/$name, expect: {holders: [{token: $writer.token, mode: exclusive}]}}

- name: lost-refusal
  rule: L7
  each: [kind]
  steps:
    - {use: rival-acquires}
    # The repeat gets hold_ended, which does not name the holder.
    - {fault: drop_response, match: /$verb}
    - {do: $acquire, name: $name, wait_ms: 300, expect: {code: $busy, definite: true}}

- name: revocation-ends-only-its-hold
  rule: S3
  each: [kind, pushes]
  steps:
    - {use: client-holds, ttl_ms: 5000}
    - {do: lock, session: $session.id, name: $name-other, wait_ms: 0, as: kept}
    - {cluster: POST /v1/$collection/$name/revoke}
    # The work does not stop, so the hold ends with the deadline that it had.
    - {use: rival-acquires}
    - {event: lost, id: $grant.id, already: true}
    - {no_event: lost, for_ms: 1000}
    - {do: release, of: $grant.id, expect: lost}
    - {do: check, of: $kept.id}
    - {poll: GET /v1/sessions/$session.session, expect: {holds: [{token: $kept.token}], revoked: []}}

- name: revocation-overtakes-the-grant
  rule: S3
  each: [kind]
  steps:
    - {do: session, ttl_ms: 10000, as: session}
    - {fault: hold_response, match: /$verb}
    - {do: $acquire, session: $session.id, name: $name, wait_ms: 60000, as: grant, background: true}
    - {triggered: hold_response}
    - {fault: count, match: '"revoked": \[\d|/release'}
    - {cluster: POST /v1/$collection/$name/revoke}
    - {triggered: count}
    - {resume: hold_response}
    - {reply: grant, expect: {token: {above: $hold_response.response.token}}}
    - {use: client-is-holder}

- name: release-reports-a-revocation
  rule: S4
  each: [kind]
  pushes: false
  steps:
    - {use: client-holds, ttl_ms: 300000}
    - {cluster: POST /v1/$collection/$name/revoke, body: {force: true}}
    - {do: release, of: $grant.id, expect: lost}

- name: release-reports-the-end-of-the-session
  rule: S4
  pushes: false
  steps:
    - {use: client-holds, ttl_ms: 300000}
    - {cluster: POST /v1/sessions/$session.session/revoke, body: {force: true}}
    - {do: release, of: $grant.id, expect: lost}

- name: block-ends-after-a-pause
  rule: S4
  each: [kind]
  pushes: false
  steps:
    - {use: client-holds, ttl_ms: 4000}
    - {signal: SIGSTOP}
    - {use: rival-acquires}
    - {do: release, of: $grant.id, as: release, background: true}
    - {signal: SIGCONT}
    - {reply: release, expect: lost}

- name: push-of-revocation
  rule: S1
  steps:
    - {use: client-holds, ttl_ms: 300000}
    - {fault: respond, match: keepalive, code: disk_full, times: all}
    - {triggered: respond}
    - {cluster: POST /v1/locks/$name/revoke}
    - {event: lost, id: $grant.id}
