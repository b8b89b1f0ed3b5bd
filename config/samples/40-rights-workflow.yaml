# A workflow that carries out privacy requests on the store's tables and a Redis cache. Clients with the domicile-requests role submit
# requests to https://consumers-gateway.records.svc:8443. The requests are kept in the store itself.
#   kubectl -n records wait --for=condition=Ready rwf/consumers --timeout=5m
#   kubectl domicile requests consumers -n records
# If you delete the workflow, the deletion waits until all of its requests are closed.
apiVersion: domicile.dev/v1alpha1
kind: RightsWorkflow
metadata:
  name: consumers
  namespace: records
spec:
  # The store that holds the ledger (the database of requests). The ledger has the same replication, failover and data residency as the rest
  # of that store.
  ledgerRef:
    name: consumers
  # Gateways run in the regions that this policy permits for Gateway, and workers in those that it permits for Worker.
  residencyPolicyRef:
    name: california-records
  # The privacy laws under which requests can be submitted. Their deadlines are built in.
  regimes: [us-ca-ccpa, us-va, us-co]
  # The names of the identifiers that a request can use to identify a data subject. Never put identifier values here.
  identifiers: [customerId, email]
  # The systems that hold personal data. A request is complete only when it has been carried out in every target.
  targets:
  - name: accounts
    type: PostgreSQL
    # Columns to exclude from the exports of access requests, besides those that are named like secrets. Each column must exist.
    # withhold: [customer.fraud_score]
    postgresql:
      # Workers connect with client certificates and get privileges only on the tables listed here. If a table does not exist yet, the store
      # reports it and requests wait.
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
      - {table: orders, columns: [what], subjectData: None}
      - {table: visit, subjectData: None}
      # Verifies the rules and the map against the data. It lets workers read every table.
      # contentScan: {schedule: "0 2 * * 0"}
  # A cache. The worker checks it a second time, in case the application refilled it from a read that started before the erasure.
  - name: sessions
    type: Redis
    region: us-west
    redis:
      urlFrom:
        secretKeyRef:
          name: sessions
          key: url
      keys: ["session:{customerId}:*"]
  # If the RulesComplete condition reports data that the rules do not cover, you can accept the omission. Accepted omissions appear in the
  # evidence of every request.
  #   acceptedOmissions:
  #   - {target: accounts, omission: audit.orders_history, reason: NoPersonalData}
  #
  # nobodyFound sets what happens if no target has data that matches a request: Review holds it for manual review, and Close closes it.
  nobodyFound:
    # Individual requests. Review them, because your systems may spell the identifier differently.
    requests: Review
    # Requests from registries and bulk submissions. Most of these data subjects are not your customers.
    lists: Close
  gateway:
    replicas:
      min: 2
      max: 6
  # The desk is the web console for the privacy team. To open it in a local browser, run:
  #   kubectl domicile desk consumers -n records
  # Set url and signIn to enable single sign-on through your identity provider.
  desk:
    replicas: 1
    # Display labels for identifiers. By default, the label is derived from the name, such as "Customer ID" for customerId.
    identifierLabels:
      customerId: Customer number
  # The operator scales the workers in each region between min and max to meet the legal deadlines. To see its calculation, run:
  #   kubectl domicile explain workflow consumers -n records
  workers:
    pools:
    - region: us-west
      min: 1
      max: 4
  retention:
    closedRequestsMonths: 24
