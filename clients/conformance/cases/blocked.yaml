# This case takes more than a minute, so it is in the first file.
- name: blocked-function-fails-its-service
  rule: P4
  each: [attempt]
  steps:
    - {use: function-runs, ttl_ms: 20000, max_run_ms: 500}
    - {event: lost, token: $held.token}
    - {use: rival-gets-nothing, wait: 25s}
    - {no_event: failed, for_ms: 25000}
    - {event: reported, error: true}
    - {event: failed, expect: {code: {not: ok}}}
    - {use: rival-gets-nothing, wait: 500ms}
    - {do: close}
    - {use: work-is-handed-over, failures: 1}
