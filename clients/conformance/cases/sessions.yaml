- name: lost-response-of-open
  rule: L1
  steps:
    - {fault: drop_response, match: 'POST /v1/sessions '}
    - {use: client-holds, ttl_ms: 60000}
    - {use: client-is-holder}

- name: lost-response-of-close
  rule: L8
  steps:
    - {use: client-holds, ttl_ms: 300000}
    - {fault: drop_response, match: /close}
    - {do: release, of: $session.id}
    - {use: rival-acquires}

- name: silence
  rule: L3
  each: [kind]
  steps:
    - {use: client-holds, ttl_ms: 5000}
    - {fault: silence}
    - {use: rival-acquires}
    - {event: lost, id: $grant.id, already: true}
    - {event: lost, id: $session.id, already: true}

- name: slow-response-of-open
  rule: L3
  pushes: false
  steps:
    # Longer than the margin, and shorter than the time between renewals.
    - {fault: hold_response, match: 'POST /v1/sessions ', for_ms: 1500}
    - {fault: hold_request, match: 'POST /v1/sessions', times: all}
    - {do: session, ttl_ms: 10000, as: session}
    - {poll: GET /v1/sessions/$session.session, expect: session_expired}
    - {event: lost, id: $session.id, already: true}

- name: session-ended-by-an-operator
  rule: L5
  each: [pushes]
  steps:
    - {use: client-holds, ttl_ms: 300000}
    - {cluster: POST /v1/sessions/$session.session/revoke, body: {force: true}}
    - {event: lost, id: $grant.id}
    - {event: lost, id: $session.id}
    - {do: check, of: $grant.id, expect: lost}

- name: lost-session-acquires-nothing
  rule: L5
  pushes: false
  steps:
    - {use: client-holds, ttl_ms: 4000}
    # The cluster gets all renewals, and keeps the session.
    - {fault: hold_response, match: keepalive, times: all}
    - {event: lost, id: $grant.id}
    - {resume: hold_response}
    - {do: lock, session: $session.id, name: $name-next, wait_ms: 0, expect: lost}
    - {use: rival-acquires}
    - {do: check, of: $grant.id, expect: lost}

- name: grants-end-before-the-close
  rule: L9
  pushes: false
  steps:
    - {use: client-holds, ttl_ms: 300000}
    - {fault: hold_response, match: /close, times: all}
    - {do: release, of: $session.id, as: close, background: true}
    - {triggered: hold_response}
    - {use: rival-acquires}
    - {do: check, of: $grant.id, expect: [lost, closed]}

- name: client-closes-its-sessions
  rule: S2
  steps:
    - {do: session, ttl_ms: 300000, as: session}
    - {do: issue, session: $session.id, name: $name, ticket: one}
    - {do: close}
    - {cluster: GET /v1/sessions/$session.session, expect: [session_not_found, session_expired]}
    - {do: put, tube: $name, body: x, expect: closed}
    - {exit: 0}

- name: own-session-is-replaced
  rule: S2
  steps:
    - {do: lock, name: $name, wait_ms: 0, as: grant}
    - {cluster: GET /v1/locks/$name, as: lock}
    - {cluster: POST /v1/sessions/$lock.holders.0.session/revoke, body: {force: true}}
    - {event: lost, id: $grant.id}
    - {do: release, of: $grant.id, expect: lost}
    - {do: lock, name: $name, wait_ms: 20000, expect: {token: {above: $grant.token}}}

- name: id-cannot-act-for-the-session
  rule: L1
  each: [kind]
  steps:
    - {use: client-holds, ttl_ms: 60000}
    - {cluster: POST /v1/$collection/$name/release, body: {session: $session.session, hold: 1}, expect: bad_request}
    - {cluster: POST /v1/sessions/$session.session/close, body: {session: $session.session}, expect: bad_request}
    - {cluster: POST /v1/sessions/$session.session/keepalive, body: {session: $session.session, ttl: 1s}, expect: bad_request}
    - {use: client-is-holder}
