# kubectl apply -k config/databases
#
# Installs config/samples and adds databases, roles and extensions to the sample store. See docs/stores/databases.md for details.
#
# Use this overlay only for a new installation. For an existing store, apply store.yaml with the command given in that file.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
- ../samples
patches:
- path: store.yaml
