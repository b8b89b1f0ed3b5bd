# One store across three Kubernetes clusters, each in a different region. See docs/multi-cluster/setup.md for the requirements.
# Apply this directory in every cluster, together with the Secret that `kubectl domicile shared-secret consumers -n records` generates.
apiVersion: domicile.dev/v1alpha1
kind: ResidencyPolicy
metadata:
  name: three-regions
spec:
  basis: Policy
  citation: "Records policy 14: these records may be stored in our three regions, and backed up in a fourth"
  permits:
  - data: Primary
    regions: [us-west, us-east, eu-central]
  - data: Standby
    regions: [us-west, us-east, eu-central]
  - data: Gateway
    regions: [us-west, us-east, eu-central]
  - data: Worker
    regions: [us-west, us-east, eu-central]
  - data: Backup
    regions: [us-central]
---
apiVersion: domicile.dev/v1alpha1
kind: PrivacyDataStore
metadata:
  name: consumers
  namespace: records
spec:
  residencyPolicyRef:
    name: three-regions
  sharedSecretRef:
    name: consumers-shared
  # Each name must match the chart value `cluster` in that cluster. Each address must be reachable from the other clusters.
  # Load balancers are public by default in most clouds. docs/stores/external-access.md has the annotations for internal ones.
  clusters:
  - name: us-west
    firstInstance: 1
    placement:
    - region: us-west
      instances: 1
    address: "{instance}.us-west.example.com"
    service:
      type: LoadBalancer
      annotations:
        service.beta.kubernetes.io/aws-load-balancer-cross-zone-load-balancing-enabled: "true"
  - name: us-east
    firstInstance: 101
    placement:
    - region: us-east
      instances: 1
    address: "{instance}.us-east.example.com"
    service:
      type: LoadBalancer
      annotations:
        service.beta.kubernetes.io/aws-load-balancer-cross-zone-load-balancing-enabled: "true"
  - name: eu-central
    firstInstance: 201
    placement:
    - region: eu-central
      instances: 1
    address: "{instance}.eu-central.example.com"
    service:
      type: LoadBalancer
      annotations:
        service.beta.kubernetes.io/aws-load-balancer-cross-zone-load-balancing-enabled: "true"
  # The primary archives WAL from whichever cluster it runs in. Every cluster has the keys to restore the backups.
  backup:
    locationRef:
      name: vault
  # Each cluster runs its own poolers, which follow the primary.
  pooler:
    image: ghcr.io/cloudnative-pg/pgbouncer:1.26.1
    instances: 1
    resources:
      requests: {cpu: 100m}
  postgres:
    image: docker.io/library/postgres:17
  storage:
    size: 1Gi
  resources:
    requests:
      cpu: 250m
      memory: 256Mi
