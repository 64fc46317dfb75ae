apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: mail-worker
spec:
  scaleTargetRef: {name: mail-worker}
  minReplicaCount: 0
  maxReplicaCount: 20
  triggers:
    - type: prometheus
      metadata:
        serverAddress: http://prometheus.monitoring:9090
        query: sum(quantile by (state) (0.5, coterie_tube_jobs{job="coterie", tube="mail", state=~"ready|reserved"}))
        threshold: "50"
