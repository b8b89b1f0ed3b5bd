# Backup alerts, based on operator metrics. Each expression is evaluated per store. No label identifies a data subject.
# The runbook for each alert is in docs/operations/monitoring.md.
- alert: BackupsOutside
  expr: max by (namespace, store, reason) (domicile_backup_trouble{reason=~"Outside|WhereaboutsUnknown|RegionNotPermitted|BeyondCeiling"}) > 0
  for: 5m
  labels:
    severity: critical
  annotations:
    summary: Backups of store {{ $labels.namespace }}/{{ $labels.store }} are suspended because its bucket is outside the permitted regions or has an unknown location
    runbook: docs/operations/monitoring.md#backupsoutside
- alert: BackupLogBehind
  expr: max by (namespace, store, reason) (domicile_backup_trouble{reason=~"LogBehind|BucketFails|CredentialsMissing|LocationNotFound"}) > 0
  for: 10m
  labels:
    severity: critical
  annotations:
    summary: WAL archiving of store {{ $labels.namespace }}/{{ $labels.store }} is failing or behind
    runbook: docs/operations/monitoring.md#backuplogbehind
- alert: BackupMissing
  # Covers all other problems that prevent point-in-time recovery within the retention window.
  expr: >-
    max by (namespace, store, reason) (
      domicile_backup_trouble{reason!~"Outside|WhereaboutsUnknown|RegionNotPermitted|BeyondCeiling|LogBehind|BucketFails|CredentialsMissing|LocationNotFound|RestoreFails|Restoring"}
    ) > 0
    or max by (namespace, store) (domicile_backup_age_seconds) > 40 * 86400
  for: 2h
  labels:
    severity: warning
  annotations:
    summary: Store {{ $labels.namespace }}/{{ $labels.store }} has no recent base backup, or some of its backups cannot be restored
    runbook: docs/operations/monitoring.md#backupmissing
- alert: RestoreDrillFailed
  expr: max by (namespace, store) (domicile_drill_failed) > 0
  labels:
    severity: critical
  annotations:
    summary: The last restore test of store {{ $labels.namespace }}/{{ $labels.store }} failed
    runbook: docs/operations/monitoring.md#restoredrillfailed
- alert: RestoreDrillOverdue
  expr: max by (namespace, store) (domicile_drill_overdue) > 0
  for: 1h
  labels:
    severity: warning
  annotations:
    summary: The scheduled restore test of store {{ $labels.namespace }}/{{ $labels.store }} is overdue
    runbook: docs/operations/monitoring.md#restoredrilloverdue
