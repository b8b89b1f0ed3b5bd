# `kubectl domicile import` and `kubectl domicile desk` authenticate as this ServiceAccount by default.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: front-desk
  namespace: records
---
# This role permits every action in the desk. An application that only submits requests needs domicile-requests instead.
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: front-desk
  namespace: records
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: domicile-desk-lead
subjects:
- kind: ServiceAccount
  name: front-desk
  namespace: records
