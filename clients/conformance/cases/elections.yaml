- name: lost-response-of-election
  rule: E1
  steps:
    - {fault: drop_response, match: /acquire}
    - {use: client-leads, ttl_ms: 60000}
    - {cluster: GET /v1/locks/election%2F$name, expect: {holders: [{token: $leader.token, note: client}]}}

- name: silence-of-a-leader
  rule: E1
  steps:
    - {use: client-leads, ttl_ms: 5000}
    - {fault: silence}
    - {use: rival-is-elected}
    - {event: lost, token: $leader.token, already: true}

- name: stop-races-with-an-election
  rule: E1
  steps:
    - {fault: hold_response, match: /acquire}
    - {do: elect, group: $name, ttl_ms: 300000, as: election}
    - {triggered: hold_response}
    - {do: stop, of: $election.id, as: stop, background: true}
    - {use: commands-have-begun}
    - {resume: hold_response}
    - {use: rival-is-elected}
    - {reply: stop}

- name: revoked-leader-keeps-the-lock-until-it-returns
  rule: L9
  steps:
    - {use: client-leads, ttl_ms: 300000}
    - {cluster: POST /v1/locks/election%2F$name/revoke}
    - {event: lost, token: $leader.token}
    - {no_event: started, for_ms: 1000}
    - {cluster: GET /v1/locks/election%2F$name, expect: {holders: [{token: $leader.token}]}}
    - {do: finish, token: $leader.token}
    - {event: started, expect: {token: {above: $leader.token}}}

- name: deposed-leader-is-a-candidate-again
  rule: E2
  steps:
    - {use: client-leads, ttl_ms: 300000}
    - {cluster: POST /v1/locks/election%2F$name/revoke, body: {force: true}}
    - {event: lost, token: $leader.token}
    - {no_event: started, for_ms: 1500}
    - {do: finish, token: $leader.token}
    - {event: started, expect: {token: {above: $leader.token}}}

- name: leader-resigns
  rule: E3
  steps:
    - {use: client-leads, ttl_ms: 300000}
    - {do: finish, token: $leader.token}
    - {use: rival-is-elected}

- name: observe
  rule: E4
  each: [transport]
  steps:
    - {do: observe, group: $name}
    - {event: leader, expect: {token: null}}
    - {cut: all}
    - {use: rival-is-elected}
    - {event: leader, expect: {token: $elected.token, value: rival}}
    - {use: rival-leaves}
    - {event: leader, expect: {token: null}}
