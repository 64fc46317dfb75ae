- name: lost-response-of-call
  rule: C1
  each: [transport]
  steps:
    - {fault: drop_response, match: /jobs}
    - {do: call, call: POST /v1/tubes/$name/jobs, body: {body: x}, expect: {body: {state: ready}}}
    - {cluster: GET /v1/tubes/$name, expect: {total_jobs: 1}}

- name: each-call-has-a-new-key
  rule: C1
  steps:
    - {do: put, tube: $name, body: x, as: first}
    - {do: put, tube: $name, body: x, expect: {job: {above: $first.job}}}

- name: calls-reuse-a-slot
  rule: C1
  steps:
    - {fault: delay_request, match: /jobs}
    - {fault: count, match: /jobs, times: all}
    - {do: put, tube: $name, body: first}
    - {do: put, tube: $name, body: second}
    - {do: put, tube: $name, body: third}
    - {triggered: count, expect: {slots: {one_of: [1, 2]}}}
    - {resume: delay_request}
    - {cluster: GET /v1/tubes/$name, expect: {total_jobs: 3}}

- name: concurrent-calls-have-their-own-slots
  rule: C1
  steps:
    - {fault: hold_request, match: first, times: all}
    - {do: put, tube: $name, body: first, as: first, background: true}
    - {triggered: hold_request}
    # A put to the same tube may wait for it (C17).
    - {do: put, tube: $name-other, body: second}
    - {resume: hold_request}
    - {reply: first}
    - {cluster: GET /v1/tubes/$name, expect: {total_jobs: 1}}

- name: delayed-copy-of-refused-acquire
  rule: L7
  steps:
    - {use: rival-acquires}
    - {do: session, ttl_ms: 60000, as: session}
    - {fault: delay_request, match: /acquire}
    - {do: lock, session: $session.id, name: $name, wait_ms: 0, expect: lock_held}
    - {use: rival-leaves}
    - {resume: delay_request}
    - {cluster: GET /v1/locks/$name, expect: {holders: []}}

- name: lost-requests
  rule: C2
  each: [transport]
  steps:
    - {fault: drop_request, match: /jobs, times: 4}
    - {do: put, tube: $name, body: x}
    - {cluster: GET /v1/tubes/$name, expect: {total_jobs: 1}}

- name: busy-nodes
  rule: C2
  each: [transport]
  steps:
    - {do: connect, timeout_ms: 30000}
    - {fault: respond, match: /jobs, code: no_leader}
    - {fault: respond, match: /jobs, code: rate_limited}
    - {fault: respond, match: /jobs, code: idempotency_keys_full}
    - {fault: respond, match: /jobs, code: timeout}
    - {fault: respond, match: /jobs, code: overloaded}
    - {do: put, tube: $name, body: x}
    - {cluster: GET /v1/tubes/$name, expect: {total_jobs: 1}}

- name: silent-endpoint
  rule: C2
  each: [transport]
  steps:
    - {do: connect, timeout_ms: 30000}
    - {fault: silence_endpoint, match: /jobs}
    - {do: put, tube: $name, body: x}

- name: refusals-are-returned
  rule: C3
  steps:
    - {fault: count, match: /jobs, times: all}
    - {do: put, tube: $name, body: x, key: once}
    - {do: put, tube: $name, body: x, key: once, expect: {code: duplicate_key, definite: true}}
    # Each call may ask all endpoints at the same time.
    - {triggered: count, expect: {count: {not: {above: 6}}}}

- name: definite-error-after-lost-response
  rule: C4
  steps:
    - {do: connect, timeout_ms: 8000}
    - {fault: drop_response, match: /jobs}
    - {fault: respond, match: /jobs, code: no_leader, times: all}
    - {do: put, tube: $name, body: x, expect: {code: {not: ok}, definite: false}}

- name: forbidden-after-lost-response
  rule: C4
  steps:
    - {fault: drop_response, match: /jobs}
    - {fault: respond, match: /jobs, code: forbidden, times: all}
    - {do: put, tube: $name, body: x, expect: {code: {not: ok}, definite: false}}

- name: older-node-after-lost-response
  rule: C4
  steps:
    - {fault: drop_response, match: /jobs}
    - {fault: respond, match: /jobs, code: not_found, times: all}
    - {do: put, tube: $name, body: x, expect: {code: {not: ok}, definite: false}}

- name: earlier-level-after-lost-response
  rule: C4
  steps:
    - {fault: drop_response, match: /jobs}
    - {fault: respond, match: /jobs, code: upgrade_not_finished, times: all}
    - {do: put, tube: $name, body: x, expect: {code: {not: ok}, definite: false}}

- name: disk-full-after-lost-response
  rule: C4
  steps:
    - {fault: drop_response, match: /jobs}
    - {fault: respond, match: /jobs, code: disk_full, times: all}
    - {do: put, tube: $name, body: x, expect: {code: {not: ok}, definite: false}}

