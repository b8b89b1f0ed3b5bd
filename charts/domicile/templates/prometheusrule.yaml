{{- if .Values.prometheusRule.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "domicile.operator" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "domicile.labels" . | nindent 4 }}
    {{- with .Values.prometheusRule.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  groups:
  - name: domicile-residency
    rules:
    - alert: DomicileCopyOutside
      expr: max by (namespace, store, policy, basis) (domicile_placement_drift_seconds) > 5
      labels:
        severity: critical
      annotations:
        summary: An instance of store {{ `{{ $labels.namespace }}/{{ $labels.store }}` }} is running in a region that ResidencyPolicy {{ `{{ $labels.policy }}` }} does not permit
        runbook: >-
          The operator should have stopped the instance within 5 seconds. Check the store's Resident condition. If the operator reached the
          limit on how many stores it may stop within 15 minutes (Helm value residency.mostStopped), the instance keeps running and the
          condition explains how to stop it. If the node is
          unreachable, stop the instance manually.
    - alert: DomicileRulesChanged
      expr: sum by (namespace, store, policy) (domicile_residency_violations{kind="tolerated"}) > 0
      labels:
        severity: critical
      annotations:
        summary: A changed ResidencyPolicy or Region no longer permits the current location of store {{ `{{ $labels.namespace }}/{{ $labels.store }}` }}
        runbook: >-
          No data has moved. The store's Resident condition shows what changed, how long the instances keep running, and how to stop
          them immediately. Correct the ResidencyPolicy or Region, or change the store's placement.
    - alert: DomicileCopyWasFenced
      expr: sum by (namespace, store) (increase(domicile_residency_fenced_total[15m])) > 0
      labels:
        severity: warning
      annotations:
        summary: An instance of store {{ `{{ $labels.namespace }}/{{ $labels.store }}` }} was stopped because it violated the residency policy
        runbook: >-
          Find out what caused the violation. The store's events name the node or policy, and kubectl domicile attest shows where the
          instance was running.
    - alert: DomicileVolumeKeptOutside
      expr: sum by (namespace, store, policy) (domicile_residency_violations{kind="kept"}) > 0
      for: 1h
      labels:
        severity: warning
      annotations:
        summary: A volume of store {{ `{{ $labels.namespace }}/{{ $labels.store }}` }} is in a region that ResidencyPolicy {{ `{{ $labels.policy }}` }} does not permit
        runbook: >-
          The store's Resident condition names the PVC. Delete the PVC when you no longer need its data, or return its node to a permitted
          region.
    - alert: DomicileStranger
      expr: >-
        sum by (namespace, store) (domicile_residency_violations{kind="stranger"}) > 0
        or sum by (namespace, pod) (increase(domicile_instance_strangers_cut_total[5m])) > 0
      labels:
        severity: critical
      annotations:
        summary: An unauthorized replication client connected to a store in namespace {{ `{{ $labels.namespace }}` }}
        runbook: >-
          Assume that a private key of the store was stolen. Rotate the CA with kubectl domicile rotate-ca STORE --grace-period 2m, then
          delete the store's pods one at a time.
    - alert: DomicileResidencyUnknown
      expr: >-
        sum by (namespace, store) (domicile_residency_violations{kind="unknown"}) > 0
        or min by (namespace, store) (domicile_residency_judged) == 0
      for: 2m
      labels:
        severity: warning
      annotations:
        summary: The operator cannot verify that store {{ `{{ $labels.namespace }}/{{ $labels.store }}` }} complies with its residency policy
        runbook: >-
          Check the store's Resident condition. Either a node, Region or policy is missing or was changed, or the store is paused by the
          domicile.dev/pause annotation. Running instances keep running, but the operator places no new instances on unverified nodes.
    - alert: DomicileNobodyLooks
      expr: (max(domicile_operator_leading) or vector(0)) < 1
      for: 2m
      labels:
        severity: critical
      annotations:
        summary: No Domicile operator replica is the leader, so residency violations are not detected
        runbook: >-
          Stores keep serving and can fail over without the operator. Check that the operator pods are running, that they can reach the API
          server, and that Prometheus scrapes them.
  - name: domicile-stores
    rules:
    {{- .Files.Get "files/alerts/stores.yaml" | nindent 4 }}
  - name: domicile-rights
    rules:
    {{- .Files.Get "files/alerts/rights.yaml" | nindent 4 }}
  - name: domicile-workers
    rules:
    {{- .Files.Get "files/alerts/workers.yaml" | nindent 4 }}
  - name: domicile-backups
    rules:
    {{- .Files.Get "files/alerts/backups.yaml" | nindent 4 }}
  - name: domicile-drills
    rules:
    {{- .Files.Get "files/alerts/drills.yaml" | nindent 4 }}
{{- end }}
