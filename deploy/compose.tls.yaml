# Extends compose.yaml with TLS and access control: see docs/pages/containers.md.

x-node: &node
  depends_on:
    certs: {condition: service_completed_successfully}
  environment:
    COTERIE_ACCESS: "on"
    COTERIE_CA: /certs/ca.pem
    COTERIE_TLS_CA: /certs/ca.pem
    COTERIE_TLS_CERT: /certs/node.pem
    COTERIE_TLS_KEY: /certs/node.key
    COTERIE_HTTP_TLS_CERT: /certs/node.pem
    COTERIE_HTTP_TLS_KEY: /certs/node.key

x-command: &command
  environment:
    COTERIE_CA: /certs/ca.pem
  volumes: ["client-certs:/certs:ro"]

services:
  # Makes or renews the certificates, and exits. No other service has the key of the authority, or that of another node.
  certs:
    image: coterie
    pull_policy: never
    entrypoint: ["sh", "-ec"]
    command:
      - |
        test -e ca.key || coterie certs ca --dir .
        cp ca.pem ../client/
        for node in n1 n2 n3 n4 n5; do
          coterie certs node $$node --host $$node --dir .
          cp ca.pem $$node.pem $$node.key ../$$node/
          chown 10001 ../$$node/$$node.key
          mv ../$$node/$$node.key ../$$node/node.key
          mv ../$$node/$$node.pem ../$$node/node.pem
        done
    # New volumes belong to root.
    user: "0"
    working_dir: /certs/ca
    volumes:
      - ca:/certs/ca
      - client-certs:/certs/client
      - n1-certs:/certs/n1
      - n2-certs:/certs/n2
      - n3-certs:/certs/n3
      - n4-certs:/certs/n4
      - n5-certs:/certs/n5
    read_only: true
    tmpfs: [/var/lib/coterie]
    cap_drop: [ALL]
    cap_add: [CHOWN]
    security_opt: ["no-new-privileges:true"]
    healthcheck: {disable: true}

  n1: {<<: *node, volumes: ["n1-certs:/certs:ro"]}
  n2: {<<: *node, volumes: ["n2-certs:/certs:ro"]}
  n3: {<<: *node, volumes: ["n3-certs:/certs:ro"]}
  n4: {<<: *node, volumes: ["n4-certs:/certs:ro"]}
  n5: {<<: *node, volumes: ["n5-certs:/certs:ro"]}
  init: *command
  learners: *command

volumes:
  ca:
  client-certs:
  n1-certs:
  n2-certs:
  n3-certs:
  n4-certs:
  n5-certs:
