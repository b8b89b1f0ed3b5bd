# The operator's own share of the API server's concurrency. Other clients cannot use it up, and the operator cannot use up theirs.
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: PriorityLevelConfiguration
metadata:
  name: domicile-operator
  labels:
    app.kubernetes.io/name: domicile
    app.kubernetes.io/instance: domicile
    app.kubernetes.io/component: operator
spec:
  type: Limited
  limited:
    nominalConcurrencyShares: 30
    lendablePercent: 33
    limitResponse:
      type: Queue
      queuing: {queues: 64, handSize: 6, queueLengthLimit: 50}
---
# Lease renewals use the priority level that Kubernetes provides for leader election, so that they never wait behind reconciliations.
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: FlowSchema
metadata:
  name: domicile-operator-lease
  labels:
    app.kubernetes.io/name: domicile
    app.kubernetes.io/instance: domicile
    app.kubernetes.io/component: operator
spec:
  priorityLevelConfiguration:
    name: leader-election
  matchingPrecedence: 250
  distinguisherMethod:
    type: ByUser
  rules:
  - subjects:
    - kind: ServiceAccount
      serviceAccount:
        name: domicile-operator
        namespace: domicile-system
    resourceRules:
    - apiGroups: [coordination.k8s.io]
      resources: [leases]
      verbs: [get, create, update]
      namespaces: [domicile-system]
---
# All other requests are queued by namespace, so that one busy namespace does not delay the others.
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: FlowSchema
metadata:
  name: domicile-operator
  labels:
    app.kubernetes.io/name: domicile
    app.kubernetes.io/instance: domicile
    app.kubernetes.io/component: operator
spec:
  priorityLevelConfiguration:
    name: domicile-operator
  matchingPrecedence: 850
  distinguisherMethod:
    type: ByNamespace
  rules:
  - subjects:
    - kind: ServiceAccount
      serviceAccount:
        name: domicile-operator
        namespace: domicile-system
    resourceRules:
    - apiGroups: ["*"]
      resources: ["*"]
      verbs: ["*"]
      namespaces: ["*"]
      clusterScope: true
