# Privacy request alerts. Each expression is evaluated per workflow namespace. No label identifies a data subject or a request.
# The runbook for each alert is in docs/operations/monitoring.md.
- alert: RightsDeadlinePassed
  expr: max by (namespace) (rights_overdue_requests) > 0
  labels:
    severity: critical
  annotations:
    summary: A privacy request in namespace {{ $labels.namespace }} has missed its legal deadline
    runbook: docs/operations/monitoring.md#rightsdeadlinepassed
- alert: RightsDeadlineNear
  expr: min by (namespace) (rights_deadline_slack_min_seconds) < 2 * 86400
  for: 5m
  labels:
    severity: warning
  annotations:
    summary: A privacy request in namespace {{ $labels.namespace }} is due in less than two days
    runbook: docs/operations/monitoring.md#rightsdeadlinenear
- alert: RightsLedgerUnreachable
  # Grouped by workflow, because another workflow in the same namespace may still reach its own ledger.
  expr: |-
    max by (namespace, workflow) (
      label_replace(rights_ledger_reachable, "workflow", "$1", "pod", "(.+)-rights-gateway-.+")
    ) < 1
  for: 1m
  labels:
    severity: critical
  annotations:
    summary: No gateway of workflow {{ $labels.workflow }} in namespace {{ $labels.namespace }} can reach the ledger, so new privacy requests are rejected
    runbook: docs/operations/monitoring.md#rightsledgerunreachable
- alert: RightsDeskFails
  expr: |-
    sum by (namespace) (rate(rights_desk_page_seconds_count{result="failed"}[5m]))
      > 0.05 * sum by (namespace) (rate(rights_desk_page_seconds_count[5m]))
  for: 10m
  labels:
    severity: warning
  annotations:
    summary: More than 5% of page loads are failing in the desk (web console) in namespace {{ $labels.namespace }}
    runbook: docs/operations/monitoring.md#rightsdeskfails
- alert: RightsManyLooks
  expr: sum by (namespace) (increase(rights_desk_stopped_looks_total[15m])) > 0
  labels:
    severity: warning
  annotations:
    summary: A desk user in namespace {{ $labels.namespace }} reached the limit of 500 data subject lookups per hour, and further lookups were blocked
    runbook: docs/operations/monitoring.md#rightsmanylooks
- alert: RightsMailFailing
  expr: >-
    sum by (namespace) (increase(rights_notices_total{outcome="retry"}[20m])) > 0
    unless sum by (namespace) (increase(rights_notices_total{outcome="accepted"}[20m])) > 0
  for: 25m
  labels:
    severity: warning
  annotations:
    summary: The workers in namespace {{ $labels.namespace }} cannot send email to data subjects
    runbook: docs/operations/monitoring.md#rightsmailfailing
- alert: RightsPortalLimitReached
  expr: sum by (namespace) (increase(rights_refused_total{reason="portal-limit"}[15m])) > 0
  labels:
    severity: warning
  annotations:
    summary: The portal in namespace {{ $labels.namespace }} refused visitors because it reached its hourly limit of codes or opt-outs
    runbook: docs/operations/monitoring.md#rightsportallimitreached
- alert: RightsPortalCodesDelayed
  expr: max by (namespace) (rights_portal_code_delay_seconds) > 60
  for: 1m
  labels:
    severity: warning
  annotations:
    summary: Visitors of the portal in namespace {{ $labels.namespace }} have been waiting for their emailed codes for more than a minute
    runbook: docs/operations/monitoring.md#rightsportalcodesdelayed
- alert: RightsPortalFailing
  # A count instead of a ratio or a duration, because most portals have few visitors.
  expr: sum by (namespace, reason) (increase(rights_portal_failures_total{reason=~"proxy-limit|unavailable"}[30m])) >= 3
  labels:
    severity: warning
  annotations:
    summary: Forms of the portal in namespace {{ $labels.namespace }} are failing with reason {{ $labels.reason }}
    runbook: docs/operations/monitoring.md#rightsportalfailing
- alert: RightsPortalTextsInvalid
  expr: max by (namespace) (rights_portal_text_errors) > 0
  for: 10m
  labels:
    severity: warning
  annotations:
    summary: The portal in namespace {{ $labels.namespace }} ignores invalid entries in the ConfigMap of spec.portal.textsFrom
    runbook: docs/operations/monitoring.md#rightsportaltextsinvalid
