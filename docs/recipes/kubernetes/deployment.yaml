apiVersion: apps/v1
kind: Deployment
metadata:
  name: reports
spec:
  replicas: 3
  selector:
    matchLabels: {app: reports}
  template:
    metadata:
      labels: {app: reports}
    spec:
      initContainers:
        - name: election
          # This makes it a sidecar: it starts before the application, and stops after it.
          restartPolicy: Always
          image: coterie:0.7.0
          command: [python, sidecar.py]
          workingDir: /election
          env:
            - {name: GROUP, value: reports}
            - {name: TTL, value: 10s}
            - {name: COTERIE_ENDPOINTS, value: "coterie:7101"}
            - name: COTERIE_ACCESS_TOKEN
              valueFrom:
                secretKeyRef: {name: reports-coterie, key: token}
          volumeMounts:
            - {name: election, mountPath: /election}
      containers:
        - name: reports
          image: reports:1.0  # your application
      volumes:
        - name: election
          configMap: {name: election}
