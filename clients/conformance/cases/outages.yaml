- name: service-resumes-after-a-long-outage
  rule: O1
  each: [service, transport]
  steps:
    - {use: function-runs, ttl_ms: 3000}
    - {fault: silence}
    - {event: lost, token: $held.token}
    - {do: finish, token: $held.token, error: stopped}
    - {no_event: failed, for_ms: 15000}
    - {resume: silence}
    - {event: started, expect: {token: {above: $held.token}}}

- name: idle-service-resumes-after-a-long-outage
  rule: O1
  each: [service, transport]
  steps:
    - {use: service-waits, ttl_ms: 3000}
    - {fault: drop_request, times: all}
    - {cut: all}
    - {no_event: failed, for_ms: 15000}
    - {resume: drop_request}
    - {use: work-arrives}
    - {event: started}

- name: service-waits-for-a-new-token
  rule: O2
  each: [service, transport]
  cluster: access
  steps:
    - {use: client-has-token-file}
    - {use: service-waits, ttl_ms: 3000}
    - {use: token-is-replaced-late}
    - {use: work-arrives}
    - {event: started}

- name: observer-waits-for-a-new-token
  rule: O2
  each: [transport]
  cluster: access
  steps:
    - {use: client-has-token-file}
    - {do: observe, group: $name}
    - {event: leader, expect: {token: null}}
    - {use: token-is-replaced-late}
    - {use: rival-is-elected}
    - {event: leader, expect: {token: $elected.token}}

- name: refused-token-is-logged-once
  rule: O2
  cluster: access
  steps:
    - {use: client-has-token-file}
    - {use: commands-have-begun}
    - {token_file: ct_wrong_token}
    - {fault: count, match: /reserve}
    - {do: work, tube: $name, concurrency: 1}
    - {event: reported}
    - {no_event: reported, for_ms: 2000}
    - {no_event: failed}
    - {triggered: count, expect: {count: {not: {above: 30}}}}

- name: finish-waits-for-a-new-token
  rule: O2
  cluster: access
  steps:
    - {use: client-has-token-file}
    - {use: client-has-task, ttl_ms: 300000}
    - {token_file: ct_wrong_token}
    - {do: finish, token: $task.token}
    - {use: token-is-replaced-late}
    - {use: task-is-finished}

- name: delete-waits-for-a-new-token
  rule: O2
  cluster: access
  steps:
    - {use: client-has-token-file}
    - {use: client-has-job, ttr_ms: 300000}
    - {token_file: ct_wrong_token}
    - {do: finish, token: $job.token}
    - {use: token-is-replaced-late}
    - {use: job-is-deleted}

- name: fixed-token-ends-a-service
  rule: O2
  each: [service]
  cluster: access
  steps:
    - {use: new-token, version: old}
    - {do: connect, token: $access_token}
    - {use: service-waits, ttl_ms: 3000}
    - {cluster: DELETE /v1/tokens/old-$name-id}
    - {event: failed, expect: access_token_invalid}

- name: token-is-wrong-from-the-start
  rule: O2
  cluster: access
  steps:
    - {token_file: ct_wrong_token}
    - {do: work, tube: $name, concurrency: 1}
    - {event: failed, expect: access_token_invalid}
    - {do: elect, group: $name, ttl_ms: 3000}
    - {event: failed, expect: access_token_invalid}
    - {do: observe, group: $name}
    - {event: failed, expect: access_token_invalid}

- name: fixed-token-ends-a-worker-that-looks-for-a-late-response
  rule: O2
  cluster: access
  steps:
    - {use: new-token, version: old}
    - {do: connect, token: $access_token, timeout_ms: 3000}
    - {fault: drop_response, match: /reserve, times: all}
    - {cluster: POST /v1/tubes/$name/jobs, body: {body: first}}
    - {do: work, tube: $name, concurrency: 1}
    - {no_event: failed, for_ms: 25000}
    - {cluster: DELETE /v1/tokens/old-$name-id}
    - {resume: drop_response}
    - {event: failed, expect: access_token_invalid}
