- name: lost-responses-of-put-and-work
  rule: C2
  steps:
    - {fault: drop_response, match: PUT .*/tasks}
    - {fault: drop_response, match: '/work '}
    - {use: client-has-task, ttl_ms: 300000}
    - {cluster: GET /v1/pools/$name/tasks/first, expect: {token: $task.token}}

- name: silence-during-a-task
  rule: T1
  steps:
    - {use: client-has-task, ttl_ms: 5000}
    - {fault: silence}
    - {use: rival-gets-task}
    - {event: lost, token: $task.token, already: true}
    - {do: check, token: $task.token, expect: lost}

- name: runner-continues-with-a-new-session
  rule: T1
  steps:
    - {use: client-has-task, ttl_ms: 300000}
    - {cluster: GET /v1/pools/$name/tasks/first, as: view}
    - {cluster: POST /v1/sessions/$view.holder/revoke, body: {force: true}}
    - {event: lost, token: $task.token}
    - {do: finish, token: $task.token, error: stopped}
    - {event: started, expect: {task: first, token: {above: $task.token}}}

- name: revoke-a-task
  rule: T1
  each: [pushes]
  steps:
    - {use: client-has-task, ttl_ms: 300000}
    - {cluster: POST /v1/pools/$name/revoke}
    - {event: lost, token: $task.token}
    - {use: rival-gets-no-task}
    - {do: finish, token: $task.token, error: stopped}
    - {poll: GET /v1/pools/$name/tasks/first, expect: {token: {not: $task.token}}}

- name: task-starts-once
  rule: T2
  steps:
    - {use: client-has-task, ttl_ms: 300000}
    - {fault: hold_request, match: /finish, times: all}
    - {do: finish, token: $task.token}
    - {triggered: hold_request}
    - {no_event: started, for_ms: 2000}
    - {resume: hold_request}
    - {use: task-is-finished}
    - {no_event: started}

- name: permanent-task-starts-again-after-a-return
  rule: T2
  steps:
    - {use: client-has-permanent-task}
    - {do: finish, token: $task.token}
    - {event: started, expect: {task: first, token: {above: $task.token}}}
    - {cluster: GET /v1/pools/$name/tasks/first, expect: {failures: 0}}

- name: busy-runner-gets-more-tasks
  rule: T3
  steps:
    - {use: client-has-task, ttl_ms: 300000}
    - {cluster: PUT /v1/pools/$name/tasks, body: {tasks: [{id: second}, {id: third}]}}
    - {event: started, expect: {task: second}}
    - {cluster: GET /v1/pools/$name/tasks/third, expect: {state: free}}

- name: task-is-removed
  rule: T3
  pushes: false
  steps:
    - {use: client-has-task, ttl_ms: 300000}
    - {cluster: DELETE /v1/pools/$name/tasks/first}
    - {event: lost, token: $task.token}

- name: task-is-removed-in-the-grace-time
  rule: T3
  pushes: false
  steps:
    - {use: client-has-task, ttl_ms: 300000}
    - {do: stop, of: $runner.id, grace_ms: 300000, as: stop, background: true}
    - {use: commands-have-begun}
    - {cluster: DELETE /v1/pools/$name/tasks/first}
    - {event: lost, token: $task.token}
    - {do: finish, token: $task.token}
    - {reply: stop}

- name: task-is-given-back-after-its-function
  rule: T4
  steps:
    - {use: client-has-task, ttl_ms: 300000}
    - {cluster: DELETE /v1/pools/$name/tasks/first}
    - {cluster: PUT /v1/pools/$name/tasks, body: {tasks: [{id: first}]}}
    - {event: lost, token: $task.token}
    - {no_event: started, for_ms: 1500}
    - {cluster: GET /v1/pools/$name/tasks/first, expect: {state: blocked}}
    - {do: finish, token: $task.token, error: stopped}
    - {event: started, expect: {task: first}}

- name: finish-outlasts-an-outage
  rule: T5
  steps:
    - {do: connect, timeout_ms: 8000}
    - {use: client-has-task, ttl_ms: 300000}
    - {fault: drop_request, match: /finish, times: all}
    - {fault: drop_response, match: /finish}
    - {do: finish, token: $task.token}
    - {no_event: started, for_ms: 9000}
    - {resume: drop_request}
    - {use: task-is-finished}
    - {triggered: drop_response}

- name: failed-task-is-retried
  rule: T5
  steps:
    - {use: client-has-task, ttl_ms: 300000}
    - {fault: drop_response, match: /release}
    - {do: finish, token: $task.token, error: broken}
    - {event: started, expect: {task: first, token: {above: $task.token}}}
    - {cluster: GET /v1/pools/$name/tasks/first, expect: {failures: 1}}

- name: task-fails-for-good
  rule: T5
  steps:
    - {use: client-has-task, ttl_ms: 300000}
    - {do: finish, token: $task.token, error: broken, permanent: true}
    - {poll: GET /v1/pools/$name/tasks/first, expect: {state: failed, failures: 1}}

- name: postponed-task-has-not-failed
  rule: T5
  steps:
    - {use: client-has-task, ttl_ms: 300000}
    - {do: finish, token: $task.token, delay_ms: 3600000}
    - {poll: GET /v1/pools/$name/tasks/first, expect: {state: delayed, failures: 0}}

