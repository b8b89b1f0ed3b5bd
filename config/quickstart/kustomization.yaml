# kubectl apply -k config/quickstart
#
# A store, a workflow for privacy requests and its desk (web console) for a local cluster, such as kind, k3d or minikube. See
# docs/start/quickstart.md. For a cluster with real regions, start from config/samples instead.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
- residency.yaml
- store.yaml
- workflow.yaml
