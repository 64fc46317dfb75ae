# kubectl apply --kustomize deploy/kubernetes
#
# Create the secret of the cluster first: see secret.example.yaml. These files neither set the number of nodes nor found
# a cluster, so you can apply them again at any time: see docs/pages/containers.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - services.yaml
  - statefulset.yaml
  - disruption.yaml
  - network.yaml
  - backup.yaml
