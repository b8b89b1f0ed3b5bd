# A ServiceAccount for an application that submits privacy requests, bound to the domicile-requests role in this namespace. The gateway uses
# the API server to authenticate and authorize its token. To create a token, run:
#   kubectl -n records create token front-desk --audience domicile.dev/records/consumers
apiVersion: v1
kind: ServiceAccount
metadata:
  name: front-desk
  namespace: records
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: front-desk
  namespace: records
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: domicile-requests
subjects:
- kind: ServiceAccount
  name: front-desk
  namespace: records
