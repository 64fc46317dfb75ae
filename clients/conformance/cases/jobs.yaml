- name: lost-response-of-put
  rule: C1
  steps:
    - {fault: drop_response, match: /jobs}
    - {do: put, tube: $name, body: {to: [ann, 1]}, key: once, as: put}
    - {cluster: GET /v1/tubes/$name/jobs, expect: {jobs: [{job: $put.job, body: {to: [ann, 1]}}]}}

- name: lost-response-of-reserve
  rule: C1
  steps:
    - {fault: drop_response, match: /reserve}
    - {use: client-has-job, ttr_ms: 300000}
    - {cluster: GET /v1/jobs/$job.job, expect: {attempts: 1, state: reserved}}

- name: withdrawn-reserve
  rule: C7
  steps:
    - {fault: respond, match: /reserve, code: withdrawn}
    - {use: client-has-job, ttr_ms: 300000}

- name: lost-response-of-delete
  rule: C1
  steps:
    - {use: client-has-job, ttr_ms: 300000}
    - {fault: drop_request, match: /delete}
    - {fault: drop_response, match: /delete}
    - {do: finish, token: $job.token}
    - {triggered: drop_response}
    - {do: put, tube: $name, body: second}
    - {event: started, expect: {body: second}}
    - {use: job-is-deleted}
    - {no_event: failed}

- name: job-outlives-its-ttr
  rule: J1
  steps:
    - {fault: drop_response, match: /touch}
    - {use: client-has-job, ttr_ms: 5000}
    - {cluster: POST /v1/tubes/$name/reserve, body: {wait: 6s}, expect: {jobs: []}}
    - {do: check, token: $job.token}
    - {do: finish, token: $job.token}
    - {use: job-is-deleted}

- name: silence-during-a-job
  rule: J1
  steps:
    - {use: client-has-job, ttr_ms: 5000}
    - {fault: silence}
    - {use: rival-reserves}
    - {event: lost, token: $job.token, already: true}
    - {do: check, token: $job.token, expect: lost}

- name: job-after-a-long-wait
  rule: J2
  steps:
    - {do: work, tube: $name, concurrency: 1}
    - {poll: GET /v1/tubes/$name, expect: {waiting: 1}}
    - {do: put, tube: $name, body: x, ttr_ms: 4000, delay_ms: 4500}
    - {event: started, as: job}
    - {do: check, token: $job.token}
    - {cluster: GET /v1/jobs/$job.job, expect: {attempts: 1}}

- name: job-arrives-after-its-ttr
  rule: J2
  steps:
    - {do: put, tube: $name, body: first, ttr_ms: 2000, as: put}
    - {fault: hold_response, match: /reserve, times: all}
    - {do: work, tube: $name, concurrency: 1}
    - {triggered: hold_response}
    - {poll: GET /v1/jobs/$put.job, expect: {timeouts: 1}}
    - {cluster: POST /v1/tubes/$name/purge}
    - {resume: hold_response}
    - {do: put, tube: $name, body: second}
    - {event: started, expect: {body: second}}

- name: job-is-purged
  rule: J3
  steps:
    - {use: client-has-job, ttr_ms: 300000}
    - {cluster: POST /v1/tubes/$name/purge}
    - {event: lost, token: $job.token}

- name: failed-job-is-retried
  rule: J4
  steps:
    - {use: client-has-job, ttr_ms: 300000}
    - {fault: drop_response, match: /release}
    - {do: finish, token: $job.token, error: broken}
    - {event: started, expect: {job: $job.job, token: {above: $job.token}}, as: job}
    - {cluster: GET /v1/jobs/$job.job, expect: {failures: 1, attempts: 2}}
    - {do: finish, token: $job.token}
    - {use: job-is-deleted}

- name: job-has-its-own-name-and-limit
  rule: J4
  steps:
    - {do: put, tube: $name, body: x, name: resize, max_failures: 7, retry_ms: 3000, as: put}
    - {cluster: GET /v1/jobs/$put.job, expect: {retry: {max_failures: 7, delay_ms: 3000}}}
    - {do: work, tube: $name, concurrency: 1}
    - {event: started, expect: {name: resize, max_failures: 7}}

- name: job-has-its-times
  rule: J4
  steps:
    - {cluster: POST /v1/tubes/$name/jobs, body: {body: x, at: "2020-02-02T00:00:00.123Z"}, as: put}
    - {cluster: GET /v1/jobs/$put.job, as: view}
    - {do: work, tube: $name, concurrency: 1}
    - {event: started, expect: {created_at_ms: $view.created_at_ms, due_at_ms: 1580601600123}}

- name: tube-chooses-the-backoff
  rule: J4
  steps:
    - {cluster: PUT /v1/tubes/$name, body: {retry: {delay: 1h}}}
    - {use: client-has-job, ttr_ms: 300000}
    - {do: finish, token: $job.token, error: broken}
    - {poll: GET /v1/jobs/$job.job, expect: {state: retrying, failures: 1, time_left_ms: {above: 3000000}}}

- name: tube-limits-the-failures
  rule: J4
  steps:
    - {cluster: PUT /v1/tubes/$name, body: {retry: {max_failures: 2, delay: 1ms}}}
    - {use: client-has-job, ttr_ms: 300000}
    - {do: finish, token: $job.token, error: broken}
    - {event: started, as: job}
    - {do: finish, token: $job.token, error: broken}
    - {poll: GET /v1/jobs/$job.job, expect: {state: failed, failures: 2, last_error: {message: broken}}}

