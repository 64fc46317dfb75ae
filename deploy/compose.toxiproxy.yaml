# Extends compose.yaml with a toxiproxy on every link between nodes, in each direction, and in front
# of every HTTP API.
#
#     docker compose --file deploy/compose.yaml --file deploy/compose.toxiproxy.yaml up --detach
#     deploy/cut --leader                  # disconnect the leader from all other nodes
#     deploy/cut heal
#
# The members keep their real addresses. With `connect_to`, n1 connects to toxiproxy:7212 instead of n2:7201.
# Ports 17101 to 17103 lead through the proxy, and ports 7101 to 7103 directly to the nodes.

services:
  toxiproxy:
    image: ghcr.io/shopify/toxiproxy:2.12.0
    command: ["-host=0.0.0.0", "-config=/etc/toxiproxy.json"]
    configs:
      - source: links
        target: /etc/toxiproxy.json
    restart: on-failure
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    ports:
      - "127.0.0.1:8474:8474"
      - "127.0.0.1:17101:17101"
      - "127.0.0.1:17102:17102"
      - "127.0.0.1:17103:17103"

  n1:
    depends_on: [toxiproxy]
    environment:
      COTERIE_CONNECT_TO: n2:7201=toxiproxy:7212,n3:7201=toxiproxy:7213
      COTERIE_ADVERTISE_HTTP: http://127.0.0.1:17101

  n2:
    depends_on: [toxiproxy]
    environment:
      COTERIE_CONNECT_TO: n1:7201=toxiproxy:7221,n3:7201=toxiproxy:7223
      COTERIE_ADVERTISE_HTTP: http://127.0.0.1:17102

  n3:
    depends_on: [toxiproxy]
    environment:
      COTERIE_CONNECT_TO: n1:7201=toxiproxy:7231,n2:7201=toxiproxy:7232
      COTERIE_ADVERTISE_HTTP: http://127.0.0.1:17103

configs:
  links:
    file: ./toxiproxy.json
