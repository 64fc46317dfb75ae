- name: slow-function-keeps-its-work
  rule: P1
  each: [service, stop]
  steps:
    - {use: function-runs, ttl_ms: 5000}
    - {use: service-is-stopped}
    - {event: lost, token: $held.token}
    - {use: rival-gets-nothing, wait: 9s}
    - {do: finish, token: $held.token, error: stopped}
    - {use: rival-takes-over, failures: 0}
    - {reply: stop}
    - {no_event: lost}

- name: time-limit-keeps-the-order-of-a-group
  rule: P1
  steps:
    - {cluster: PUT /v1/tubes/$name, body: {group_limit: 1}}
    - {cluster: POST /v1/tubes/$name/jobs, body: {body: old address, group: ann, ttr: 5s}}
    - {cluster: POST /v1/tubes/$name/jobs, body: {body: new address, group: ann}}
    - {do: work, tube: $name, concurrency: 1, max_run_ms: 1000}
    - {do: work, tube: $name, concurrency: 1, max_run_ms: 1000}
    - {event: started, expect: {body: old address}, as: job}
    - {event: lost, token: $job.token}
    - {no_event: started, for_ms: 10000}
    - {do: finish, token: $job.token}
    - {event: started, expect: {body: new address}}

- name: lost-function-still-uses-capacity
  rule: P1
  each: [attempt, pushes]
  steps:
    - {use: function-runs, ttl_ms: 300000}
    - {use: work-is-replaced}
    - {event: lost, token: $held.token}
    - {no_event: started, for_ms: 1500}
    - {do: finish, token: $held.token, error: stopped}
    - {event: started}

- name: late-task-counts-only-once
  rule: P1
  steps:
    - {do: put_task, pool: $name, task: first}
    - {do: run, pool: $name, concurrency: 2, ttl_ms: 300000, max_run_ms: 500}
    - {event: started, as: task}
    - {event: lost, token: $task.token}
    - {do: put_task, pool: $name, task: second}
    - {event: started, expect: {task: second}}
    - {cluster: GET /v1/pools/$name/tasks/first, expect: {token: $task.token, failures: 0}}

- name: leader-is-interrupted-at-once
  rule: P2
  steps:
    - {use: client-leads, ttl_ms: 300000}
    - {do: stop, of: $election.id, grace_ms: 300000, as: stop, background: true}
    - {event: lost, token: $leader.token}
    - {do: finish, token: $leader.token}
    - {use: rival-is-elected}
    - {reply: stop}
    - {no_event: failed}

- name: stop-waits-for-the-delete
  rule: P2
  steps:
    - {use: client-has-job, ttr_ms: 300000}
    - {fault: hold_request, match: /delete, times: all}
    - {do: stop, of: $worker.id, grace_ms: 300000, as: stop, background: true}
    - {do: finish, token: $job.token}
    - {no_reply: stop, for_ms: 4000}
    - {resume: hold_request}
    - {reply: stop}
    - {cluster: GET /v1/jobs/$job.job, expect: job_not_found}

- name: limit-and-then-stop
  rule: P3
  each: [attempt]
  steps:
    - {use: function-runs, ttl_ms: 5000, max_run_ms: 500}
    - {event: lost, token: $held.token}
    - {do: stop, of: $service.id, as: stop, background: true}
    - {use: rival-gets-nothing, wait: 9s}
    - {do: finish, token: $held.token, error: stopped}
    - {use: rival-takes-over, failures: 1}
    - {reply: stop}
    - {no_event: lost}

- name: stop-and-then-limit
  rule: P3
  each: [attempt]
  steps:
    - {use: function-runs, ttl_ms: 300000, max_run_ms: 5000}
    - {do: stop, of: $service.id, as: stop, background: true}
    - {event: lost, token: $held.token}
    - {no_event: lost, for_ms: 11000}
    - {do: finish, token: $held.token, error: stopped}
    - {use: rival-takes-over, failures: 0}
    - {reply: stop}

- name: error-within-the-grace-time
  rule: P7
  each: [attempt]
  steps:
    - {use: function-runs, ttl_ms: 300000}
    - {do: stop, of: $service.id, grace_ms: 300000, as: stop, background: true}
    - {use: commands-have-begun}
    - {do: finish, token: $held.token, error: its child was killed}
    - {use: rival-takes-over, failures: 0}
    - {event: reported}
    - {reply: stop}
    - {no_event: lost}

