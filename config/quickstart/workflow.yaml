# Carries out privacy requests on the tables in shop.sql.
apiVersion: domicile.dev/v1alpha1
kind: RightsWorkflow
metadata:
  name: shop
  namespace: quickstart
spec:
  ledgerRef:
    name: shop
  residencyPolicyRef:
    name: quickstart
  regimes: [eu-gdpr]
  identifiers: [customerId]
  targets:
  - name: accounts
    type: PostgreSQL
    postgresql:
      storeRef:
        name: shop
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
  gateway:
    replicas:
      min: 1
      max: 1
  desk:
    replicas: 1
  workers:
    pools:
    - region: local
      min: 1
      max: 1
---
# `kubectl domicile import` and `kubectl domicile desk` authenticate as this ServiceAccount by default.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: front-desk
  namespace: quickstart
---
# This role permits every action in the desk. An application that only submits requests needs domicile-requests instead.
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: front-desk
  namespace: quickstart
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: domicile-desk-lead
subjects:
- kind: ServiceAccount
  name: front-desk
  namespace: quickstart
