# Extends compose.yaml with TLS for nodes and clients. The service `certs` makes new certificates whenever you run:
#
#     docker compose --file deploy/compose.yaml --file deploy/compose.tls.yaml up --detach
#     docker compose --file deploy/compose.yaml cp n1:/certs/ca.pem .
#     coterie status --ca ca.pem --endpoints 127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103

x-node: &node
  depends_on:
    certs: {condition: service_completed_successfully}
  volumes: ["certs:/certs:ro"]

services:
  certs:
    image: coterie
    entrypoint: ["sh", "-ec"]
    command:
      - |
        test -e ca.key || coterie certs ca --dir .
        for node in n1 n2 n3 n4 n5; do coterie certs node $$node --host $$node --dir .; done
    # The working directory, which the user of the image can write to.
    volumes: ["certs:/var/lib/coterie"]
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]

  n1:
    <<: *node
    environment:
      COTERIE_TLS_CA: /certs/ca.pem
      COTERIE_TLS_CERT: /certs/n1.pem
      COTERIE_TLS_KEY: /certs/n1.key
      COTERIE_HTTP_TLS_CERT: /certs/n1.pem
      COTERIE_HTTP_TLS_KEY: /certs/n1.key

  n2:
    <<: *node
    environment:
      COTERIE_TLS_CA: /certs/ca.pem
      COTERIE_TLS_CERT: /certs/n2.pem
      COTERIE_TLS_KEY: /certs/n2.key
      COTERIE_HTTP_TLS_CERT: /certs/n2.pem
      COTERIE_HTTP_TLS_KEY: /certs/n2.key

  n3:
    <<: *node
    environment:
      COTERIE_TLS_CA: /certs/ca.pem
      COTERIE_TLS_CERT: /certs/n3.pem
      COTERIE_TLS_KEY: /certs/n3.key
      COTERIE_HTTP_TLS_CERT: /certs/n3.pem
      COTERIE_HTTP_TLS_KEY: /certs/n3.key

  n4:
    <<: *node
    environment:
      COTERIE_TLS_CA: /certs/ca.pem
      COTERIE_TLS_CERT: /certs/n4.pem
      COTERIE_TLS_KEY: /certs/n4.key
      COTERIE_HTTP_TLS_CERT: /certs/n4.pem
      COTERIE_HTTP_TLS_KEY: /certs/n4.key

  n5:
    <<: *node
    environment:
      COTERIE_TLS_CA: /certs/ca.pem
      COTERIE_TLS_CERT: /certs/n5.pem
      COTERIE_TLS_KEY: /certs/n5.key
      COTERIE_HTTP_TLS_CERT: /certs/n5.pem
      COTERIE_HTTP_TLS_KEY: /certs/n5.key

  init: &command
    <<: *node
    environment:
      COTERIE_CA: /certs/ca.pem

  learners: *command

volumes:
  certs:
