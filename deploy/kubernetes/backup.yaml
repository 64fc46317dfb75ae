# A backup every hour; the newest 24 are kept. The job fails until the secret coterie-backup exists: see
# docs/pages/containers.md.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: coterie-backup
spec:
  schedule: "0 * * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # A job that hangs must not prevent the next one.
      activeDeadlineSeconds: 3000
      template:
        metadata:
          # Not the label of the nodes: services, the disruption budget and the network policy select that one.
          labels:
            app.kubernetes.io/name: coterie-backup
        spec:
          restartPolicy: OnFailure
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 10001
            runAsGroup: 10001
            fsGroup: 10001
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile:
              type: RuntimeDefault
          containers:
            - name: backup
              image: coterie:0.7.0
              imagePullPolicy: IfNotPresent
              args: ["backup", "--keep", "24", "/backups"]
              env:
                - name: COTERIE_ENDPOINTS
                  value: coterie:7101
                - name: COTERIE_ACCESS_TOKEN
                  valueFrom:
                    secretKeyRef:
                      name: coterie-backup
                      key: token
              resources:
                requests:
                  cpu: 100m
                  memory: 128Mi
                limits:
                  memory: 256Mi
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities:
                  drop: ["ALL"]
              volumeMounts:
                - name: backups
                  mountPath: /backups
          volumes:
            - name: backups
              persistentVolumeClaim:
                claimName: coterie-backups
---
# Choose a storage class that does not fail together with the volumes of the nodes.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: coterie-backups
spec:
  accessModes: ["ReadWriteOnce"]
  resources:
    requests:
      storage: 30Gi
