# Defaults: the object is a lock, and functions have no time limit.
variables: {acquire: lock, collection: locks, verb: acquire, busy: lock_held, max_run_ms: null}

variants:
  # How a cluster of an earlier version refuses a reserve with `ahead`.
  refusal-of-ahead:
    old-node: {variables: {code: bad_request}}
    old-level: {variables: {code: upgrade_not_finished}}
  # An object with the name $name that one session can hold.
  kind:
    lock: {}
    semaphore:
      variables: {acquire: semaphore, collection: semaphores, verb: acquire, busy: semaphore_full}
      steps:
        - {cluster: PUT /v1/semaphores/$name, body: {limit: 1}}
    ticket:
      variables: {acquire: claim, collection: resources, verb: claim, busy: no_ticket_free}
      steps:
        - {cluster: POST /v1/sessions, body: {ttl: 5m}, as: issuer}
        - {cluster: POST /v1/resources/$name/tickets, body: {session: $issuer.session, ticket: one}}
  # Something that the client renews with $renewal; $extends matches all requests that extend it.
  # `client-has-lease` sets $held, and `client-checks` starts the command `check`.
  lease:
    session: &session
      variables: {renewal: keepalive, extends: keepalive}
      sequences:
        client-has-lease: [{use: client-holds}, {set: {held: $grant}}]
        client-checks: [{do: check, of: $held.id, as: check, background: true}]
        rival-takes-over: [{use: rival-acquires}]
        rival-gets-nothing: [{use: rival-waits-in-vain}]
    job:
      variables: {renewal: /touch, extends: /touch}
      sequences:
        client-has-lease: [{use: client-has-job, ttr_ms: $ttl_ms}, {set: {held: $job}}]
        client-checks: [{do: check, token: $held.token, as: check, background: true}]
        rival-takes-over: [{use: rival-reserves}]
        rival-gets-nothing: [{cluster: POST /v1/tubes/$name/reserve, body: {wait: $wait}, expect: {jobs: []}}]
    task: &task
      variables: {renewal: keepalive, extends: 'keepalive|/work '}
      sequences:
        client-has-lease: [{use: client-has-task}, {set: {held: $task}}]
        client-checks: [{do: check, token: $held.token, as: check, background: true}]
        rival-takes-over: [{use: rival-gets-task}]
        rival-gets-nothing:
          - {use: new-rival}
          - {cluster: POST /v1/pools/$name/work, body: {session: $rival.session, wait: $wait}, expect: {tasks: []}}
  session-lease: {session: *session, task: *task}
  # `function-runs` starts $service with a concurrency of 1, $ttl_ms and $max_run_ms; its function has $held.
  # `work-is-replaced` takes that away by force, and offers new work.
  # `service-waits` starts one that has nothing to do until `work-arrives`.
  service:
    worker: &worker
      sequences:
        function-runs:
          - {do: put, tube: $name, body: first, ttr_ms: $ttl_ms, retry_ms: 1}
          - {do: work, tube: $name, concurrency: 1, max_run_ms: $max_run_ms, as: service}
          - {event: started, as: held}
        service-waits: [{do: work, tube: $name, concurrency: 1}, {poll: GET /v1/tubes/$name, expect: {waiting: 1}}]
        work-arrives: [{cluster: POST /v1/tubes/$name/jobs, body: {body: first}}]
        more-work-arrives: [{do: put, tube: $name, body: second}]
        work-is-replaced: [{cluster: POST /v1/tubes/$name/purge}, {do: put, tube: $name, body: second}]
        rival-gets-nothing: [{cluster: POST /v1/tubes/$name/reserve, body: {wait: $wait}, expect: {jobs: []}}]
        rival-takes-over: [{cluster: POST /v1/tubes/$name/reserve, body: {wait: 30s}, expect: {jobs: [{failures: $failures}]}}]
        error-is-stored:
          - {poll: GET /v1/jobs/$held.job, expect: {last_error: {message: $message}, traceback: {not: {contains: $secret}}}}
    runner: &runner
      sequences:
        function-runs:
          - {do: put_task, pool: $name, task: first}
          - {do: run, pool: $name, concurrency: 1, ttl_ms: $ttl_ms, max_run_ms: $max_run_ms, as: service}
          - {event: started, as: held}
        service-waits:
          - {cluster: PUT /v1/pools/$name/tasks, body: {tasks: []}}
          - {fault: count, match: '/work '}
          - {do: run, pool: $name, concurrency: 1, ttl_ms: $ttl_ms}
          - {triggered: count}
        work-arrives: [{cluster: PUT /v1/pools/$name/tasks, body: {tasks: [{id: first}]}}]
        more-work-arrives: [{do: put_task, pool: $name, task: second}]
        work-is-replaced: [{cluster: POST /v1/pools/$name/revoke, body: {force: true}}]
        rival-gets-nothing:
          - {use: new-rival}
          - {cluster: POST /v1/pools/$name/work, body: {session: $rival.session, wait: $wait}, expect: {tasks: []}}
          - {use: rival-leaves}
        rival-takes-over: [{use: rival-gets-task}, {cluster: GET /v1/pools/$name/tasks/first, expect: {failures: $failures}}]
        error-is-stored: [{poll: GET /v1/pools/$name/tasks/first, expect: {last_error: {message: $message}}}]
    election:
      sequences:
        function-runs: [{use: client-leads}, {set: {service: $election, held: $leader}}]
        service-waits:
          - {use: rival-is-elected}
          - {do: elect, group: $name, ttl_ms: $ttl_ms}
          - {poll: GET /v1/locks/election%2F$name, expect: {waiters: [{}]}}
        work-arrives: [{use: rival-leaves}]
        rival-gets-nothing: [{use: rival-is-not-elected}]
        rival-takes-over: [{use: rival-is-elected}]
  attempt: {worker: *worker, runner: *runner}
  stop:
    now:
      sequences:
        service-is-stopped: [{do: stop, of: $service.id, as: stop, background: true}]
    twice:
      sequences:
        service-is-stopped:
          - {do: stop, of: $service.id, grace_ms: 300000, as: stop, background: true}
          - {do: stop, of: $service.id, grace_ms: 200, as: again, background: true}
  cancel:
    by-id: {}
    by-key:
      sequences:
        job-is-cancelled:
          - {cluster: 'DELETE /v1/tubes/$name/jobs?key=first&running=true', expect: {cancelled: false, cancel_requested: true}}
  # The client wants all of an object, and others want a part.
  whole:
    writer:
      sequences:
        client-wants-all: [{do: lock, session: $session.id, name: $name, wait_ms: 300000, as: grant, background: true}]
        other-wants-a-part:
          - {cluster: POST /v1/locks/$name/acquire, body: {session: $other, hold: 1, mode: shared, wait: 5m, poll: 0s}, expect: $outcome}
    units:
      variables: {collection: semaphores}
      steps:
        - {cluster: PUT /v1/semaphores/$name, body: {limit: 2}}
      sequences:
        client-wants-all: [{do: semaphore, session: $session.id, name: $name, units: 2, wait_ms: 300000, as: grant, background: true}]
        other-wants-a-part: [{use: other-asks}]
    tickets:
      variables: {collection: resources, verb: claim}
      steps:
        - {use: three-tickets}
      sequences:
        client-wants-all: [{do: claim, session: $session.id, name: $name, count: 3, wait_ms: 300000, as: grant, background: true}]
        other-wants-a-part: [{use: other-asks}]
  transport:
    channel: {}
    http: {sets: {channel: false}}
  pushes:
    pushes: {}
    no-pushes: {sets: {pushes: false}}
  unanswered:
    silent: {variables: {unanswered: hold_request}}
    closed: {variables: {unanswered: drop_request}}
  dots:
    dot: {variables: {dots: .}}
    two-dots: {variables: {dots: ..}}

