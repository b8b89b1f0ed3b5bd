# Deletions that people ask for, from the store's tables and a cache. Requests are taken in at https://consumers-gateway.records.svc:8443
# by whoever is bound to the role domicile-requests, and kept in the store itself.
#   kubectl -n records wait --for=condition=Ready rwf/consumers --timeout=5m
#   kubectl domicile requests consumers -n records
# Deleting the workflow waits until its requests are closed.
apiVersion: domicile.dev/v1alpha1
kind: RightsWorkflow
metadata:
  name: consumers
  namespace: records
spec:
  # Where requests are kept: replicated, failing over and staying at home as the store's own data does.
  ledgerRef:
    name: consumers
  # Gateways run where it permits Gateway, workers where it permits Worker.
  residencyPolicyRef:
    name: california-records
  # The laws that requests may be filed under; their deadlines are built in.
  regimes: [us-ca-ccpa, us-va, us-co]
  # Names of what a request identifies a person by. Names only, never values.
  identifiers: [customerId, email]
  # Every system that holds the person's data. A request is finished only when it is done in all of them.
  targets:
  - name: accounts
    type: PostgreSQL
    # Columns to keep out of the exports of access requests. Each must exist.
    # withhold: [customer.password_hash]
    postgresql:
      # Workers reach it with certificates, and get rights to exactly these tables. Where one isn't there yet, the
      # store says so, and requests wait.
      storeRef:
        name: consumers
      erase:
      - table: customer
        where:
          id: customerId
      # Kept for the tax office, without the person.
      - table: orders
        where:
          customer_id: customerId
        clearColumns: [customer_id, name]
  # A cache. Looked at again after settleSeconds, for what a late writer put back from a read that began before.
  - name: sessions
    type: Redis
    region: us-west
    settleSeconds: 2
    redis:
      urlFrom:
        secretKeyRef:
          name: sessions
          key: url
      keys: ["session:{customerId}:*"]
  # What the rules leave out knowingly, once RulesComplete has named it; every proof says so:
  #   acceptedOmissions:
  #   - {target: accounts, omission: audit.orders_history, reason: NobodyInIt}
  # A request under which no target had anything of the person: a person looks at it (Review), or it ends as that (Close).
  nobodyFound:
    # Filed by people: they may be written otherwise in your systems.
    requests: Review
    # From registries and in bulk: most are strangers.
    lists: Close
  gateway:
    replicas:
      min: 2
      max: 6
  # A web console for the people who answer requests, here in a browser of your machine:
  #   kubectl domicile desk consumers -n records
  # With a url and signIn, they come by their identity provider.
  desk:
    replicas: 1
  # As many workers in each region as the legal deadlines need, within min and max:
  #   kubectl domicile explain workflow consumers -n records
  workers:
    pools:
    - region: us-west
      min: 1
      max: 4
  retention:
    closedRequestsMonths: 24
