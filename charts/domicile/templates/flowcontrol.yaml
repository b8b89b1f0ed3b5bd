{{- /* The values are absent after `helm upgrade --reuse-values` from a release without them. */}}
{{- $flowControl := .Values.flowControl | default dict }}
{{- if dig "create" true $flowControl }}
# The operator's own share of the API server's concurrency. Other clients cannot use it up, and the operator cannot use up theirs.
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: PriorityLevelConfiguration
metadata:
  name: {{ include "domicile.operator" . }}
  labels:
    {{- include "domicile.labels" . | nindent 4 }}
spec:
  type: Limited
  limited:
    nominalConcurrencyShares: {{ dig "shares" 30 $flowControl }}
    lendablePercent: 33
    limitResponse:
      type: Queue
      queuing: {queues: 64, handSize: 6, queueLengthLimit: 50}
---
# Lease renewals use the priority level that Kubernetes provides for leader election, so that they never wait behind reconciliations.
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: FlowSchema
metadata:
  name: {{ include "domicile.operator" . }}-lease
  labels:
    {{- include "domicile.labels" . | nindent 4 }}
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
        name: {{ include "domicile.serviceAccount" . | quote }}
        namespace: {{ .Release.Namespace | quote }}
    resourceRules:
    - apiGroups: [coordination.k8s.io]
      resources: [leases]
      verbs: [get, create, update]
      namespaces: [{{ .Release.Namespace | quote }}]
---
# All other requests are queued by namespace, so that one busy namespace does not delay the others.
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: FlowSchema
metadata:
  name: {{ include "domicile.operator" . }}
  labels:
    {{- include "domicile.labels" . | nindent 4 }}
spec:
  priorityLevelConfiguration:
    name: {{ include "domicile.operator" . }}
  matchingPrecedence: 850
  distinguisherMethod:
    type: ByNamespace
  rules:
  - subjects:
    - kind: ServiceAccount
      serviceAccount:
        name: {{ include "domicile.serviceAccount" . | quote }}
        namespace: {{ .Release.Namespace | quote }}
    resourceRules:
    - apiGroups: ["*"]
      resources: ["*"]
      verbs: ["*"]
      namespaces: ["*"]
      clusterScope: true
{{- end }}
