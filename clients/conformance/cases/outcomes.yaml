# The outcome of a job reaches the cluster after an outage.

- name: outcomes-outlast-an-outage
  rule: J11
  cluster: own
  alone: true
  steps:
    - {do: connect, timeout_ms: 5000}
    - {use: client-has-three-jobs, ttr: 10s}
    - {kill: all}
    - {do: finish, token: $first.token}
    - {do: finish, token: $second.token, error: broken}
    - {event: lost, token: $third.token}
    # The outage lasts longer than the TTR, and than the timeout of a call.
    - {no_event: failed, for_ms: 3000}
    - {start: all}
    - {poll: GET /v1/jobs/$first.job, expect: {state: done, attempts: 1, failures: 0}}
    - {poll: GET /v1/jobs/$second.job, expect: {state: failed, failures: 1, timeouts: 0, last_error: {message: broken}}}
    - {no_event: started}
    - {no_event: failed}

- name: interrupted-job-is-released-after-an-outage
  rule: J12
  cluster: own
  alone: true
  steps:
    - {do: connect, timeout_ms: 5000}
    - {use: client-has-three-jobs, ttr: 10s}
    - {kill: all}
    - {event: lost, token: $first.token, expect: {cancel_requested: false}}
    - {event: lost, token: $second.token}
    - {event: lost, token: $third.token}
    - {do: finish, token: $first.token}
    - {do: finish, token: $second.token, interrupted: true}
    - {do: finish, token: $third.token, error: stopped}
    - {no_event: failed, for_ms: 6000}
    - {start: all}
    - {poll: GET /v1/jobs/$first.job, expect: {state: done, attempts: 1, failures: 0}}
    - {event: started, job: $second.job}
    - {event: started, job: $third.job}
    - {cluster: GET /v1/jobs/$second.job, expect: {releases: 1, failures: 0, timeouts: 0, suspect: false}}
    - {cluster: GET /v1/jobs/$third.job, expect: {releases: 1, failures: 0, timeouts: 0, suspect: false}}

- name: lost-job-is-kept-until-its-function-ends
  rule: J12
  cluster: own
  alone: true
  steps:
    - {use: client-has-three-jobs, ttr: 10s}
    - {kill: all}
    - {event: lost, token: $first.token}
    - {start: all}
    # The function ignores its interruption for longer than the TTR.
    - {no_event: started, for_ms: 12000}
    - {do: check, token: $second.token, expect: lost}
    - {cluster: GET /v1/jobs/$first.job, expect: {state: reserved, timeouts: 0}}
    - {do: finish, token: $first.token}
    - {poll: GET /v1/jobs/$first.job, expect: {state: done, attempts: 1, failures: 0}}

- name: job-is-released-if-its-first-touch-fails
  rule: J12
  steps:
    - {do: connect, timeout_ms: 5000}
    - {do: put, tube: $name, body: first, ttr_ms: 300000, as: put}
    - {use: first-touch-becomes-due}
    - {fault: respond, match: /touch, code: disk_full, times: all}
    - {fault: drop_request, match: /release, times: all}
    - {resume: hold_response}
    - {triggered: drop_request}
    - {no_event: started, for_ms: 6000}
    - {resume: respond}
    - {resume: drop_request}
    - {event: started, expect: {job: $put.job}}
    - {cluster: GET /v1/jobs/$put.job, expect: {releases: {above: 0}, failures: 0}}

- name: outcomes-survive-a-leader-kill
  rule: J11
  cluster: own
  alone: true
  steps:
    - {use: client-has-three-jobs, ttr: 5m}
    # The old leader applies the release. The deletes arrive during the election.
    - {fault: hold_response, match: /release, times: all}
    - {fault: hold_request, match: /delete, times: all}
    - {do: finish, token: $first.token, error: broken}
    - {do: finish, token: $second.token}
    - {triggered: hold_response}
    - {triggered: hold_request}
    - {kill: leader}
    - {cut: all}
    - {resume: hold_response}
    - {resume: hold_request}
    - {do: finish, token: $third.token}
    - {do: stop, of: $worker.id, grace_ms: 300000}
    - {cluster: GET /v1/jobs/$first.job, expect: {state: failed, failures: 1}}
    - {cluster: GET /v1/jobs/$second.job, expect: {state: done, attempts: 1}}
    - {cluster: GET /v1/jobs/$third.job, expect: {state: done, attempts: 1}}
    - {no_event: failed}

