# The same cluster with TLS for nodes and clients:
#
#     kubectl apply --kustomize deploy/kubernetes-tls
#
# Create the secret coterie-tls first: see docs/pages/containers.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../kubernetes
patches:
  - target:
      kind: StatefulSet
      name: coterie
    patch: |
      - op: add
        path: /spec/template/spec/volumes
        value: [{name: tls, secret: {secretName: coterie-tls, defaultMode: 0440}}]
      - op: add
        path: /spec/template/spec/containers/0/volumeMounts/-
        value: {name: tls, mountPath: /etc/coterie, readOnly: true}
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: {name: COTERIE_TLS_CA, value: /etc/coterie/ca.pem}
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: {name: COTERIE_CA, value: $(COTERIE_TLS_CA)}
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: {name: COTERIE_TLS_CERT, value: /etc/coterie/$(COTERIE_NODE).pem}
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: {name: COTERIE_TLS_KEY, value: /etc/coterie/$(COTERIE_NODE).key}
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: {name: COTERIE_HTTP_TLS_CERT, value: $(COTERIE_TLS_CERT)}
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: {name: COTERIE_HTTP_TLS_KEY, value: $(COTERIE_TLS_KEY)}
      - op: add
        path: /spec/template/spec/containers/0/startupProbe/httpGet/scheme
        value: HTTPS
      - op: add
        path: /spec/template/spec/containers/0/readinessProbe/httpGet/scheme
        value: HTTPS
      - op: add
        path: /spec/template/spec/containers/0/livenessProbe/httpGet/scheme
        value: HTTPS
  - target:
      kind: CronJob
      name: coterie-backup
    patch: |
      - op: add
        path: /spec/jobTemplate/spec/template/spec/volumes/-
        value: {name: tls, secret: {secretName: coterie-tls, items: [{key: ca.pem, path: ca.pem}]}}
      - op: add
        path: /spec/jobTemplate/spec/template/spec/containers/0/volumeMounts/-
        value: {name: tls, mountPath: /etc/coterie, readOnly: true}
      - op: add
        path: /spec/jobTemplate/spec/template/spec/containers/0/env/-
        value: {name: COTERIE_CA, value: /etc/coterie/ca.pem}
