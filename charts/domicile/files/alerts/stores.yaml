# Store alerts, based on operator metrics and on instance metrics, which have a `pod` label. No label identifies a data subject.
# The runbook for each alert is in docs/operations/monitoring.md.
- alert: StoreWithoutPrimary
  expr: max by (namespace, store) (domicile_store_unavailable_seconds{reason="NoPrimary"}) > 10
  labels:
    severity: critical
  annotations:
    summary: Store {{ $labels.namespace }}/{{ $labels.store }} has had no primary for more than 10 seconds and cannot accept writes
    runbook: docs/operations/monitoring.md#storewithoutprimary
- alert: StoreCommitsWait
  # The second clause detects a standby that is streaming but not acknowledging. Instance names start with the store name.
  expr: >-
    max by (namespace, store) (domicile_store_unavailable_seconds{reason="StandbysMissing"}) > 10
    or max by (namespace, store) (
      label_replace(domicile_instance_commits_waiting, "store", "$1", "pod", "(.+)-[0-9]+")
    ) > 0
  for: 1m
  labels:
    severity: critical
  annotations:
    summary: Commits in store {{ $labels.namespace }}/{{ $labels.store }} are blocked waiting for a synchronous standby
    runbook: docs/operations/monitoring.md#storecommitswait
- alert: StoreCommitsCanceled
  expr: sum by (namespace, pod) (increase(domicile_instance_canceled_commits_total[15m])) > 0
  labels:
    severity: warning
  annotations:
    summary: Commits on {{ $labels.namespace }}/{{ $labels.pod }} were canceled before a synchronous standby confirmed them
    runbook: docs/operations/monitoring.md#storecommitscanceled
- alert: StoreCopyMissing
  expr: >-
    max by (namespace, store) (domicile_store_instances_ready)
    < max by (namespace, store) (domicile_store_instances_wanted)
  for: 15m
  labels:
    severity: warning
  annotations:
    summary: Store {{ $labels.namespace }}/{{ $labels.store }} has fewer ready instances than its spec requests ({{ $value }} ready)
    runbook: docs/operations/monitoring.md#storecopymissing
- alert: StoreVolumeFull
  expr: max by (namespace, pod) (domicile_instance_volume_full) > 0
  labels:
    severity: critical
  annotations:
    summary: The volume of instance {{ $labels.namespace }}/{{ $labels.pod }} is full, so writes to it fail. Increase spec.storage.size
    runbook: docs/operations/monitoring.md#storevolumefull
- alert: StoreVolumeFills
  # The one-hour trend must agree with the six-hour trend, so that a bulk load that has finished does not trigger the alert.
  expr: >-
    min by (namespace, pod) (
      (
        domicile_instance_volume_free_bytes < 0.5 * domicile_instance_volume_size_bytes
        and predict_linear(domicile_instance_volume_free_bytes[6h], 86400) < 0
        and predict_linear(domicile_instance_volume_free_bytes[1h], 86400) < 0
      )
      or domicile_instance_volume_free_bytes < 0.1 * domicile_instance_volume_size_bytes
    )
  for: 15m
  labels:
    severity: critical
  annotations:
    summary: The volume of instance {{ $labels.namespace }}/{{ $labels.pod }} has less than 10% free space or is predicted to fill within a day ({{ $value | humanize1024 }}B free)
    runbook: docs/operations/monitoring.md#storevolumefills
- alert: StoreConnectionsUsed
  expr: max by (namespace, pod) (domicile_instance_connections_used / domicile_instance_connections_usable) > 0.9
  for: 5m
  labels:
    severity: warning
  annotations:
    summary: Instance {{ $labels.namespace }}/{{ $labels.pod }} is using {{ $value | humanizePercentage }} of the connections that are available to applications
    runbook: docs/operations/monitoring.md#storeconnectionsused
- alert: StoreOldTransaction
  expr: max by (namespace, pod) (domicile_instance_oldest_transaction_seconds) > 3600
  labels:
    severity: warning
  annotations:
    summary: A transaction on instance {{ $labels.namespace }}/{{ $labels.pod }} has been open for {{ $value | humanizeDuration }}
    runbook: docs/operations/monitoring.md#storeoldtransaction
- alert: StoreTransactionNumbers
  # The XID age limit is 2^31. PostgreSQL stops accepting writes three million transactions before that limit.
  expr: max by (namespace, pod) (domicile_instance_transaction_number_age) > 0.75 * 2 ^ 31
  labels:
    severity: critical
  annotations:
    summary: Instance {{ $labels.namespace }}/{{ $labels.pod }} has reached 75% of the transaction ID (XID) wraparound limit, at which PostgreSQL stops accepting writes
    runbook: docs/operations/monitoring.md#storetransactionnumbers
- alert: StoreSlotUnread
  expr: max by (namespace, pod) (domicile_instance_unread_slots) > 0
  for: 15m
  labels:
    severity: warning
  annotations:
    summary: Instance {{ $labels.namespace }}/{{ $labels.pod }} is retaining WAL for an inactive replication slot
    runbook: docs/operations/monitoring.md#storeslotunread
- alert: StoreParametersIdle
  expr: max by (namespace, pod) (domicile_instance_parameters_not_in_force) > 0
  for: 15m
  labels:
    severity: warning
  annotations:
    summary: Instance {{ $labels.namespace }}/{{ $labels.pod }} has {{ $value }} PostgreSQL parameters that are pending a restart or were rejected
    runbook: docs/operations/monitoring.md#storeparametersidle
- alert: StoreCertificateEnds
  # Certificates are normally renewed 30 days before they expire.
  expr: min by (namespace, pod) (domicile_instance_certificate_end_timestamp_seconds) - time() < 14 * 86400
  for: 1h
  labels:
    severity: critical
  annotations:
    summary: The TLS certificate of instance {{ $labels.namespace }}/{{ $labels.pod }} was not renewed and expires in {{ $value | humanizeDuration }}
    runbook: docs/operations/monitoring.md#storecertificateends
- alert: StoreKeysNotReplicated
  expr: max by (namespace, store) (domicile_store_keys_not_replicated) > 0
  for: 15m
  labels:
    severity: warning
  annotations:
    summary: An encryption key of store {{ $labels.namespace }}/{{ $labels.store }} has no copy in a second cluster, or differs between clusters
    runbook: docs/operations/monitoring.md#storekeysnotreplicated
- alert: StoreKeysNotDestroyed
  expr: max by (namespace, store) (domicile_store_keys_not_destroyed) > 0
  for: 1h
  labels:
    severity: warning
  annotations:
    summary: A cluster of store {{ $labels.namespace }}/{{ $labels.store }} has not deleted its expired encryption keys
    runbook: docs/operations/monitoring.md#storekeysnotdestroyed
