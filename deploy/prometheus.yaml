# How Prometheus scrapes the pods of deploy/kubernetes. Annotations such as prometheus.io/scrape cannot do this, because
# /metrics needs an access token with the right "read cluster".
scrape_configs:
  # alerts.yaml expects this name.
  - job_name: coterie
    authorization:
      credentials_file: /etc/prometheus/coterie/token
    # With TLS, add:
    #   scheme: https
    #   tls_config: {ca_file: /etc/prometheus/coterie/ca.pem, server_name: coterie}
    # All nodes, also those that are not ready. Replace "default" with your namespace.
    dns_sd_configs:
      - names: [_http._tcp.coterie-peers.default.svc.cluster.local]
