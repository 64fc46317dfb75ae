# For trials on one small machine, as with kind or minikube:
#
#     kubectl apply --kustomize deploy/kubernetes-local
#
# All nodes may run on the same machine, so the cluster does not survive its failure.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  # Without TLS: ../kubernetes
  - ../kubernetes-tls
patches:
  - target:
      kind: StatefulSet
      name: coterie
    patch: |
      - op: remove
        path: /spec/template/spec/affinity
      - op: replace
        path: /spec/template/spec/containers/0/resources
        value: {requests: {cpu: 100m, memory: 512Mi}, limits: {memory: 512Mi}}
