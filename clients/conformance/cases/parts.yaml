- name: parts-run-in-steps
  rule: J15
  steps:
    - {use: client-has-job, ttr_ms: 300000}
    - {do: put_parts, token: $job.token, tube: $name, count: 1, sizes: [2], step: 1}
    - {do: put_parts, token: $job.token, tube: $name, count: 1, sizes: [1]}
    - {do: finish, token: $job.token}
    - {event: started, expect: {body: x}, as: first}
    - {do: finish, token: $first.token, result: {width: 640}}
    - {event: started, expect: {body: xx}, as: last}
    - {do: results, job: $job.job, tube: $name, expect: {results: [{width: 640}]}}
    - {cluster: GET /v1/jobs/$job.job, expect: {state: reserved, parts: {total: 2, done: 1}}}
    - {do: finish, token: $last.token}
    - {use: job-is-deleted}

- name: step-with-always
  rule: J15
  steps:
    - {use: client-has-job, ttr_ms: 300000}
    - {do: put_parts, token: $job.token, tube: $name, count: 1, sizes: [1]}
    - {do: put_parts, token: $job.token, tube: $name, count: 1, sizes: [2], step: 1, always: true}
    - {do: finish, token: $job.token}
    - {event: started, expect: {body: x}, as: first}
    - {do: finish, token: $first.token, error: broken, permanent: true}
    - {event: started, expect: {body: xx}}

- name: lost-responses-of-many-parts
  rule: J15
  steps:
    - {use: client-has-job, ttr_ms: 300000}
    - {fault: drop_response, match: /parts, nth: 2}
    - {fault: respond, match: /parts, code: rate_limited}
    - {do: put_parts, token: $job.token, tube: $name-parts, count: 1200, sizes: [1, 1, 1, 2000]}
    - {do: finish, token: $job.token}
    - {poll: GET /v1/tubes/$name-parts, expect: {ready: 1200}}
    - {cluster: GET /v1/jobs/$job.job, expect: {attempts: 1, parts: {total: 1200}}}

- name: missing-parts-fail-the-attempt
  rule: J15
  steps:
    - {cluster: PUT /v1/tubes/$name, body: {retry: {max_failures: 1}}}
    - {use: client-has-job, ttr_ms: 300000}
    - {fault: respond, match: /parts, nth: 2, code: memory_full}
    - {do: put_parts, token: $job.token, tube: $name-parts, count: 1001, sizes: [1], expect: memory_full}
    # The function ignores the error.
    - {do: finish, token: $job.token}
    - {poll: GET /v1/jobs/$job.job, expect: {state: failed, parts: null}}
    - {cluster: GET /v1/tubes/$name-parts, expect: {total_jobs: 0, ready: 0}}