- name: keys-full-after-lost-response
  rule: C4
  steps:
    - {do: connect, timeout_ms: 3000}
    - {fault: drop_response, match: /jobs}
    - {fault: respond, match: /jobs, code: idempotency_keys_full, times: all}
    - {do: put, tube: $name, body: x, expect: {code: {not: ok}, definite: false}}

- name: responses-of-proxies
  rule: C5
  channel: false
  steps:
    - {do: connect, timeout_ms: 30000}
    - {fault: respond, match: /jobs, status: 502}
    - {fault: respond, match: /jobs, status: 404}
    - {fault: respond, match: /jobs, status: 409, text: '{"code": "duplicate_key"}'}
    - {fault: respond, match: /jobs, status: 200}
    - {do: put, tube: $name, body: x, as: put}
    - {cluster: GET /v1/jobs/$put.job, expect: {tube: $name}}

- name: backoff
  rule: C6
  steps:
    - {do: connect, timeout_ms: 3000}
    - {fault: drop_request, match: /jobs, times: all}
    - {do: put, tube: $name, body: x, expect: unavailable}
    - {triggered: drop_request, expect: {count: {not: {above: 60}}}}

- name: wait-longer-than-a-poll
  rule: C7
  steps:
    - {use: rival-acquires}
    - {use: client-waits, ttl_ms: 60000, wait_ms: 7200000}
    - {cluster: GET /v1/locks/$name, expect: {waiters: [{expires_in_ms: {above: 3600000}}]}}
    - {use: rival-leaves}
    - {reply: grant}

- name: withdrawn-poll
  rule: L7
  steps:
    - {fault: respond, match: /acquire, code: withdrawn}
    - {use: rival-acquires}
    - {use: client-waits, ttl_ms: 60000, wait_ms: 60000}
    - {use: rival-leaves}
    - {reply: grant}

- name: waiter-keeps-its-position
  rule: L7
  each: [transport]
  steps:
    - {use: rival-acquires}
    - {use: client-waits, ttl_ms: 60000, wait_ms: 60000}
    - {use: later-waits}
    - {fault: hold_request, match: /acquire, times: all}
    - {cut: all}
    - {triggered: hold_request}
    # The lock is granted while the client has no request at any node.
    - {use: rival-leaves}
    - {resume: hold_request}
    - {reply: grant}

- name: large-waiter-is-not-overtaken
  rule: C7
  each: [whole]
  steps:
    - {use: new-rival}
    - {use: other-wants-a-part, other: $rival.session, outcome: ok}
    - {do: session, ttl_ms: 60000, as: session}
    - {use: client-wants-all}
    - {poll: GET /v1/$collection/$name, expect: {queue_length: 1}}
    - {cluster: POST /v1/sessions, body: {ttl: 5m}, as: later}
    - {use: other-wants-a-part, other: $later.session, outcome: still_waiting}
    # One poll ends by itself, and the next ones with their connections.
    - {fault: drop_request, match: /$verb, times: 3}
    - {fault: count, match: /$verb}
    - {triggered: count}
    - {cluster: GET /v1/$collection/$name, expect: {waiters: [{session: $session.session}, {session: $later.id}]}}
    - {use: rival-leaves}
    - {reply: grant}

- name: draining
  rule: C8
  steps:
    # The call times out before an attempt at the drained endpoint would.
    - {do: connect, timeout_ms: 4000}
    - {fault: drain, match: /jobs, nth: 2}
    - {do: put, tube: $name, body: first}
    - {do: put, tube: $name, body: second}
    - {do: put, tube: $name, body: third}

- name: rolling-restart
  rule: C8
  cluster: own
  steps:
    - {use: rival-acquires}
    - {use: client-waits, ttl_ms: 15000, wait_ms: 300000}
    - {do: lock, session: $session.id, name: $name-held, wait_ms: 0, as: held}
    - {do: work, tube: $name, concurrency: 1}
    - {use: later-waits}
    - {restart: n1}
    - {restart: n2}
    - {restart: n3}
    - {use: rival-leaves}
    - {reply: grant}
    - {do: check, of: $held.id}
    - {do: put, tube: $name, body: x}
    - {event: started}
    - {no_event: lost}

- name: refused-handshake
  rule: C9
  channel: false
  steps:
    - {use: client-holds, ttl_ms: 60000}
    - {use: client-is-holder}
    - {do: release, of: $grant.id}
    - {use: rival-acquires}

- name: another-cluster-behind-an-endpoint
  rule: L10
  each: [transport]
  steps:
    - {do: connect, timeout_ms: 8000}
    - {do: put, tube: $name, body: first}
    - {fault: reroute, match: /jobs, times: all}
    - {do: put, tube: $name, body: second, expect: [wrong_cluster, unavailable]}
    - {other_cluster: GET /v1/tubes/$name, expect: {total_jobs: 0}}

