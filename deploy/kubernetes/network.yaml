# Allow incoming connections from peers, and from clients to the HTTP port. Allow outgoing connections
# to peers and DNS.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: coterie
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: coterie
  policyTypes: [Ingress, Egress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: coterie
      ports:
        - port: peers
    # All pods in this namespace. To restrict this, select your clients here.
    - from:
        - podSelector: {}
      ports:
        - port: http
    # Prometheus, in the namespace "monitoring".
    - from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
      ports:
        - port: http
  egress:
    - to:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: coterie
      ports:
        - port: peers
        # For `coterie doctor` in a pod.
        - port: http
    # DNS at any address: with NodeLocal DNSCache or Cloud DNS, the server is not a pod that a policy can select.
    - ports:
        - port: 53
          protocol: UDP
        - port: 53
          protocol: TCP
