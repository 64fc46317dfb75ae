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
