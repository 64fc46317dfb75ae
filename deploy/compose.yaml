# Three nodes on one machine, for trials and tests:
#
#     export COTERIE_SECRET=$(openssl rand -hex 32)
#     docker compose --file deploy/compose.yaml up --build --detach
#     coterie status --endpoints 127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103
#
# All nodes get the same list of peers, and each ignores its own entry. Ports are published only on
# the loopback interface. In production, run each node on its own machine: see docs/pages/containers.md.

name: coterie

x-node: &node
  image: coterie
  # n1 builds it. Several builds of one name can conflict.
  pull_policy: never
  restart: unless-stopped
  # Longer than the 5 s that a node may need to shut down.
  stop_grace_period: 15s
  mem_limit: 2g
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-command: &command
  COTERIE_SECRET: ${COTERIE_SECRET:?make one with openssl rand -hex 32}
  COTERIE_ENDPOINTS: n1:7101,n2:7101,n3:7101

x-environment: &environment
  <<: *command
  COTERIE_CLUSTER: compose
  # Ports are published only on the loopback interface, so clients need no access tokens.
  COTERIE_ACCESS: "off"
  COTERIE_INSECURE: "on"
  COTERIE_PEERS: n1=n1:7201,n2=n2:7201,n3=n3:7201
  COTERIE_REPLACE_LOST: "on"

services:
  n1:
    <<: *node
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    environment:
      <<: *environment
      COTERIE_NODE: n1
      COTERIE_ADVERTISE_HTTP: http://127.0.0.1:7101
    ports: ["127.0.0.1:7101:7101"]
    volumes: ["n1:/var/lib/coterie"]

  n2:
    <<: *node
    environment:
      <<: *environment
      COTERIE_NODE: n2
      COTERIE_ADVERTISE_HTTP: http://127.0.0.1:7102
    ports: ["127.0.0.1:7102:7101"]
    volumes: ["n2:/var/lib/coterie"]

  n3:
    <<: *node
    environment:
      <<: *environment
      COTERIE_NODE: n3
      COTERIE_ADVERTISE_HTTP: http://127.0.0.1:7103
    ports: ["127.0.0.1:7103:7101"]
    volumes: ["n3:/var/lib/coterie"]

  # Founds the cluster if all volumes are new, and exits. In production, run `coterie init` once by hand instead:
  # after the loss of all volumes, this would found an empty cluster whose fencing tokens start again at 1.
  init:
    <<: *node
    command: ["init", "--if-needed", "--wait", "2m"]
    environment: *command
    depends_on: [n1, n2, n3]
    restart: "no"
    tmpfs: [/var/lib/coterie]
    healthcheck: {disable: true}

  # With --profile learners: two more nodes that serve clients, but do not vote.
  n4:
    <<: *node
    profiles: [learners]
    environment:
      <<: *environment
      COTERIE_NODE: n4
      COTERIE_ADVERTISE_HTTP: http://127.0.0.1:7104
    ports: ["127.0.0.1:7104:7101"]
    volumes: ["n4:/var/lib/coterie"]

  n5:
    <<: *node
    profiles: [learners]
    environment:
      <<: *environment
      COTERIE_NODE: n5
      COTERIE_ADVERTISE_HTTP: http://127.0.0.1:7105
    ports: ["127.0.0.1:7105:7101"]
    volumes: ["n5:/var/lib/coterie"]

  # Adds them to the cluster unless they are members, and exits.
  learners:
    <<: *node
    profiles: [learners]
    entrypoint: ["sh", "-ec"]
    command: ["for node in n4 n5; do coterie members add $$node $$node:7201 --learner; done"]
    environment: *command
    depends_on:
      init: {condition: service_completed_successfully}
    restart: "no"
    tmpfs: [/var/lib/coterie]
    healthcheck: {disable: true}

volumes:
  n1:
  n2:
  n3:
  n4:
  n5:
