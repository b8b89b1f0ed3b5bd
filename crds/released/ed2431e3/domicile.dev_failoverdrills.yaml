# Generated from src/api by `make generate`. Do not edit.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: failoverdrills.domicile.dev
spec:
  group: domicile.dev
  names:
    categories:
    - domicile
    kind: FailoverDrill
    plural: failoverdrills
    shortNames:
    - fdr
    singular: failoverdrill
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - description: Name of the PrivacyDataStore under test
      jsonPath: .spec.storeRef.name
      name: Store
      type: string
    - description: Type of the injected fault
      jsonPath: .spec.fault.type
      name: Fault
      type: string
    - description: Current phase of the run
      jsonPath: .status.phase
      name: Phase
      type: string
    - description: Result of the latest run
      jsonPath: .status.verdict
      name: Verdict
      type: string
    - description: Longest interval without an acknowledged commit, in milliseconds
      jsonPath: .status.measured.gapMillis
      name: Gap ms
      type: integer
    - description: Time at which the next run is due
      jsonPath: .status.next
      name: Next
      priority: 1
      type: string
    - description: What the drill is waiting for, or the reasons for the verdict
      jsonPath: .status.message
      name: Reason
      priority: 1
      type: string
    - description: Time since creation
      jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: "FailoverDrill injects a fault into a PrivacyDataStore under a synthetic write load, measures the write downtime, and verifies that no acknowledged commit was lost. It has the impact of a real failover: sessions are terminated, and writes stop for up to a few seconds. It does not read or write application data. Without a schedule, it runs once."
        properties:
          spec:
            description: "Desired state of the drill: the fault to inject, the write load to generate, and the criteria for passing."
            properties:
              except:
                description: >-
                  Date ranges, in UTC, during which no run starts, such as a change freeze or a
                  peak sales period.
                items:
                  description: A range of dates that includes both the first and the last day.
                  properties:
                    from:
                      description: First day of the range, in the format YYYY-MM-DD.
                      maxLength: 10
                      pattern: ^[0-9]{4}-(0[1-9]|1[0-2])-(0[1-9]|[12][0-9]|3[01])$
                      type: string
                    to:
                      description: Last day of the range (inclusive), in the format YYYY-MM-DD.
                      maxLength: 10
                      pattern: ^[0-9]{4}-(0[1-9]|1[0-2])-(0[1-9]|[12][0-9]|3[01])$
                      type: string
                  required:
                  - from
                  - to
                  type: object
                  x-kubernetes-validations:
                  - message: "the date range ends before it starts: set 'to' to a date on or after 'from'"
                    rule: self.from <= self.to
                maxItems: 32
                type: array
                x-kubernetes-list-type: atomic
              expect:
                default:
                  requestsDoneMinutes: 30
                  writesAgainSeconds: 10
                description: >-
                  Time limits that a run must meet for the verdict `Passed`. Regardless of these
                  limits, a run fails if it loses an acknowledged commit or an accepted privacy
                  request.
                properties:
                  requestsDoneMinutes:
                    default: 30
                    description: >-
                      Maximum acceptable time in minutes from the first synthetic erasure request
                      until all synthetic data subjects are erased. Applies only if `spec.workflowRef` is
                      set. Defaults to 30.
                    format: int32
                    maximum: 45
                    minimum: 1
                    type: integer
                  writesAgainSeconds:
                    default: 10
                    description: >-
                      Maximum acceptable write downtime in seconds, measured as the longest interval
                      without an acknowledged commit. Defaults to 10.
                    format: int32
                    maximum: 600
                    minimum: 1
                    type: integer
                type: object
              fault:
                default:
                  type: PodKilled
                description: Fault to inject. Defaults to killing the primary's pod.
                properties:
                  region:
                    description: >-
                      Name of the Region whose loss is simulated. The drill waits until the primary
                      is in this Region. Only for type `RegionLost`. Defaults to the primary's Region.
                    maxLength: 63
                    pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                    type: string
                  seconds:
                    description: >-
                      Time in seconds for which the affected instances are suspended. Only for the
                      types `Frozen`, `ZoneLost`, `RegionLost` and `ClusterLost`. Defaults to 60.
                    format: int32
                    maximum: 600
                    minimum: 5
                    type: integer
                  type:
                    default: PodKilled
                    description: >-
                      Type of fault. `PodKilled` deletes the primary's pod without a grace period.
                      `Switchover` (or `HandOver`) performs a planned switchover. `Frozen` suspends the
                      primary, and its open sessions hang. `ZoneLost` and `RegionLost` suspend all
                      instances in a zone or Region, and their sessions are terminated after a few seconds.
                      `ClusterLost` does the same to all instances in the primary's Kubernetes cluster.
                      It requires a multi-cluster store, and the same FailoverDrill in that cluster
                      and in at least one other. Defaults to `PodKilled`.
                    enum:
                    - PodKilled
                    - HandOver
                    - Frozen
                    - ZoneLost
                    - RegionLost
                    - ClusterLost
                    - Switchover
                    type: string
                  zone:
                    description: >-
                      Zone whose loss is simulated, as a value of the node label
                      `topology.kubernetes.io/zone`. The drill waits until the primary is in this zone. Only for type
                      `ZoneLost`. Defaults to the primary's zone.
                    maxLength: 63
                    pattern: ^[A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?$
                    type: string
                type: object
                x-kubernetes-validations:
                - fieldPath: .seconds
                  message: "seconds applies only to the fault types Frozen, ZoneLost, RegionLost and ClusterLost: remove it, or change the type"
                  rule: "!has(self.seconds) || self.type in ['Frozen', 'ZoneLost', 'RegionLost', 'ClusterLost']"
                - fieldPath: .zone
                  message: "zone applies only to the fault type ZoneLost: remove it, or change the type"
                  rule: "!has(self.zone) || self.type == 'ZoneLost'"
                - fieldPath: .region
                  message: "region applies only to the fault type RegionLost: remove it, or change the type"
                  rule: "!has(self.region) || self.type == 'RegionLost'"
              keepReports:
                default: 24
                description: >-
                  Number of signed reports to keep in the ConfigMap `NAME-reports`, where NAME is
                  the name of the drill. The reports remain after the FailoverDrill is deleted.
                  Defaults to 24.
                format: int32
                maximum: 24
                minimum: 1
                type: integer
              load:
                default:
                  commitsPerSecond: 20
                description: Write load that the drill generates while it runs.
                properties:
                  commitsPerSecond:
                    default: 20
                    description: >-
                      Number of single-row commits per second, written to the drill's own temporary
                      database. Defaults to 20.
                    format: int32
                    maximum: 2000
                    minimum: 1
                    type: integer
                type: object
              purpose:
                description: >-
                  Purpose of the drill, which is included in its report, for example "Continuity
                  plan 4.2, approved as CHG-1207".
                maxLength: 256
                minLength: 1
                type: string
                x-kubernetes-validations:
                - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                  rule: "!self.contains('\\uFFFD')"
              schedule:
                description: >-
                  Cron schedule for the drill, in UTC. For example, `0 3 1 * *` runs it at 03:00
                  on the first day of each month. If unset, the drill runs once, as soon as
                  possible.
                maxLength: 64
                minLength: 6
                type: string
                x-kubernetes-validations:
                - message: "invalid cron schedule: use five fields in UTC, such as '0 2 * * *' (daily at 02:00) or '0 5 * * 0' (Sundays at 05:00), or one of @hourly, @daily, @weekly and @monthly"
                  rule: >-
                    self.matches('^(@(hourly|daily|weekly|monthly)|[-0-9*/,]+ [-0-9*/,]+
                    [-0-9*/,L]+ [-0-9A-Za-z*/,]+ [-0-9A-Za-z*/,#L]+)$')
                - message: "the schedule would never run, because its months lack that day (as with February 30): use L for the last day of the month, as in '0 2 L * *'"
                  rule: "!self.matches('(?i)^[^ ]+ [^ ]+ (3[01]([,-]3[01])? (0?2|feb)|31 (0?[2469]|11|feb|apr|jun|sep|nov)(,(0?[2469]|11|feb|apr|jun|sep|nov))*) [*]$')"
                - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                  rule: "!self.contains('\\uFFFD')"
              spike:
                description: >-
                  Burst of synthetic erasure requests that the drill submits to the shadow
                  workflow. Requires `workflowRef`. Defaults to 1000 requests within 60 seconds if
                  `workflowRef` is set.
                properties:
                  requests:
                    default: 1000
                    description: >-
                      Number of erasure requests to submit, one per synthetic data subject. Defaults
                      to 1000.
                    format: int32
                    maximum: 100000
                    minimum: 1
                    type: integer
                  withinSeconds:
                    default: 60
                    description: >-
                      Time in seconds over which the erasure requests are evenly spread, starting
                      with the drill's first commit. Defaults to 60.
                    format: int32
                    maximum: 900
                    minimum: 60
                    type: integer
                type: object
              startWithinMinutes:
                default: 15
                description: >-
                  Maximum time in minutes that a run waits for its preconditions. For example,
                  all instances must be ready and caught up, and no rolling update, base backup or
                  other drill may be in progress. If the preconditions are not met in time, the
                  verdict is `Skipped`. Defaults to 15.
                format: int32
                maximum: 1440
                minimum: 1
                type: integer
              storeRef:
                description: >-
                  Reference to the PrivacyDataStore, in the same namespace, into which the fault
                  is injected. Cannot be changed.
                properties:
                  name:
                    description: Name of the referenced object.
                    maxLength: 63
                    minLength: 1
                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                    type: string
                required:
                - name
                type: object
              suspend:
                default: false
                description: >-
                  If true, a run in progress is stopped and no new run starts. A stopped run is
                  not resumed. Defaults to false.
                type: boolean
              workflowRef:
                description: >-
                  Reference to a RightsWorkflow, in the same namespace, whose ledger is in the
                  store that `storeRef` names. The drill creates a temporary copy of the workflow
                  (the shadow workflow), which has its own gateways and workers. It then submits
                  erasure requests for synthetic data subjects to that copy. Real data subjects, targets
                  and privacy requests are not affected. If unset, the drill generates only the
                  write load.
                properties:
                  name:
                    description: Name of the referenced object.
                    maxLength: 63
                    minLength: 1
                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                    type: string
                required:
                - name
                type: object
            required:
            - storeRef
            type: object
            x-kubernetes-validations:
            - fieldPath: .storeRef
              message: "spec.storeRef cannot be changed: create a new FailoverDrill for the other store"
              rule: self.storeRef == oldSelf.storeRef
            - fieldPath: .workflowRef
              message: "spec.spike requires spec.workflowRef: set it to the RightsWorkflow to test, or remove spec.spike"
              rule: has(self.workflowRef) || !has(self.spike)
            - message: "a drill without a schedule runs only once, so its spec.fault, spec.load, spec.expect, spec.workflowRef and spec.spike cannot be changed: create a new FailoverDrill"
              rule: >-
                has(self.schedule) || (has(self.workflowRef) == has(oldSelf.workflowRef) &&
                (!has(self.workflowRef) || self.workflowRef == oldSelf.workflowRef) &&
                has(self.spike) == has(oldSelf.spike) && (!has(self.spike) || self.spike == oldSelf.spike))
            - message: "a drill without a schedule runs only once, so its spec.fault, spec.load, spec.expect, spec.workflowRef and spec.spike cannot be changed: create a new FailoverDrill"
              rule: >-
                has(self.schedule) || ((self.fault == oldSelf.fault || (self.fault.type in
                ['Switchover', 'HandOver'] && oldSelf.fault.type in ['Switchover', 'HandOver'])) &&
                self.load == oldSelf.load && self.expect == oldSelf.expect)
          status:
            description: >-
              Progress and result of the drill. For a scheduled drill, it describes the
              latest run until the next one starts.
            properties:
              broken:
                description: Name of the primary instance into which the fault was injected.
                maxLength: 63
                type: string
              brokenAt:
                description: Time at which the fault was injected, according to the operator's clock.
                format: date-time
                type: string
              conditions:
                description: >-
                  Conditions of the drill. The condition `Ended` is true when the run has a
                  verdict and its temporary resources are removed. Its `reason` field contains the
                  verdict.
                items:
                  properties:
                    lastTransitionTime:
                      description: Time at which the condition last changed from one status to another.
                      format: date-time
                      type: string
                    message:
                      description: >-
                        Human-readable explanation of the condition's status, with the remedy if there
                        is one.
                      maxLength: 32768
                      type: string
                    observedGeneration:
                      description: The `metadata.generation` that this condition is based on.
                      format: int64
                      minimum: 0
                      type: integer
                    reason:
                      description: Machine-readable reason for the condition's status, in CamelCase.
                      maxLength: 1024
                      minLength: 1
                      pattern: ^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$
                      type: string
                    status:
                      description: "Status of the condition: `True`, `False` or `Unknown`."
                      enum:
                      - "True"
                      - "False"
                      - Unknown
                      type: string
                    type:
                      description: Type of the condition, such as `Ready`.
                      maxLength: 316
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                maxItems: 32
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              endedAt:
                description: Time at which the latest run ended.
                format: date-time
                type: string
              expected:
                description: >-
                  Predicted outcome of the fault, based on the state of the store just before the
                  injection.
                maxLength: 1024
                type: string
              measured:
                description: Write downtime and commit counts, as measured by the drill's load generator.
                properties:
                  acknowledged:
                    description: Number of commits that the store acknowledged.
                    format: int64
                    minimum: 0
                    type: integer
                  doubled:
                    description: Number of commits that appear more than once in the database.
                    format: int64
                    minimum: 0
                    type: integer
                  gapMillis:
                    description: "Write downtime in milliseconds: the longest interval without an acknowledged commit."
                    format: int64
                    minimum: 0
                    type: integer
                  late:
                    description: >-
                      Number of commits that the load generator started more than 100 ms behind
                      schedule. If more than 1% of the commits were late, the load generator did not sustain
                      `spec.load.commitsPerSecond`.
                    format: int64
                    minimum: 0
                    type: integer
                  lost:
                    description: >-
                      Number of acknowledged commits that are missing from the database after the
                      fault.
                    format: int64
                    minimum: 0
                    type: integer
                  medianMicros:
                    description: Median commit latency before the fault, in microseconds.
                    format: int64
                    minimum: 0
                    type: integer
                  primary:
                    description: Name of the primary instance after the fault.
                    maxLength: 63
                    type: string
                  unanswered:
                    description: >-
                      Number of commits that received no response, typically while no primary was
                      available. They may or may not have been applied.
                    format: int64
                    minimum: 0
                    type: integer
                required:
                - acknowledged
                - doubled
                - gapMillis
                - late
                - lost
                - medianMicros
                - unanswered
                type: object
                x-kubernetes-map-type: atomic
              message:
                description: >-
                  Human-readable description of what the drill is waiting for. After a run has
                  ended, the message lists the reasons for the verdict, most severe first.
                maxLength: 2048
                type: string
              next:
                description: >-
                  Time at which the next run is due. While a run is waiting to start, this is the
                  time at which it became due.
                format: date-time
                type: string
              observedGeneration:
                description: The `metadata.generation` that this status is based on.
                format: int64
                minimum: 0
                type: integer
              operator:
                description: >-
                  Identity of the operator process that executes the run. If the operator
                  restarts or its leader changes during a run, the new process removes the run's temporary
                  resources and does not resume the run.
                maxLength: 253
                type: string
              phase:
                description: "Current phase of the run, in this order: `Waiting` (for the preconditions), `Preparing`, `Loading` (generating writes before the fault), `Broken` (the fault is injected), `Checking` (verifying the acknowledged commits), `Removing` (cleaning up), and `Ended`."
                enum:
                - Waiting
                - Preparing
                - Loading
                - Broken
                - Checking
                - Removing
                - Ended
                type: string
              provedAt:
                description: >-
                  End time of the most recent run with a conclusive verdict (`Passed` or
                  `Failed`). Skipped, stopped and unclear runs do not update it.
                format: date-time
                type: string
              requests:
                description: >-
                  Results of the synthetic erasure requests, as measured by the drill's load
                  generator.
                properties:
                  accepted:
                    description: Number of erasure requests that the shadow workflow's gateway accepted.
                    format: int64
                    minimum: 0
                    type: integer
                  doneSeconds:
                    description: >-
                      Time in seconds from the first erasure request until all of them had completed.
                      Unset if some did not complete.
                    format: int64
                    minimum: 0
                    type: integer
                  doubled:
                    description: Number of erasure requests that appear more than once in the ledger.
                    format: int64
                    minimum: 0
                    type: integer
                  left:
                    description: >-
                      Number of synthetic data subjects whose data is still present although their
                      erasure request completed.
                    format: int64
                    minimum: 0
                    type: integer
                  lost:
                    description: Number of accepted erasure requests that are missing from the ledger.
                    format: int64
                    minimum: 0
                    type: integer
                  open:
                    description: Number of accepted erasure requests that have not completed.
                    format: int64
                    minimum: 0
                    type: integer
                  repeated:
                    description: >-
                      Number of erasure request submissions that were retried after the gateway
                      rejected them or did not respond.
                    format: int64
                    minimum: 0
                    type: integer
                  slowestMillis:
                    description: >-
                      Longest time in milliseconds from the scheduled submission of an erasure
                      request until the gateway accepted it.
                    format: int64
                    minimum: 0
                    type: integer
                required:
                - accepted
                - doubled
                - left
                - lost
                - open
                - repeated
                - slowestMillis
                type: object
                x-kubernetes-map-type: atomic
              run:
                description: >-
                  Name of the run, which is also the name of its temporary pod, Secret,
                  PostgreSQL role and database.
                maxLength: 63
                type: string
              verdict:
                description: "Result of the run. `Passed`: all criteria were met. `Failed`: a criterion was not met, or the drill did not inject the fault because it predicted that the store would not survive it. `Stopped`: a user or a safety limit aborted the run. `Unclear`: the measurement failed. `Skipped`: the preconditions were not met in time."
                enum:
                - Passed
                - Failed
                - Stopped
                - Unclear
                - Skipped
                type: string
            type: object
        required:
        - spec
        title: FailoverDrill
        type: object
        x-kubernetes-validations:
        - message: >-
            a FailoverDrill's name must have at most 63 lowercase letters, digits and '-',
            and must start and end with a letter or digit
          rule: self.metadata.name.matches('^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$')
    served: true
    storage: true
    subresources:
      status: {}
