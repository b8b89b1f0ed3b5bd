# A workflow on the multi-cluster store. Each cluster in which you apply it runs gateways, a desk and workers, and all of them share one
# ledger. config/samples/40-rights-workflow.yaml explains the fields.
apiVersion: domicile.dev/v1alpha1
kind: RightsWorkflow
metadata:
  name: consumers
  namespace: records
spec:
  ledgerRef:
    name: consumers
  residencyPolicyRef:
    name: three-regions
  regimes: [us-ca-ccpa, eu-gdpr]
  identifiers: [customerId]
  # The workers of any cluster can erase from the store. A target with `region` or `cluster` belongs to one cluster, and requests stay open
  # while that cluster is unreachable.
  targets:
  - name: accounts
    type: PostgreSQL
    postgresql:
      storeRef:
        name: consumers
      erase:
      - table: customer
        where:
          id: customerId
      - table: orders
        where:
          customer_id: customerId
        clearColumns: [customer_id, name]
      dataMap:
      - {table: orders, columns: [what], subjectData: None}
  nobodyFound:
    requests: Review
  # Replicas are counted per cluster.
  gateway:
    replicas:
      min: 1
      max: 4
  desk:
    replicas: 1
  # Each pool runs in the cluster that has its region.
  workers:
    pools:
    - region: us-west
      max: 2
    - region: us-east
      max: 2
    - region: eu-central
      max: 2
