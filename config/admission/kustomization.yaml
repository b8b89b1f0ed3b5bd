apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
- binding.yaml
- ceiling.yaml
- instances.yaml
- node-labels.yaml
# Enable only if a cloud controller manager sets the region and zone labels on nodes:
# - node-registration.yaml
- node-stamp.yaml
- placement.yaml
- protection.yaml
# Enable only if the operator runs with DOMICILE_WITHOUT_NODE_LABELS=true:
# - region-labels.yaml
- regions.yaml
- reserved-names.yaml
- workers.yaml
