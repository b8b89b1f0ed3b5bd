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
    type: S3
    region: germany
    s3:
      bucket: example-uploads
      signingRegion: eu-central-1
      workloadIdentity: true
      prefixes: ["uploads/{customerId}/"]
  # Amazon RDS for PostgreSQL
  - name: billing
    type: PostgreSQL
    region: germany
    # Must cover the retention period of the server's backups and snapshots.
    residueDays: 35
    postgresql:
      urlFrom: {secretKeyRef: {name: billing, key: url}}
      caFrom: {secretKeyRef: {name: billing, key: ca.crt}}
      awsIam: {region: eu-central-1, workloadIdentity: true}
      erase:
      - {table: payment_method, where: {customer_id: customerId}}
      dataMap: []
  # Amazon MSK
  - name: events
    type: Kafka
    region: germany
    kafka:
      brokers: ["b-1.events.example.c2.kafka.eu-central-1.amazonaws.com:9098"]
      awsIam: {region: eu-central-1, workloadIdentity: true}
      topics:
      - {name: profiles, erasedBy: Tombstone, key: "customer-{customerId}"}
  # Amazon OpenSearch Service
  - name: search
    type: OpenSearch
    region: germany
    opensearch:
      urlFrom: {secretKeyRef: {name: search, key: url}}
      awsIam: {region: eu-central-1, workloadIdentity: true}
      erase:
      - {index: orders-*, where: {customer.id: customerId}}
  # Amazon ElastiCache
  - name: sessions
    type: Redis
    region: germany
    # Must cover the retention period of the cache's automatic and manual backups.
    residueDays: 35
    redis:
      urlFrom: {secretKeyRef: {name: sessions, key: url}}
      keys: ["session:{customerId}:*"]
  desk:
    replicas: 2
  workers:
    pools:
    - {region: germany, min: 1, max: 4}
