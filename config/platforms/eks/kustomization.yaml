# A store with backups, and a workflow for privacy requests, for Amazon EKS.
# docs/install/eks.md lists the values to replace and the commands to run.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
- ../base
- infrastructure.yaml
- workflow.yaml