sequences:
  # The client opens $session with a TTL of $ttl_ms, and acquires $grant.
  client-holds:
    - {do: session, ttl_ms: $ttl_ms, as: session}
    - {do: $acquire, session: $session.id, name: $name, wait_ms: 0, as: grant}
  # The client opens $session, and its acquire $grant is in the queue.
  client-waits:
    - {do: session, ttl_ms: $ttl_ms, as: session}
    - {do: $acquire, session: $session.id, name: $name, wait_ms: $wait_ms, as: grant, background: true}
    - {poll: GET /v1/$collection/$name, expect: {waiters: [{session: $session.session}]}}
  # The cluster agrees that $session holds $grant, and nothing else.
  client-is-holder:
    - {do: check, of: $grant.id, expect: {token: $grant.token}}
    - {cluster: GET /v1/sessions/$session.session, expect: {holds: [{name: $name, token: $grant.token}]}}
  # A round trip through the driver and the cluster.
  commands-have-begun:
    - {do: call, call: GET /v1/locks/$name}
  # The resource has the tickets a, b and c; b and c have the label os=linux.
  three-tickets:
    - {cluster: POST /v1/resources/$name/tickets, body: {ticket: a}}
    - {cluster: POST /v1/resources/$name/tickets, body: {ticket: b, labels: {os: linux}}}
    - {cluster: POST /v1/resources/$name/tickets, body: {ticket: c, labels: {os: linux}}}
  # The session with the secret $other asks for the object, and gets $outcome.
  other-asks:
    - {cluster: POST /v1/$collection/$name/$verb, body: {session: $other, hold: 1, wait: 5m, poll: 0s}, expect: $outcome}
  later-waits:
    - {cluster: POST /v1/sessions, body: {ttl: 5m}, as: later}
    - {use: other-asks, other: $later.session, outcome: still_waiting}
  new-rival:
    - {cluster: POST /v1/sessions, body: {ttl: 5m}, as: rival}
  rival-acquires:
    - {use: new-rival}
    - {cluster: POST /v1/$collection/$name/$verb, body: {session: $rival.session, wait: 30s}}
  rival-waits-in-vain:
    - {use: new-rival}
    - {cluster: POST /v1/$collection/$name/$verb, body: {session: $rival.session, wait: $wait}, expect: $busy}
  rival-leaves:
    - {cluster: POST /v1/sessions/$rival.id/close, body: {session: $rival.session}}

  # The function of $worker has started $job, which was put with $ttr_ms.
  tube-has-short-jobs:
    - {do: put_many, tube: $name, count: 400, sizes: [1], ttr_ms: 300000}
  worker-takes-short-jobs:
    - {do: work, tube: $name, concurrency: 1, only: slow, as: worker}
  tube-is-empty:
    - {poll: GET /v1/tubes/$name, expect: {ready: 0, reserved: 0, retrying: 0}}
  client-has-job:
    - {do: put, tube: $name, body: first, ttr_ms: $ttr_ms, as: put}
    - {do: work, tube: $name, concurrency: 1, as: worker}
    - {event: started, expect: {job: $put.job, body: first}, as: job}
  job-is-deleted:
    - {poll: GET /v1/jobs/$job.job, expect: job_not_found}
  rival-reserves:
    - {cluster: POST /v1/tubes/$name/reserve, body: {wait: 30s}, expect: {jobs: [{job: $put.job}]}}
  # $put is the first job of an ordered group. It has $ttr and the key "first", and is kept after its end.
  group-has-two-jobs:
    - {cluster: PUT /v1/tubes/$name, body: {group_limit: 1}}
    - {cluster: POST /v1/tubes/$name/jobs, body: {body: first, group: ann, key: first, ttr: $ttr, keep: 1h}, as: put}
    - {cluster: POST /v1/tubes/$name/jobs, body: {body: second, group: ann}}
  # The function has started that job as $job. The worker has capacity for the second one.
  client-has-job-of-a-group:
    - {use: group-has-two-jobs}
    - {do: work, tube: $name, concurrency: 2}
    - {event: started, expect: {job: $put.job}, as: job}
  job-is-cancelled:
    - {cluster: 'DELETE /v1/jobs/$put.job?running=true', expect: {cancelled: false, cancel_requested: true}}
  # A new worker reserves a job, but gets the response only when the case resumes `hold_response`.
  first-touch-becomes-due:
    - {fault: hold_response, match: /reserve, times: all}
    - {do: work, tube: $name, concurrency: 1}
    - {triggered: hold_response}
    - {no_event: started, for_ms: 5500}
  # $worker has started $first, $second and $third. They have $ttr, are kept, and are given up at their first failure.
  client-has-three-jobs:
    - {cluster: PUT /v1/tubes/$name, body: {retry: {max_failures: 1}}}
    - {cluster: POST /v1/tubes/$name/jobs, body: {body: first, ttr: $ttr, keep: 1h}}
    - {cluster: POST /v1/tubes/$name/jobs, body: {body: second, ttr: $ttr, keep: 1h}}
    - {cluster: POST /v1/tubes/$name/jobs, body: {body: third, ttr: $ttr, keep: 1h}}
    - {do: work, tube: $name, concurrency: 3, as: worker}
    - {event: started, body: first, as: first}
    - {event: started, body: second, as: second}
    - {event: started, body: third, as: third}

  # The function of $runner, whose session has $ttl_ms, has started $task.
  client-has-task:
    - {do: put_task, pool: $name, task: first, data: x}
    - {do: run, pool: $name, concurrency: 2, ttl_ms: $ttl_ms, as: runner}
    - {event: started, expect: {task: first, data: x, permanent: false}, as: task}
  task-is-finished:
    - {poll: GET /v1/pools/$name/tasks/first, expect: task_not_found}
  # As `client-has-task`. If the runner applied its own limit or delay, the task would not start again in time.
  client-has-permanent-task:
    - {do: put_task, pool: $name, task: first, permanent: true}
    - {do: run, pool: $name, concurrency: 2, ttl_ms: 300000, max_failures: 1, retry_ms: 3600000, as: runner}
    - {event: started, expect: {task: first, permanent: true}, as: task}
  rival-gets-task:
    - {use: new-rival}
    - {cluster: POST /v1/pools/$name/work, body: {session: $rival.session, wait: 30s}, expect: {tasks: [{id: first}]}}
  rival-gets-no-task:
    - {use: new-rival}
    - {cluster: POST /v1/pools/$name/work, body: {session: $rival.session, wait: 500ms}, expect: {tasks: []}}
    - {use: rival-leaves}

  # The function of $election, whose session has $ttl_ms, has started as $leader.
  client-leads:
    - {do: elect, group: $name, ttl_ms: $ttl_ms, value: client, as: election}
    - {event: started, as: leader}
  rival-is-elected:
    - {use: new-rival}
    - cluster: POST /v1/locks/election%2F$name/acquire
      body: {session: $rival.session, wait: 30s, note: rival}
      as: elected
  rival-is-not-elected:
    - {use: new-rival}
    - {cluster: POST /v1/locks/election%2F$name/acquire, body: {session: $rival.session, wait: $wait}, expect: lock_held}

  # The work of $service is free after a delay, and has $failures.
  work-is-handed-over:
    - {use: rival-gets-nothing, wait: 1s}
    - {use: rival-takes-over}

  # Creates $access_token. The digest is that of "secret".
  new-token:
    - {cluster: PUT /v1/roles/$name, body: {rights: ['admin *']}}
    - cluster: PUT /v1/tokens/$version-$name-id
      body: {principal: $name, roles: [$name], digest: 2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b}
    - {set: {access_token: ct_$version-$name-id_secret}}
  client-has-token-file:
    - {use: new-token, version: old}
    - {token_file: $access_token}
  # A shell empties the file before the command that writes the new token runs.
  token-is-replaced-late:
    - {cluster: DELETE /v1/tokens/old-$name-id}
    - {no_event: failed, for_ms: 4000}
    - {cut: all}
    - {no_event: failed, for_ms: 1000}
    - {token_file: ''}
    - {no_event: failed, for_ms: 1500}
    - {use: new-token, version: new}
    - {token_file: $access_token}