- name: job-fails-for-good
  rule: J4
  steps:
    - {cluster: PUT /v1/tubes/$name, body: {group_limit: 1, failed_blocks_group: false}}
    - {cluster: POST /v1/tubes/$name/jobs, body: {body: first, group: ann}}
    - {cluster: POST /v1/tubes/$name/jobs, body: {body: second, group: ann}}
    - {do: work, tube: $name, concurrency: 2}
    - {event: started, expect: {body: first}, as: job}
    - {do: finish, token: $job.token, error: broken, permanent: true}
    - {event: started, expect: {body: second}}
    - {cluster: GET /v1/jobs/$job.job, expect: {state: failed, failures: 1, last_error: {message: broken}}}

- name: postponed-job-has-not-failed
  rule: J4
  steps:
    - {cluster: PUT /v1/tubes/$name, body: {retry: {max_failures: 1}}}
    - {use: client-has-job, ttr_ms: 300000}
    - {do: finish, token: $job.token, delay_ms: 3600000}
    - {poll: GET /v1/jobs/$job.job, expect: {state: delayed, failures: 0, time_left_ms: {above: 3000000}}}

- name: job-succeeds-after-it-was-told-to-stop
  rule: J4
  steps:
    - {use: client-has-job, ttr_ms: 300000}
    - {do: stop, of: $worker.id, as: stop, background: true}
    - {event: lost, token: $job.token}
    - {do: finish, token: $job.token}
    - {reply: stop}
    - {use: job-is-deleted}

- name: job-succeeds-after-its-lease
  rule: J4
  steps:
    - {use: client-has-job, ttr_ms: 5000}
    - {fault: respond, match: /touch, code: no_leader, times: all}
    - {fault: count, match: /delete}
    - {event: lost, token: $job.token}
    - {do: finish, token: $job.token}
    - {triggered: count}

- name: job-kills-its-process
  rule: J7
  steps:
    - {cluster: PUT /v1/tubes/$name, body: {retry: {max_failures: 1}}}
    - {cluster: POST /v1/tubes/$name/jobs, body: {body: deadly, ttr: 5s}, as: deadly}
    - {cluster: POST /v1/tubes/$name/jobs, body: {body: healthy, ttr: 5s, priority: 1}}
    - {do: work, tube: $name, concurrency: 2}
    - {event: started}
    - {event: started}
    - {signal: SIGKILL}
    - {poll: GET /v1/tubes/$name, expect: {ready: 2}}
    - {do: connect}
    - {do: work, tube: $name, concurrency: 1}
    - {event: started, expect: {body: deadly}}
    - {signal: SIGKILL}
    - {poll: GET /v1/jobs/$deadly.job, expect: {state: failed}}
    - {do: connect}
    - {do: work, tube: $name, concurrency: 2}
    - {event: started, expect: {body: healthy}, as: job}
    - {do: finish, token: $job.token}
    - {use: job-is-deleted}

- name: time-limit-of-a-job
  rule: J8
  steps:
    - {do: put, tube: $name, body: x, ttr_ms: 300000}
    - {do: work, tube: $name, concurrency: 1, max_run_ms: 500}
    - {event: started, as: job}
    - {event: lost, token: $job.token}
    - {do: finish, token: $job.token, error: stopped}
    - {poll: GET /v1/jobs/$job.job, expect: {failures: {above: 0}}}

- name: worker-reserves-for-free-capacity
  rule: J5
  steps:
    - {do: put, tube: $name, body: x}
    - {do: put, tube: $name, body: x}
    - {do: put, tube: $name, body: x}
    - {do: work, tube: $name, concurrency: 2}
    - {event: started, as: job}
    - {event: started}
    - {no_event: started, for_ms: 500}
    - {cluster: GET /v1/tubes/$name, expect: {reserved: 2, ready: 1}}
    - {do: finish, token: $job.token}
    - {event: started}

- name: reserve-does-not-wait-for-the-delete
  rule: J5
  steps:
    - {use: client-has-job, ttr_ms: 300000}
    - {do: put, tube: $name, body: second}
    - {do: put, tube: $name, body: third}
    - {fault: hold_request, match: /delete, times: all}
    # After a short job, the worker may reserve ahead.
    - {no_event: started, for_ms: 100}
    - {do: finish, token: $job.token}
    - {event: started, expect: {body: second}, as: job}
    - {do: finish, token: $job.token}
    - {no_event: started, for_ms: 500}
    - {resume: hold_request}
    - {event: started, expect: {body: third}}

- name: stop-races-with-a-reservation
  rule: J5
  each: [transport]
  steps:
    - {do: put, tube: $name, body: x, ttr_ms: 300000, as: put}
    - {fault: hold_response, match: /reserve}
    - {do: work, tube: $name, concurrency: 1, as: worker}
    - {triggered: hold_response}
    - {do: stop, of: $worker.id, as: stop, background: true}
    - {use: commands-have-begun}
    - {resume: hold_response}
    - {use: rival-reserves}
    - {cluster: GET /v1/jobs/$put.job, expect: {failures: 0}}
    - {reply: stop}

- name: job-ends-within-the-grace-time
  rule: J6
  steps:
    - {use: client-has-job, ttr_ms: 4000}
    - {do: stop, of: $worker.id, grace_ms: 60000, as: stop, background: true}
    - {cluster: POST /v1/tubes/$name/reserve, body: {wait: 5s}, expect: {jobs: []}}
    - {no_event: lost}
    - {do: finish, token: $job.token}
    - {reply: stop}
    - {cluster: GET /v1/jobs/$job.job, expect: job_not_found}
