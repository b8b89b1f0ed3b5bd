# kubectl apply -k config/everywhere
#
# Installs config/samples and adds a message queue (NATS) and an object store (MinIO) as erasure targets. OpenSearch is commented out
# because of its size. Also adds identity resolution and an opt-out rule. The portal is commented out because its mail sink needs a
# certificate: see inbox.yaml.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
- ../samples
- mails.yaml
- photos.yaml
# - search.yaml
# - inbox.yaml
patches:
- {path: resolve-and-opt-out.yaml, target: {kind: RightsWorkflow, name: consumers}}
- {path: mails-target.yaml, target: {kind: RightsWorkflow, name: consumers}}
- {path: photos-target.yaml, target: {kind: RightsWorkflow, name: consumers}}
# - {path: search-target.yaml, target: {kind: RightsWorkflow, name: consumers}}
# - {path: portal.yaml, target: {kind: RightsWorkflow, name: consumers}}
