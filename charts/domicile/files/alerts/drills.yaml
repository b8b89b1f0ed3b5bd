# Failover drill alerts, based on operator metrics.
# The runbook for each alert is in docs/operations/monitoring.md.
- alert: FailoverDrillFailed
  expr: max by (namespace, store, drill, verdict) (domicile_failover_drill_verdict{verdict=~"Failed|Stopped"}) > 0
  labels:
    severity: warning
  annotations:
    summary: Failover drill {{ $labels.namespace }}/{{ $labels.drill }} of store {{ $labels.store }} ended with verdict {{ $labels.verdict }}
    runbook: docs/operations/monitoring.md#failoverdrillfailed
- alert: FailoverDrillOverdue
  expr: max by (namespace, store, drill) (domicile_failover_drill_overdue) > 0
  for: 10m
  labels:
    severity: warning
  annotations:
    summary: Failover drill {{ $labels.namespace }}/{{ $labels.drill }} of store {{ $labels.store }} is more than a day overdue
    runbook: docs/operations/monitoring.md#failoverdrilloverdue
