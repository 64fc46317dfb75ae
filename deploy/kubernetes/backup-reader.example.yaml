# Not part of the kustomization: a pod in which you can verify and restore backups with kubectl exec. Delete it afterwards, because
# the CronJob cannot use the volume on another machine in the meantime.
apiVersion: v1
kind: Pod
metadata:
  name: backup-reader
spec:
  automountServiceAccountToken: false
  enableServiceLinks: false
  terminationGracePeriodSeconds: 1
  securityContext:
    runAsNonRoot: true
    runAsUser: 10001
    runAsGroup: 10001
    seccompProfile:
      type: RuntimeDefault
  containers:
    - name: reader
      # Use the image of your nodes.
      image: coterie:0.7.0
      imagePullPolicy: IfNotPresent
      command: ["sleep", "infinity"]
      env:
        - name: COTERIE_ENDPOINTS
          value: coterie-0.coterie-peers:7101
        - name: COTERIE_SECRET
          valueFrom:
            secretKeyRef:
              name: coterie
              key: secret
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities:
          drop: ["ALL"]
      volumeMounts:
        - name: backups
          mountPath: /backups
          readOnly: true
        - name: tls
          mountPath: /etc/coterie
          readOnly: true
  volumes:
    - name: tls
      secret: {secretName: coterie-tls, optional: true, items: [{key: ca.pem, path: ca.pem}]}
    - name: backups
      persistentVolumeClaim:
        claimName: coterie-backups
