# Remove the targets that you do not have, and adapt the rules of the others. A request closes only when every target has completed it.
apiVersion: domicile.dev/v1alpha1
kind: RightsWorkflow
metadata:
  name: consumers
  namespace: records
spec:
  ledgerRef:
    name: consumers
  residencyPolicyRef:
    name: records
  regimes: [eu-gdpr]
  identifiers: [customerId]
  targets:
  # The tables of config/quickstart/shop.sql, in the store
  - name: accounts
    type: PostgreSQL
    postgresql:
      storeRef:
        name: consumers
      erase:
      - table: customer
        where:
          id: customerId
      # Orders are retained for tax purposes, so only the identifying columns are cleared.
      - table: orders
        where:
          customer_id: customerId
        clearColumns: [customer_id, name]
      # Accounts for every other table, and for the columns that remain in anonymized rows. Requests wait if it is incomplete.
      dataMap:
      - {table: orders, columns: [item], subjectData: None}
  - name: uploads
    type: AzureBlob
    region: germany
    azureBlob:
      account: exampleuploads
      container: uploads
      subscriptionId: 00000000-0000-0000-0000-000000000000
      resourceGroup: example-group
      workloadIdentity: true
      prefixes: ["uploads/{customerId}/"]
  # Azure Database for PostgreSQL
  - name: billing
    type: PostgreSQL
    region: germany
    # Must cover the retention period of the server's backups and snapshots.
    residueDays: 35
    postgresql:
      urlFrom: {secretKeyRef: {name: billing, key: url}}
      erase:
      - {table: payment_method, where: {customer_id: customerId}}
      dataMap: []
  # Azure Managed Redis
  - name: sessions
    type: Redis
    region: germany
    redis:
      urlFrom: {secretKeyRef: {name: sessions, key: url}}
      keys: ["session:{customerId}:*"]
  desk:
    replicas: 2
  workers:
    serviceAccount:
      annotations:
        azure.workload.identity/client-id: WORKER_CLIENT_ID
    pools:
    - {region: germany, min: 1, max: 4}