- name: job-fails-for-good-after-a-stop
  rule: P7
  steps:
    - {use: client-has-job, ttr_ms: 300000}
    - {do: stop, of: $worker.id, as: stop, background: true}
    - {event: lost, token: $job.token}
    - {do: finish, token: $job.token, error: broken, permanent: true}
    - {reply: stop}
    - {cluster: GET /v1/jobs/$job.job, expect: {state: failed, last_error: {message: broken}}}

- name: error-just-before-a-stop
  rule: P8
  each: [attempt]
  alone: true
  steps:
    - {use: function-runs, ttl_ms: 300000}
    - {do: finish, token: $held.token, error: its child was killed}
    - {do: stop, of: $service.id, grace_ms: 300000}
    - {use: rival-takes-over, failures: 0}

- name: error-waits-without-using-capacity
  rule: P8
  each: [attempt]
  alone: true
  steps:
    - {use: function-runs, ttl_ms: 300000}
    - {use: more-work-arrives}
    - {fault: hold_request, match: /release, times: all}
    - {do: finish, token: $held.token, error: broken}
    - {event: started, expect: {token: {above: $held.token}}}
    - {triggered: hold_request}

- name: function-ends-during-the-close
  rule: P5
  each: [service]
  steps:
    - {use: function-runs, ttl_ms: 300000}
    - {do: close, as: close, background: true}
    - {event: lost, token: $held.token}
    - {do: finish, token: $held.token, error: stopped}
    - {reply: close}
    - {use: rival-takes-over, failures: 0}

- name: function-outlasts-the-close
  rule: P5
  each: [service]
  steps:
    - {use: function-runs, ttl_ms: 300000}
    - {fault: drop_request, match: /release}
    - {do: close}
    - {use: work-is-handed-over, failures: 0}

- name: function-outlasts-a-stop-and-the-close
  rule: P5
  each: [service]
  steps:
    - {use: function-runs, ttl_ms: 300000}
    - {do: stop, of: $service.id, as: stop, background: true}
    - {event: lost, token: $held.token}
    - {use: rival-gets-nothing, wait: 4s}
    - {do: close}
    - {use: work-is-handed-over, failures: 0}
    - {no_event: lost}

- name: close-does-not-overtake-a-delayed-release
  rule: P5
  each: [service]
  steps:
    - {use: function-runs, ttl_ms: 300000}
    - {fault: hold_request, match: /release, times: all}
    - {do: close}
    - {use: rival-gets-nothing, wait: 1s}

- name: revoked-leader-outlasts-the-close
  rule: P5
  steps:
    - {use: client-leads, ttl_ms: 300000}
    - {cluster: POST /v1/locks/election%2F$name/revoke}
    - {event: lost, token: $leader.token}
    - {do: close}
    - {use: rival-is-not-elected, wait: 1s}

- name: stopped-and-revoked-leader-outlasts-the-close
  rule: P5
  steps:
    - {use: client-leads, ttl_ms: 300000}
    - {do: stop, of: $election.id, as: stop, background: true}
    - {event: lost, token: $leader.token}
    - {cluster: POST /v1/locks/election%2F$name/revoke}
    - {do: close}
    - {use: rival-is-not-elected, wait: 1s}

- name: revoked-task-outlasts-the-close
  rule: P5
  steps:
    - {use: client-has-task, ttl_ms: 300000}
    - {cluster: POST /v1/pools/$name/revoke}
    - {event: lost, token: $task.token}
    - {do: close}
    - {use: rival-gets-no-task}

- name: block-closes-its-client
  rule: P5
  steps:
    - {do: session, ttl_ms: 300000, as: session}
    - {do: close_in_block, session: $session.id, name: $name, background: true}
    - {event: closed}
    - {use: rival-waits-in-vain, wait: 500ms}

- name: refused-result-is-reported
  rule: P6
  each: [attempt]
  steps:
    - {use: function-runs, ttl_ms: 300000}
    - {fault: hold_request, match: '/delete|/finish', times: all}
    - {do: finish, token: $held.token}
    - {triggered: hold_request}
    - {use: work-is-replaced}
    - {resume: hold_request}
    - {event: reported}