- alert: RightsTargetDown
  expr: max by (namespace, sink) (rights_breaker_state) > 0
  for: 5m
  labels:
    severity: warning
  annotations:
    summary: Target {{ $labels.sink }} in namespace {{ $labels.namespace }} is failing for all privacy requests
    runbook: docs/operations/monitoring.md#rightstargetdown
- alert: RightsTargetFails
  expr: max by (namespace, sink) (rights_failing_steps) > 0
  for: 1h
  labels:
    severity: warning
  annotations:
    summary: Privacy requests in namespace {{ $labels.namespace }} cannot complete because their steps on target {{ $labels.sink }} are failing
    runbook: docs/operations/monitoring.md#rightstargetfails
- alert: RightsTargetRetired
  expr: max by (namespace, sink) (rights_retired_steps) > 0
  for: 15m
  labels:
    severity: warning
  annotations:
    summary: Privacy requests in namespace {{ $labels.namespace }} are waiting for target {{ $labels.sink }}, which was removed from their workflow
    runbook: docs/operations/monitoring.md#rightstargetretired
- alert: RightsRulesLeaveOut
  expr: max by (namespace) (rights_held_requests) > 0
  for: 15m
  labels:
    severity: warning
  annotations:
    summary: Privacy requests in namespace {{ $labels.namespace }} cannot close until you add a rule or accept the omission for data that the rules do not cover
    runbook: docs/operations/monitoring.md#rightsrulesleaveout
- alert: RightsCoverageFindings
  # While requests are held, RightsRulesLeaveOut reports the same cause.
  expr: |-
    max by (namespace, sink) (rights_rule_findings) > 0
      unless on (namespace) max by (namespace) (rights_held_requests) > 0
  for: 5m
  labels:
    severity: warning
  annotations:
    summary: The rules of target {{ $labels.sink }} in namespace {{ $labels.namespace }} have errors or do not cover some personal data
    runbook: docs/operations/monitoring.md#rightscoveragefindings
- alert: RightsErasedSubjectsFound
  expr: max by (namespace, sink) (rights_scan_erased_subject_rows) > 0
  for: 1m
  labels:
    severity: warning
  annotations:
    summary: The content scan found erased data subjects in target {{ $labels.sink }} in namespace {{ $labels.namespace }}
    runbook: docs/operations/monitoring.md#rightserasedsubjectsfound
- alert: RightsResidueOverdue
  expr: max by (namespace, sink) (rights_residue_overdue) > 0
  for: 3h
  labels:
    severity: warning
  annotations:
    summary: Copies of erased data in target {{ $labels.sink }} in namespace {{ $labels.namespace }} are past the date that data subjects were given
    runbook: docs/operations/monitoring.md#rightsresidueoverdue
- alert: RightsScanIncomplete
  expr: max by (namespace, sink) (rights_scan_incomplete) > 0
  for: 1h
  labels:
    severity: warning
  annotations:
    summary: The content scan of target {{ $labels.sink }} in namespace {{ $labels.namespace }} fails, has no worker or skips data
    runbook: docs/operations/monitoring.md#rightsscanincomplete
- alert: RightsInReview
  expr: max by (namespace) (rights_open_requests{state="in-review"}) > 0
  for: 3d
  labels:
    severity: warning
  annotations:
    summary: Privacy requests in namespace {{ $labels.namespace }} have been waiting for manual review for three days
    runbook: docs/operations/monitoring.md#rightsinreview
- alert: RightsStepsFail
  expr: sum by (namespace, sink, outcome) (increase(rights_sink_errors_total[15m])) > 10
  for: 15m
  labels:
    severity: warning
  annotations:
    summary: Privacy request steps on target {{ $labels.sink }} in namespace {{ $labels.namespace }} keep failing with outcome {{ $labels.outcome }}
    runbook: docs/operations/monitoring.md#rightsstepsfail
- alert: RightsDataCameBack
  expr: sum by (namespace, sink) (increase(rights_resurrections_total[15m])) > 0
  labels:
    severity: warning
  annotations:
    summary: Erased data reappeared in target {{ $labels.sink }} in namespace {{ $labels.namespace }}
    runbook: docs/operations/monitoring.md#rightsdatacameback
- alert: RightsRefused
  expr: sum by (namespace) (increase(rights_requests_total{outcome="unavailable"}[5m])) > 0
  for: 5m
  labels:
    severity: warning
  annotations:
    summary: Gateways in namespace {{ $labels.namespace }} are rejecting new privacy requests because the ledger is unavailable or overloaded
    runbook: docs/operations/monitoring.md#rightsrefused
