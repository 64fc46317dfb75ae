- name: resume-within-a-log-entry
  rule: W1
  each: [transport]
  steps:
    - {cluster: POST /v1/sessions, body: {ttl: 5m}, as: rival}
    - {cluster: POST /v1/locks/$name/acquire, body: {session: $rival.session}, as: before}
    - {do: watch, path: /locks/$name/, after: $before.index}
    - {fault: drop_event, match: $name/b}
    - cluster: POST /v1/locks/acquire
      body: {session: $rival.session, locks: [{name: $name/a}, {name: $name/b}, {name: $name/c}]}
    - {cluster: POST /v1/locks/$name%2Fd/acquire, body: {session: $rival.session}}
    - {event: change, expect: {path: /locks/$name/a}}
    - {event: change, expect: {path: /locks/$name/b}}
    - {event: change, expect: {path: /locks/$name/c}}
    - {event: change, expect: {path: /locks/$name/d}}

- name: events-during-an-outage
  rule: W1
  steps:
    - {cluster: GET /v1/locks/$name, as: before}
    - {use: rival-acquires}
    - {do: watch, path: /locks/$name, after: $before.index}
    - {event: change, expect: {what: granted}}
    - {fault: hold_request, times: all}
    - {cut: all}
    - {use: rival-leaves}
    - {triggered: hold_request}
    - {resume: hold_request}
    - {event: change, expect: {what: lost}}

- name: resync
  rule: W2
  each: [transport]
  steps:
    - {do: watch, path: /locks/$name, after: 1}
    - {event: resync}
    - {use: rival-acquires}
    - {event: change, expect: {what: granted}}

- name: silent-watch
  rule: W3
  steps:
    - {cluster: GET /v1/locks/$name, as: before}
    - {fault: silence_endpoint, match: /v1/watch}
    - {do: watch, path: /locks/$name, after: $before.index}
    - {use: rival-acquires}
    - {event: change, expect: {what: granted}}
