- name: lost-response-of-open
  rule: C1
  steps:
    - {fault: drop_response, match: 'POST /v1/sessions '}
    - {do: session, ttl_ms: 60000, as: session}
    - {triggered: drop_response, expect: {response: {session: $session.session}}}

- name: lost-response-of-close
  rule: C1
  steps:
    - {use: client-holds, ttl_ms: 300000}
    - {fault: drop_response, match: DELETE /v1/sessions}
    - {do: release, of: $session.id}
    - {use: rival-acquires}

- name: silence
  rule: S1
  each: [kind]
  steps:
    - {use: client-holds, ttl_ms: 5000}
    - {fault: silence}
    - {use: rival-acquires}
    - {event: lost, id: $grant.id, already: true}
    - {event: lost, id: $session.id, already: true}

- name: slow-response-of-open
  rule: S1
  pushes: false
  steps:
    # Longer than the margin, and shorter than the time between renewals.
    - {fault: hold_response, match: 'POST /v1/sessions ', for_ms: 1500}
    - {fault: hold_request, match: 'POST /v1/sessions', times: all}
    - {do: session, ttl_ms: 10000, as: session}
    - {poll: GET /v1/sessions/$session.session, expect: session_expired}
    - {event: lost, id: $session.id, already: true}

- name: slow-response-of-renewal
  rule: S1
  pushes: false
  steps:
    - {use: client-holds, ttl_ms: 10000}
    # Longer than the margin, and shorter than the timeout of the attempt.
    - {fault: hold_response, match: keepalive, for_ms: 1700}
    - {fault: hold_request, match: keepalive, times: all}
    - {use: rival-acquires}
    - {event: lost, id: $grant.id, already: true}

- name: suspended-process
  rule: S2
  pushes: false
  steps:
    - {use: client-holds, ttl_ms: 4000}
    - {signal: SIGSTOP}
    - {use: rival-acquires}
    - {do: check, of: $grant.id, as: check, background: true}
    - {signal: SIGCONT}
    - {reply: check, expect: lost}
    - {event: lost, id: $grant.id}

- name: session-outlives-its-ttl
  rule: S3
  each: [transport]
  steps:
    - {use: client-holds, ttl_ms: 4000}
    - {use: rival-waits-in-vain, wait: 5s}
    - {use: client-is-holder}
    - {no_event: lost}

- name: renewal-at-a-silent-endpoint
  rule: S3
  each: [transport]
  steps:
    - {use: client-holds, ttl_ms: 5000}
    - {fault: silence_endpoint, match: keepalive}
    - {use: rival-waits-in-vain, wait: 6s}
    - {use: client-is-holder}

- name: session-closed-by-another-process
  rule: S4
  each: [pushes]
  steps:
    - {use: client-holds, ttl_ms: 300000}
    - {cluster: DELETE /v1/sessions/$session.session}
    - {event: lost, id: $grant.id}
    - {event: lost, id: $session.id}
    - {do: check, of: $grant.id, expect: lost}

- name: errors-do-not-renew
  rule: S5
  pushes: false
  steps:
    - {use: client-holds, ttl_ms: 5000}
    - {fault: respond, match: keepalive, code: rate_limited}
    - {fault: respond, match: keepalive, code: access_token_invalid, times: all}
    - {use: rival-acquires}
    - {event: lost, id: $grant.id, already: true}

- name: page-of-a-proxy-does-not-renew
  rule: C5
  channel: false
  steps:
    - {use: client-holds, ttl_ms: 5000}
    - {fault: respond, match: keepalive, status: 200, times: all}
    - {use: rival-acquires}
    - {event: lost, id: $grant.id, already: true}

- name: session-survives-errors
  rule: S5
  steps:
    - {use: client-holds, ttl_ms: 10000}
    - {fault: respond, match: keepalive, code: access_token_invalid}
    - {fault: respond, match: keepalive, code: disk_full}
    - {fault: count, match: keepalive}
    - {triggered: count}
    - {fault: respond, match: keepalive, code: rate_limited}
    - {fault: drop_response, match: keepalive}
    - {fault: count, match: keepalive, as: again}
    - {triggered: again}
    - {use: client-is-holder}
    - {no_event: lost}

- name: loss-is-final
  rule: S6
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
  rule: S7
  pushes: false
  steps:
    - {use: client-holds, ttl_ms: 300000}
    - {fault: hold_response, match: DELETE /v1/sessions, times: all}
    - {do: release, of: $session.id, as: close, background: true}
    - {use: rival-acquires}
    - {do: check, of: $grant.id, expect: [lost, closed]}

- name: client-closes-its-sessions
  rule: S7
  steps:
    - {use: client-holds, ttl_ms: 300000}
    - {do: close}
    - {use: rival-acquires}
    - {do: put, tube: $name, body: x, expect: closed}
    - {exit: 0}

- name: own-session-is-replaced
  rule: S8
  steps:
    - {do: lock, name: $name, wait_ms: 0, as: grant}
    - {cluster: GET /v1/locks/$name, as: lock}
    - {cluster: DELETE /v1/sessions/$lock.holders.0.session}
    - {event: lost, id: $grant.id}
    - {do: release, of: $grant.id, expect: [ok, lost]}
    - {do: lock, name: $name, wait_ms: 20000, expect: {token: {above: $grant.token}}}