- name: repeated-delete-reports-no-loss
  rule: J11
  steps:
    - {do: connect, timeout_ms: 5000}
    - {use: client-has-job, ttr_ms: 5000}
    - {fault: drop_response, match: /delete}
    # After this error, a client may begin a new call. It must keep the key.
    - {fault: respond, match: /delete, code: disk_full}
    - {fault: drop_request, match: '/delete|/touch', times: all}
    - {do: finish, token: $job.token}
    - {triggered: respond}
    - {no_event: failed, for_ms: 6000}
    - {fault: hold_response, match: /delete, for_ms: 0}
    - {resume: drop_request}
    - {triggered: hold_response, expect: {response: {one_of: [{refused: []}, {code: null, refused: null}]}}}
    - {do: stop, of: $worker.id, grace_ms: 300000}
    - {no_event: reported, detail: {contains: $job.job}}

- name: outcomes-do-not-reach-a-restored-cluster
  rule: J11
  each: [transport]
  alone: true
  steps:
    - {use: client-has-three-jobs, ttr: 5m}
    - {fault: drop_request, match: '/delete|/release', times: all}
    - {do: finish, token: $first.token}
    - {do: finish, token: $second.token, error: broken}
    - {triggered: drop_request}
    - {restore: all}
    - {resume: drop_request}
    - {event: reported, detail: {contains: $first.job}}
    # This function ends when the client has already seen the other cluster.
    - {event: lost, token: $third.token}
    - {do: finish, token: $third.token}
    - {no_event: started, for_ms: 2000}
    - {cluster: GET /v1/jobs/$first.job, expect: {state: reserved}}
    - {cluster: GET /v1/jobs/$second.job, expect: {state: reserved}}
    - {cluster: GET /v1/jobs/$third.job, expect: {state: reserved}}

- name: outcome-is-repeated-within-the-grace-time
  rule: J11
  steps:
    - {do: connect, timeout_ms: 5000}
    - {use: client-has-job, ttr_ms: 5000}
    - {fault: drop_request, match: /delete, times: all}
    - {do: finish, token: $job.token}
    - {do: stop, of: $worker.id, grace_ms: 300000, as: stop, background: true}
    - {no_reply: stop, for_ms: 6000}
    - {fault: count, match: /delete}
    - {resume: drop_request}
    - {triggered: count}
    - {reply: stop}

- name: grace-time-limits-the-repeats
  rule: J11
  steps:
    - {use: client-has-three-jobs, ttr: 5m}
    - {fault: drop_request, match: '/delete|/release', times: all}
    - {do: finish, token: $first.token}
    - {do: finish, token: $second.token, error: broken}
    - {do: finish, token: $third.token, delay_ms: 1000}
    - {triggered: drop_request}
    - {do: stop, of: $worker.id, grace_ms: 500}
    - {event: reported}
    - {exit: 0}

- name: credentials-in-an-error-are-masked
  rule: J14
  each: [attempt]
  variables: {ttl_ms: 300000}
  steps:
    - {do: connect, token: an-unusual-token}
    - {use: function-runs}
    - do: finish
      token: $held.token
      permanent: true
      error: >-
        an-unusual-token ct_ann_0123456789abcdef0123456789abcdef eyJhbGciOiJFUzI1NiJ9.eyJzdWIiOiJhbm4ifQ.c2ln
        postgres://ann:p@ss@db:5432/shop postgres://db/shop?password=pass&user=ann https://example.com:8080/@ann
    - use: error-is-stored
      message: >-
        *** *** ***
        postgres://ann:***@db:5432/shop postgres://db/shop?password=***&user=ann https://example.com:8080/@ann
      secret: unusual

- name: job-of-a-late-response-is-started
  rule: J5
  each: [transport]
  steps:
    - {do: connect, timeout_ms: 3000}
    - {cluster: PUT /v1/tubes/$name, body: {rate: {limit: 1, per: 1h}}}
    - {do: put, tube: $name, body: first, ttr_ms: 300000, as: put}
    # The reserve takes effect, but the client gives it up: its wait is at most 20 s.
    - {fault: drop_response, match: /reserve, times: all}
    - {do: work, tube: $name, concurrency: 1}
    - {triggered: drop_response}
    - {no_event: started, for_ms: 25000}
    - {resume: drop_response}
    - {event: started, expect: {job: $put.job}}
    - {cluster: GET /v1/jobs/$put.job, expect: {attempts: 1, releases: 0}}

- name: job-of-a-reserve-that-ends-with-an-error-is-started
  rule: J5
  steps:
    - {cluster: PUT /v1/tubes/$name, body: {rate: {limit: 1, per: 1h}}}
    - {do: put, tube: $name, body: first, ttr_ms: 300000, as: put}
    - {fault: drop_response, match: /reserve}
    - {fault: respond, match: /reserve, code: internal}
    - {do: work, tube: $name, concurrency: 1}
    - {event: started, expect: {job: $put.job}}
    - {cluster: GET /v1/jobs/$put.job, expect: {attempts: 1, releases: 0}}
