# A PostgreSQL cluster with three instances in two regions. Applications connect with the `database-url` key of the Secret consumers-app.
# See docs/stores/connecting.md for the key to use with each driver.
#   kubectl -n records wait --for=condition=Ready pds/consumers --timeout=5m
#   kubectl domicile status consumers -n records
apiVersion: domicile.dev/v1alpha1
kind: PrivacyDataStore
metadata:
  name: consumers
  namespace: records
spec:
  residencyPolicyRef:
    name: california-records
  # The policy must permit every region for Standby, and at least one for Primary. Only an instance in a region that is permitted for
  # Primary can be promoted.
  placement:
  - region: us-west
    instances: 2
  - region: us-east
    instances: 1
  postgres:
    image: docker.io/library/postgres:17
    parameters:
      shared_buffers: 64MB
  database:
    name: app
    owner: app
  # Synchronous replication: a commit is acknowledged only after a standby has also stored it.
  durability: Required
  failover:
    detectionSeconds: 3
  # Keeps the PVCs when the store is deleted. A new store with the same name reuses them.
  deletionPolicy: Retain
  storage:
    size: 1Gi
    # The operator expands the volumes automatically before they fill, up to this size.
    growTo: 10Gi
    # Without storageClassName, the default StorageClass is used. It should have volumeBindingMode WaitForFirstConsumer, so that each volume
    # is provisioned in the region of its instance. You can increase the size later.
  # These values are sized for evaluation. In production, set the memory limit equal to the memory request.
  resources:
    requests:
      cpu: 250m
      memory: 256Mi
