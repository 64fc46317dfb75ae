# A client cancels a job whose function runs.

- name: cancelled-job-keeps-its-group
  rule: J10
  each: [cancel]
  steps:
    - {use: client-has-job-of-a-group, ttr: 5s}
    - {use: job-is-cancelled}
    - {event: lost, token: $job.token, expect: {cancel_requested: true}}
    - {no_event: started, for_ms: 6000}
    - {cluster: GET /v1/jobs/$job.job, expect: {state: reserved, cancel_requested: true}}
    - {do: finish, token: $job.token, interrupted: true}
    - {event: started, expect: {body: second}}
    - {cluster: GET /v1/jobs/$job.job, expect: {state: cancelled, attempts: 1, failures: 0}}
    - {no_event: lost}
    - {no_event: reported}
    - {no_event: failed}

- name: cancelled-function-still-succeeds
  rule: J10
  steps:
    - {use: client-has-job-of-a-group, ttr: 10s}
    - {use: job-is-cancelled}
    - {event: lost, token: $job.token}
    - {do: finish, token: $job.token}
    - {event: started, expect: {body: second}}
    - {cluster: GET /v1/jobs/$job.job, expect: {state: done}}
    - {no_event: reported}

- name: cancelled-function-fails
  rule: J10
  steps:
    - {use: client-has-job-of-a-group, ttr: 10s}
    - {use: job-is-cancelled}
    - {event: lost, token: $job.token}
    - {do: finish, token: $job.token, error: its child was killed}
    - {event: started, expect: {body: second}}
    - {cluster: GET /v1/jobs/$job.job, expect: {state: cancelled, failures: 0}}
    - {no_event: failed}

- name: stop-is-not-a-cancel
  rule: J10
  steps:
    - {use: client-has-job, ttr_ms: 300000}
    - {do: stop, of: $worker.id, background: true}
    - {event: lost, token: $job.token, expect: {cancel_requested: false}}

- name: job-is-cancelled-before-its-function
  rule: J10
  steps:
    - {use: group-has-two-jobs, ttr: 5m}
    - {use: first-touch-becomes-due}
    - {use: job-is-cancelled}
    - {resume: hold_response}
    - {event: started, expect: {body: second}}
    - {cluster: GET /v1/jobs/$put.job, expect: {state: cancelled, failures: 0}}
    - {no_event: reported}

- name: cancelled-function-outlasts-the-close
  rule: J10
  steps:
    - {use: client-has-job-of-a-group, ttr: 5m}
    - {use: job-is-cancelled}
    - {event: lost, token: $job.token}
    - {do: close}
    - {cluster: POST /v1/tubes/$name/reserve, body: {wait: 1s}, expect: {jobs: []}}

- name: cancel-survives-a-leader-kill
  rule: J10
  cluster: own
  alone: true
  steps:
    - {use: client-has-job-of-a-group, ttr: 5m}
    # Only the next leader can pass the request on.
    - {fault: hold_request, match: /touch, times: all}
    - {triggered: hold_request}
    - {use: job-is-cancelled}
    - {kill: leader}
    - {resume: hold_request}
    - {event: lost, token: $job.token, expect: {cancel_requested: true}}
    - {no_event: started, for_ms: 1000}
    - {do: finish, token: $job.token, interrupted: true}
    - {event: started, expect: {body: second}}
    - {cluster: GET /v1/jobs/$job.job, expect: {state: cancelled, attempts: 1, failures: 0}}
    - {no_event: failed}
