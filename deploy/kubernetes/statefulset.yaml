apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: coterie
spec:
  serviceName: coterie-peers
  # No `replicas`: applying this file again would set it back, and stop members. Use `kubectl scale`.
  # Start all pods at once: the first one cannot become ready without a second. Updates still restart
  # one pod at a time, but also while another one is down: begin them only if `coterie status` is healthy.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  minReadySeconds: 5
  selector:
    matchLabels:
      app.kubernetes.io/name: coterie
  template:
    metadata:
      labels:
        app.kubernetes.io/name: coterie
    spec:
      # Do not run two nodes on one machine: if it fails, the cluster loses its majority.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: coterie
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: coterie
      automountServiceAccountToken: false
      # Otherwise, the service named coterie adds variables such as COTERIE_PORT.
      enableServiceLinks: false
      # Longer than preStop (5 s) and the node's shutdown (5 s) together.
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: coterie
          image: coterie:0.7.0
          imagePullPolicy: IfNotPresent
          args: ["serve"]
          env:
            - name: COTERIE_NODE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: COTERIE_CLUSTER
              value: coterie
            # The founders. Nodes that are added later need no entry.
            - name: COTERIE_PEERS
              value: >-
                coterie-0=coterie-0.coterie-peers:7201,coterie-1=coterie-1.coterie-peers:7201,coterie-2=coterie-2.coterie-peers:7201
            # A pod whose volume was lost gets the state from the others.
            - name: COTERIE_REPLACE_LOST
              value: "on"
            - name: COTERIE_ADVERTISE_HTTP
              value: http://$(COTERIE_NODE).coterie-peers:7101
            # Probes and peers connect to the address of the pod.
            - name: COTERIE_HTTP
              value: 0.0.0.0:7101
            - name: COTERIE_LISTEN
              value: 0.0.0.0:7201
            # Clients need an access token; commands in the pod use the root token.
            - name: COTERIE_ACCESS
              value: "on"
            # For commands that you run with kubectl exec.
            - name: COTERIE_ENDPOINTS
              value: 127.0.0.1:7101
            - name: COTERIE_DATA
              value: /var/lib/coterie/node
            - name: COTERIE_LOG_FORMAT
              value: json
            - name: COTERIE_SECRET
              valueFrom:
                secretKeyRef:
                  name: coterie
                  key: secret
          ports:
            - name: http
              containerPort: 7101
            - name: peers
              containerPort: 7201
          # Do not kill a node while it reads a long log.
          startupProbe:
            httpGet:
              path: /livez
              port: http
            periodSeconds: 5
            failureThreshold: 60
          # A node is ready if it can serve requests. It gets no clients before that.
          readinessProbe:
            httpGet:
              path: /readyz
              port: http
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          # Do not use /readyz here: restarting a node without a leader makes an election harder,
          # because its vote is missing.
          livenessProbe:
            httpGet:
              path: /livez
              port: http
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          lifecycle:
            # Clients still connect until all Kubernetes nodes know that this pod is terminating.
            preStop:
              exec:
                command: ["sleep", "5"]
          resources:
            # A pod that uses more memory than it requests is evicted first, and all nodes have the same data.
            requests:
              cpu: 500m
              memory: 2Gi
            # A node uses up to half of it (memory_max), and writing a snapshot may need the other half.
            limits:
              memory: 2Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: ["ALL"]
          volumeMounts:
            - name: data
              mountPath: /var/lib/coterie
  # Keep the data when the pod or the StatefulSet is deleted. One lost volume is replaced, but a majority of them
  # has to be there.
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  volumeClaimTemplates:
    - metadata:
        name: data
        labels:
          app.kubernetes.io/name: coterie
      spec:
        accessModes: ["ReadWriteOnce"]
        resources:
          requests:
            storage: 10Gi