- name: task-succeeds-in-the-grace-time
  rule: T5
  steps:
    - {use: client-has-task, ttl_ms: 300000}
    - {do: stop, of: $runner.id, grace_ms: 300000, as: stop, background: true}
    - {use: commands-have-begun}
    - {do: finish, token: $task.token}
    - {reply: stop}
    - {use: task-is-finished}

- name: endless-task-outlasts-a-stop
  rule: T8
  steps:
    - {use: client-has-task, ttl_ms: 300000}
    - {do: stop, of: $runner.id, as: stop, background: true}
    - {event: lost, token: $task.token}
    - {do: finish, token: $task.token}
    - {reply: stop}
    - {cluster: GET /v1/pools/$name/tasks/first, expect: {state: free, failures: 0}}

- name: endless-task-outlasts-a-revocation
  rule: T8
  steps:
    - {use: client-has-task, ttl_ms: 300000}
    - {cluster: POST /v1/pools/$name/revoke}
    - {event: lost, token: $task.token}
    - {do: finish, token: $task.token}
    - {event: started, expect: {task: first, token: {above: $task.token}}}

- name: endless-task-moves-to-a-new-worker
  rule: T8
  steps:
    - {use: client-has-task, ttl_ms: 300000}
    - {cluster: PUT /v1/pools/$name/tasks, body: {tasks: [], give_back: true}}
    - {do: put_task, pool: $name, task: second}
    - {event: started, expect: {task: second}, as: second}
    - {use: new-rival}
    - {cluster: POST /v1/pools/$name/work, body: {session: $rival.session}, expect: {tasks: []}}
    - {event: lost, token: $second.token}
    - {do: finish, token: $second.token}
    - {cluster: POST /v1/pools/$name/work, body: {session: $rival.session, wait: 30s}, expect: {tasks: [{id: second, failures: 0}]}}

- name: endless-task-outlasts-its-time-limit
  rule: T8
  steps:
    - {do: put_task, pool: $name, task: first}
    - {do: run, pool: $name, concurrency: 1, ttl_ms: 300000, max_run_ms: 500}
    - {event: started, as: task}
    - {event: lost, token: $task.token}
    - {do: finish, token: $task.token}
    - {poll: GET /v1/pools/$name/tasks/first, expect: {failures: {above: 0}}}

- name: permanent-task-outlasts-the-limit-of-failures
  rule: T9
  steps:
    - {use: client-has-permanent-task}
    - {do: finish, token: $task.token, error: broken}
    - {event: started, as: second}
    - {do: finish, token: $second.token, error: broken}
    - {event: started}
    - {cluster: GET /v1/pools/$name/tasks/first, expect: {state: held, failures: 2}}

- name: permanent-task-does-not-fail-for-good
  rule: T9
  steps:
    - {use: client-has-permanent-task}
    - {do: finish, token: $task.token, error: broken, permanent: true}
    - {event: started, expect: {task: first, token: {above: $task.token}}}
    - {cluster: GET /v1/pools/$name/tasks/first, expect: {failures: 1}}

- name: permanent-task-is-handed-over-without-a-backoff
  rule: T8
  steps:
    - {use: client-has-permanent-task}
    - {do: stop, of: $runner.id, as: stop, background: true}
    - {event: lost, token: $task.token}
    - {do: finish, token: $task.token}
    - {reply: stop}
    - {cluster: GET /v1/pools/$name/tasks/first, expect: {state: free, failures: 0}}

- name: time-limit-of-a-task
  rule: T7
  steps:
    - {do: put_task, pool: $name, task: first}
    - {do: run, pool: $name, concurrency: 1, ttl_ms: 300000, max_run_ms: 500}
    - {event: started, as: task}
    - {event: lost, token: $task.token}
    - {do: finish, token: $task.token, error: stopped}
    - {poll: GET /v1/pools/$name/tasks/first, expect: {failures: {above: 0}}}

- name: pool-is-created-later
  rule: T6
  steps:
    - {fault: count, match: '/work '}
    - {do: run, pool: $name, concurrency: 1, ttl_ms: 60000}
    - {triggered: count}
    - {do: put_task, pool: $name, task: first}
    - {event: started}

- name: stop-races-with-a-task
  rule: T7
  steps:
    - {do: put_task, pool: $name, task: first}
    - {fault: hold_response, match: '/work '}
    - {do: run, pool: $name, concurrency: 1, ttl_ms: 300000, as: runner}
    - {triggered: hold_response}
    - {do: stop, of: $runner.id, as: stop, background: true}
    - {use: commands-have-begun}
    - {resume: hold_response}
    - {use: rival-gets-task}
    - {reply: stop}

- name: revocation-ends-only-its-task
  rule: S3
  each: [pushes]
  steps:
    - {use: client-has-task, ttl_ms: 5000}
    - {do: put_task, pool: $name, task: second}
    - {event: started, as: kept}
    - {cluster: POST /v1/pools/$name/revoke, body: {token: $task.token}}
    - {use: rival-gets-task}
    - {event: lost, token: $task.token, already: true}
    - {no_event: lost, for_ms: 1000}
    - {do: check, token: $kept.token}
    - {cluster: GET /v1/pools/$name/tasks/second, expect: {token: $kept.token}}
    # The runner still learns of changes.
    - {cluster: DELETE /v1/pools/$name/tasks/second}
    - {event: lost, token: $kept.token}
