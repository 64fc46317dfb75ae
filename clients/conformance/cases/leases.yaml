# The rules for leases, each for a session, a job and a task.

- name: lease-outlives-its-ttl
  rule: L2
  each: [lease, transport]
  steps:
    - {use: client-has-lease, ttl_ms: 4000}
    - {use: rival-gets-nothing, wait: 5s}
    - {use: client-checks}
    - {reply: check}
    - {no_event: lost}

- name: renewal-at-a-silent-endpoint
  rule: L2
  each: [lease, transport]
  steps:
    - {use: client-has-lease, ttl_ms: 5000}
    - {fault: silence_endpoint, match: $renewal}
    - {use: rival-gets-nothing, wait: 6s}
    - {use: client-checks}
    - {reply: check}

- name: frozen-node-behind-a-load-balancer
  rule: C19
  each: [unanswered]
  endpoints: 1
  steps:
    - {use: client-holds, ttl_ms: 10000}
    - {fault: $unanswered, match: keepalive}
    # The load balancer chooses the frozen node twice.
    - {fault: hold_handshake, times: 2}
    - {use: rival-waits-in-vain, wait: 11s}
    - {use: client-is-holder}
    - {triggered: hold_handshake, expect: {count: 2}}

- name: busy-nodes-behind-a-load-balancer
  rule: C19
  endpoints: 1
  steps:
    - {use: client-holds, ttl_ms: 10000}
    - {fault: drop_request, match: keepalive}
    - {fault: hold_handshake, times: all, for_ms: 2100}
    - {use: rival-waits-in-vain, wait: 11s}
    - {use: client-is-holder}

- name: lease-survives-errors
  rule: L2
  each: [lease]
  steps:
    - {use: client-has-lease, ttl_ms: 10000}
    - {fault: respond, match: $renewal, code: access_token_invalid}
    - {fault: respond, match: $renewal, code: disk_full}
    - {fault: count, match: $renewal}
    - {triggered: count}
    - {fault: respond, match: $renewal, code: rate_limited}
    - {fault: drop_response, match: $renewal}
    - {fault: count, match: $renewal, as: again}
    # After a slow response, the client may already have asked the next node.
    - {triggered: drop_response}
    - {triggered: again}
    - {use: client-checks}
    - {reply: check}
    - {no_event: lost}

- name: slow-response-of-renewal
  rule: L3
  each: [lease]
  pushes: false
  steps:
    - {use: client-has-lease, ttl_ms: 10000}
    # Longer than the margin, and shorter than the timeout of the attempt.
    - {fault: hold_response, match: $renewal, for_ms: 1700}
    - {triggered: hold_response}
    - {fault: hold_request, match: $extends, times: all}
    - {use: rival-takes-over}
    - {event: lost, id: $held.id, already: true}

- name: errors-do-not-renew
  rule: L3
  each: [lease]
  pushes: false
  steps:
    - {use: client-has-lease, ttl_ms: 5000}
    - {fault: respond, match: $renewal, code: rate_limited}
    - {fault: respond, match: $renewal, code: access_token_invalid}
    - {fault: respond, match: $extends, code: disk_full, times: all}
    - {use: rival-takes-over}
    - {event: lost, id: $held.id, already: true}

- name: page-of-a-proxy-does-not-renew
  rule: L3
  each: [lease]
  channel: false
  steps:
    - {use: client-has-lease, ttl_ms: 5000}
    - {fault: respond, match: $extends, status: 200, times: all}
    - {use: rival-takes-over}
    - {event: lost, id: $held.id, already: true}

- name: suspended-process
  rule: L4
  each: [lease]
  pushes: false
  steps:
    - {use: client-has-lease, ttl_ms: 4000}
    - {signal: SIGSTOP}
    - {use: rival-takes-over}
    - {use: client-checks}
    - {signal: SIGCONT}
    - {reply: check, expect: lost}
    - {event: lost, id: $held.id}

# For a job, see lost-job-is-kept-until-its-function-ends.
- name: loss-is-final
  rule: L5
  each: [session-lease]
  pushes: false
  steps:
    - {use: client-has-lease, ttl_ms: 4000}
    # The cluster gets all renewals, and keeps the lease.
    - {fault: hold_response, match: $extends, times: all}
    - {event: lost, id: $held.id}
    - {resume: hold_response}
    - {use: rival-takes-over}
    - {use: client-checks}
    - {reply: check, expect: lost}
