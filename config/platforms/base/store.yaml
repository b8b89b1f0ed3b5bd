apiVersion: domicile.dev/v1alpha1
kind: PrivacyDataStore
metadata:
  name: consumers
  namespace: records
spec:
  residencyPolicyRef:
    name: records
  # With three instances, managed node upgrades and autoscalers need no preparation. See docs/stores/node-maintenance.md.
  placement:
  - region: germany
    instances: 3
  storage:
    storageClassName: domicile
    size: 32Gi
    growTo: 128Gi
  resources:
    requests: {cpu: 500m, memory: 1Gi}
    limits: {memory: 1Gi}
  backup:
    locationRef:
      name: backups
    # Without a recovery key, the backups are unreadable after the loss of the cluster. See docs/operations/keys.md.
    # recoveryRecipient: age1pq1…
    drill:
      schedule: "0 5 * * 0"
