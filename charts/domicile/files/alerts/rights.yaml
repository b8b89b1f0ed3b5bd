# Alerts of rights requests. Every expression is per workflow's namespace; no label names a person or a request.
# The runbook of each is in docs/monitoring.md under its name.
- alert: RightsDeadlinePassed
  expr: max by (namespace) (rights_overdue_requests) > 0
  labels:
    severity: critical
  annotations:
    summary: A legal deadline of a request in namespace {{ $labels.namespace }} has passed
    runbook: docs/monitoring.md#rightsdeadlinepassed
- alert: RightsDeadlineNear
  expr: min by (namespace) (rights_deadline_slack_min_seconds) < 2 * 86400
  for: 5m
  labels:
    severity: warning
  annotations:
    summary: A request in namespace {{ $labels.namespace }} must be answered within two days
    runbook: docs/monitoring.md#rightsdeadlinenear
- alert: RightsLedgerUnreachable
  # By workflow: another one in the namespace may well reach its own ledger.
  expr: |-
    max by (namespace, workflow) (
      label_replace(rights_ledger_reachable, "workflow", "$1", "pod", "(.+)-rights-gateway-.+")
    ) < 1
  for: 1m
  labels:
    severity: critical
  annotations:
    summary: No gateway of workflow {{ $labels.workflow }} in namespace {{ $labels.namespace }} reaches its ledger, so that nothing is taken in
    runbook: docs/monitoring.md#rightsledgerunreachable
- alert: RightsDeskFails
  expr: |-
    sum by (namespace) (rate(rights_desk_page_seconds_count{result="failed"}[5m]))
      > 0.05 * sum by (namespace) (rate(rights_desk_page_seconds_count[5m]))
  for: 10m
  labels:
    severity: warning
  annotations:
    summary: People who answer requests in namespace {{ $labels.namespace }} don't get their pages
    runbook: docs/monitoring.md#rightsdeskfails
- alert: RightsManyLooks
  expr: sum by (namespace) (increase(rights_desk_stopped_looks_total[15m])) > 0
  labels:
    severity: warning
  annotations:
    summary: Somebody in namespace {{ $labels.namespace }} has seen who made 500 requests within an hour, and wanted to see more
    runbook: docs/monitoring.md#rightsmanylooks
- alert: RightsTargetDown
  expr: max by (namespace, sink) (rights_breaker_state) > 0
  for: 5m
  labels:
    severity: warning
  annotations:
    summary: Target {{ $labels.sink }} in namespace {{ $labels.namespace }} fails for everybody
    runbook: docs/monitoring.md#rightstargetdown
- alert: RightsTargetFails
  expr: max by (namespace, sink) (rights_failing_steps) > 0
  for: 1h
  labels:
    severity: warning
  annotations:
    summary: Requests in namespace {{ $labels.namespace }} can't end, since target {{ $labels.sink }} fails
    runbook: docs/monitoring.md#rightstargetfails
- alert: RightsTargetRetired
  expr: max by (namespace, sink) (rights_retired_steps) > 0
  for: 15m
  labels:
    severity: warning
  annotations:
    summary: Requests in namespace {{ $labels.namespace }} wait for target {{ $labels.sink }}, which their workflow doesn't have any more
    runbook: docs/monitoring.md#rightstargetretired
- alert: RightsRulesLeaveOut
  expr: max by (namespace) (rights_held_requests) > 0
  for: 15m
  labels:
    severity: warning
  annotations:
    summary: Requests in namespace {{ $labels.namespace }} are done and don't end, since the rules leave something out that nobody has accepted
    runbook: docs/monitoring.md#rightsrulesleaveout
- alert: RightsCoverageFindings
  # While requests are held, RightsRulesLeaveOut reports the same cause.
  expr: |-
    max by (namespace, sink) (rights_rule_findings) > 0
      unless on (namespace) max by (namespace) (rights_held_requests) > 0
  for: 1h
  labels:
    severity: warning
  annotations:
    summary: The rules of target {{ $labels.sink }} in namespace {{ $labels.namespace }} have findings that need a decision
    runbook: docs/monitoring.md#rightscoveragefindings
- alert: RightsInReview
  expr: max by (namespace) (rights_open_requests{state="in-review"}) > 0
  for: 3d
  labels:
    severity: warning
  annotations:
    summary: Requests in namespace {{ $labels.namespace }} wait for a person, to look for somebody who was found nowhere or to carry them out
    runbook: docs/monitoring.md#rightsinreview
- alert: RightsStepsFail
  expr: sum by (namespace, sink, outcome) (increase(rights_sink_errors_total[15m])) > 10
  for: 15m
  labels:
    severity: warning
  annotations:
    summary: "Steps at target {{ $labels.sink }} in namespace {{ $labels.namespace }} go on failing: {{ $labels.outcome }}"
    runbook: docs/monitoring.md#rightsstepsfail
- alert: RightsDataCameBack
  expr: sum by (namespace, sink) (increase(rights_resurrections_total[15m])) > 0
  labels:
    severity: warning
  annotations:
    summary: Data that was erased was found again at target {{ $labels.sink }} in namespace {{ $labels.namespace }}
    runbook: docs/monitoring.md#rightsdatacameback
- alert: RightsRefused
  expr: sum by (namespace) (increase(rights_requests_total{outcome="unavailable"}[5m])) > 0
  for: 5m
  labels:
    severity: warning
  annotations:
    summary: Gateways in namespace {{ $labels.namespace }} turn filings away
    runbook: docs/monitoring.md#rightsrefused
