# Worker alerts, based on operator metrics. No label identifies a data subject or a request.
# The runbook for each alert is in docs/operations/monitoring.md.
- alert: RightsDeadlinesAtRisk
  # max_over_time bridges short gaps in the metric, which occur when the ledger is unreachable or the operator leader changes.
  expr: max by (namespace, workflow) (max_over_time(domicile_late_steps[5m])) > 0
  for: 1m
  labels:
    severity: critical
  annotations:
    summary: Privacy requests of workflow {{ $labels.namespace }}/{{ $labels.workflow }} will miss their legal deadline even with the maximum number of workers
    runbook: docs/operations/monitoring.md#rightsdeadlinesatrisk
- alert: RightsRequestsBlocked
  expr: min by (namespace, workflow) (min_over_time(domicile_blocked_slack_seconds[2m])) < 2 * 86400
  for: 5m
  labels:
    severity: critical
  annotations:
    summary: Privacy requests of workflow {{ $labels.namespace }}/{{ $labels.workflow }} are blocked, and are due within two days
    runbook: docs/operations/monitoring.md#rightsrequestsblocked
- alert: RightsBacklogUnknown
  expr: min by (namespace, workflow) (domicile_backlog_known) < 1
  for: 5m
  labels:
    severity: warning
  annotations:
    summary: The operator cannot read the backlog of workflow {{ $labels.namespace }}/{{ $labels.workflow }}, so worker autoscaling is paused
    runbook: docs/operations/monitoring.md#rightsbacklogunknown
- alert: RightsWorkersMissing
  expr: max by (namespace, workflow, region) (domicile_workers_wanted - domicile_workers_ready) > 0
  for: 15m
  labels:
    severity: warning
  annotations:
    summary: Workflow {{ $labels.namespace }}/{{ $labels.workflow }} has fewer ready workers in region {{ $labels.region }} than desired
    runbook: docs/operations/monitoring.md#rightsworkersmissing
