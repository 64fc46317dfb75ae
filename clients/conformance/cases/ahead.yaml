# Workers of short jobs. With a TTR of five minutes, only the worker can give a job back in time.

- name: jobs-behind-a-slow-one-are-returned
  rule: J16
  each: [transport]
  steps:
    - {use: tube-has-short-jobs}
    - {do: put, tube: $name, body: slow, ttr_ms: 300000}
    - {do: put, tube: $name, body: next, ttr_ms: 300000, as: put}
    - {fault: count, match: '"ahead"', times: all}
    - {use: worker-takes-short-jobs}
    - {event: started}
    - {triggered: count}
    - {no_event: started, for_ms: 200}
    - {cluster: POST /v1/tubes/$name/reserve, body: {wait: 30s}, expect: {jobs: [{job: $put.job, attempt: 1}]}}

- name: stop-returns-the-jobs-of-a-reserve-in-flight
  rule: J16
  each: [transport]
  steps:
    - {use: tube-has-short-jobs}
    - {fault: hold_response, match: '"ahead"', nth: 3}
    - {use: worker-takes-short-jobs}
    - {triggered: hold_response}
    - {do: stop, of: $worker.id, grace_ms: 60000, as: stop, background: true}
    - {use: commands-have-begun}
    - {resume: hold_response}
    - {reply: stop}
    - {poll: GET /v1/tubes/$name, expect: {reserved: 0}}
    - {cluster: POST /v1/tubes/$name/reserve, body: {}, expect: {jobs: [{attempt: 1}]}}

- name: few-finished-jobs-are-unconfirmed
  rule: J9
  steps:
    - {use: tube-has-short-jobs}
    - {fault: hold_request, match: /delete, nth: 8, times: all}
    - {use: worker-takes-short-jobs}
    - {triggered: hold_request}
    - {no_event: started, for_ms: 500}
    - {poll: GET /v1/tubes/$name, expect: {reserved: {not: {above: 64}}, ready: {above: 0}}}
    - {resume: hold_request}
    - {use: tube-is-empty}

- name: worker-continues-without-jobs-ahead
  rule: J16
  each: [refusal-of-ahead]
  steps:
    - {use: tube-has-short-jobs}
    - {fault: respond, match: '"ahead"', code: $code, times: all}
    - {use: worker-takes-short-jobs}
    - {use: tube-is-empty}
    - {triggered: respond, expect: {count: {not: {above: 2}}}}
    - {no_event: failed}

- name: jobs-ahead-survive-a-leader-kill
  rule: J16
  cluster: own
  alone: true
  steps:
    - {use: tube-has-short-jobs}
    - {fault: hold_response, match: '"ahead"', nth: 3, times: all}
    - {use: worker-takes-short-jobs}
    - {triggered: hold_response}
    - {kill: leader}
    - {cut: all}
    - {resume: hold_response}
    - {use: tube-is-empty}
    - {no_event: failed}