- name: odd-names
  rule: C11
  each: [transport]
  steps:
    - set: {odd: "$name /../a%2Fb?c#d+é😀;&=", encoded: $name%20%2F..%2Fa%252Fb%3Fc%23d%2B%C3%A9%F0%9F%98%80%3B%26%3D}
    - {cluster: GET /v1/locks/$encoded, as: before}
    - {do: watch, path: /locks/$odd, after: $before.index}
    - {do: lock, name: $odd, wait_ms: 0, as: grant}
    - {cluster: GET /v1/locks/$encoded, expect: {holders: [{token: $grant.token}]}}
    - {event: change, expect: {what: granted, path: /locks/$odd}}
    - {do: release, of: $grant.id}
    - {do: put, tube: $odd, body: x}
    - {do: work, tube: $odd, concurrency: 1}
    - {event: started, expect: {body: x}}
    - {do: put_task, pool: $odd, task: $odd}
    - {do: run, pool: $odd, concurrency: 1, ttl_ms: 60000}
    - {event: started, expect: {task: $odd}}

- name: dots-on-a-channel
  rule: C11
  steps:
    - {do: lock, name: ., shared: true, wait_ms: 0, as: grant}
    - {cluster: POST /v1/locks/./check, body: {token: $grant.token}, expect: {valid: true}}
    - {do: lock, name: .., shared: true, wait_ms: 0, as: grant}
    - {cluster: POST /v1/locks/../check, body: {token: $grant.token}, expect: {valid: true}}

- name: dots-over-http
  rule: C11
  channel: false
  steps:
    - {do: lock, name: ., shared: true, wait_ms: 0, expect: [ok, invalid]}
    - {do: lock, name: .., shared: true, wait_ms: 0, expect: [ok, invalid]}

- name: unknown-fields
  rule: C12
  each: [transport]
  unknown_fields: true
  steps:
    - {cluster: GET /v1/locks/$name, as: before}
    - {do: watch, path: /locks/$name, after: $before.index}
    - {use: client-holds, ttl_ms: 10000}
    - {event: change, expect: {what: granted}}
    - {cluster: POST /v1/locks/$name/revoke}
    - {event: lost, id: $grant.id}
    - {use: client-has-job, ttr_ms: 60000}
    - {do: finish, token: $job.token}
    - {use: job-is-deleted}
    - {use: client-has-task, ttl_ms: 60000}
    - {do: finish, token: $task.token}
    - {use: task-is-finished}

- name: repeated-response
  rule: C12
  steps:
    - {fault: repeat_response, times: all}
    - {use: client-holds, ttl_ms: 60000}
    - {do: release, of: $grant.id}
    - {use: rival-acquires}

- name: large-tokens
  rule: C13
  steps:
    - {use: client-holds, ttl_ms: 60000}
    - {do: check, of: $grant.id, expect: {token: {above: 4503599627370496}}}
    - {use: client-is-holder}
    - {do: release, of: $grant.id}
    - {cluster: GET /v1/locks/$name, expect: {holders: []}}

- name: token-and-tls
  rule: C14
  each: [transport]
  cluster: access
  tls: trusted
  steps:
    - {cluster: GET /v1/locks/$name, as: before}
    - {do: connect, token: $root_token}
    - {do: watch, path: /locks/$name, after: $before.index}
    - {use: client-holds, ttl_ms: 60000}
    - {use: client-is-holder}
    - {event: change, expect: {what: granted}}

- name: missing-token
  rule: C3
  cluster: access
  steps:
    - {do: put, tube: $name, body: x, expect: {code: access_token_missing, definite: true}}

- name: untrusted-certificate
  rule: C14
  tls: untrusted
  steps:
    - {do: connect, timeout_ms: 2000}
    - {do: put, tube: $name, body: x, expect: {code: {not: ok}}}
    - {cluster: GET /v1/tubes/$name, expect: {total_jobs: 0}}

- name: node-lacks-a-part-of-the-request
  rule: C20
  each: [transport]
  steps:
    - {set: {hint: {contains: upgrade the nodes}}}
    # The node takes the first path for the tube "$name/future", with a slash that a proxy has decoded.
    - {do: call, call: GET /v1/tubes/$name/future, expect: {code: not_found, detail: $hint}}
    - {do: call, call: GET /v1/tubes/$name/future, expect: {code: not_found, detail: {not: {contains: proxy}}}}
    - {do: call, call: DELETE /v1/locks/$name, expect: {code: method_not_allowed, detail: $hint}}
    - {do: call, call: POST /v1/tubes/$name/jobs, body: {body: x, future: 1}, expect: {code: bad_request, detail: $hint}}
    - {do: call, call: "GET /v1/tubes/$name?future=1", expect: {code: bad_request, detail: $hint}}
    - {do: call, call: POST /v1/batch, body: {commands: [{call: future}]}, expect: {code: bad_request, detail: $hint}}
