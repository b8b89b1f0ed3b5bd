# Generated from src/api by `make generate`. Don't edit.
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
    - description: The PrivacyDataStore
      jsonPath: .spec.storeRef.name
      name: Store
      type: string
    - description: What is broken
      jsonPath: .spec.fault.type
      name: Fault
      type: string
    - description: How far it is
      jsonPath: .status.phase
      name: Phase
      type: string
    - description: How it went
      jsonPath: .status.verdict
      name: Verdict
      type: string
    - description: The longest time without an acknowledged commit, in milliseconds
      jsonPath: .status.measured.gapMillis
      name: Gap ms
      type: integer
    - description: When it is due again
      jsonPath: .status.next
      name: Next
      priority: 1
      type: string
    - description: What it waits for, or why the verdict is as it is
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
        description: "FailoverDrill breaks a PrivacyDataStore on purpose, while rows of its own are committed there, and says how it went: after how many seconds writes were accepted again, and whether each acknowledged commit is there. It costs what a failover costs: sessions end, and writes stop for up to a few seconds. No row of yours is read or written. Without a schedule it runs once."
        properties:
          spec:
            description: A failover on purpose.
            properties:
              except:
                description: Days on which none begins, by UTC, such as those of your sales.
                items:
                  description: Days from one to another, both included.
                  properties:
                    from:
                      description: The first day, as 2026-12-15.
                      maxLength: 10
                      pattern: ^[0-9]{4}-(0[1-9]|1[0-2])-(0[1-9]|[12][0-9]|3[01])$
                      type: string
                    to:
                      description: The last day.
                      maxLength: 10
                      pattern: ^[0-9]{4}-(0[1-9]|1[0-2])-(0[1-9]|[12][0-9]|3[01])$
                      type: string
                  required:
                  - from
                  - to
                  type: object
                  x-kubernetes-validations:
                  - message: the last day is before the first
                    rule: self.from <= self.to
                maxItems: 32
                type: array
                x-kubernetes-list-type: atomic
              expect:
                default:
                  requestsDoneMinutes: 30
                  writesAgainSeconds: 10
                description: What must hold for the verdict Passed, beside that nothing acknowledged is lost.
                properties:
                  requestsDoneMinutes:
                    default: 30
                    description: Within how many minutes everybody invented is erased, from the first request on.
                    format: int32
                    maximum: 45
                    minimum: 1
                    type: integer
                  writesAgainSeconds:
                    default: 10
                    description: The longest time without an acknowledged commit, in seconds.
                    format: int32
                    maximum: 600
                    minimum: 1
                    type: integer
                type: object
              fault:
                default:
                  type: PodKilled
                description: What is broken.
                properties:
                  region:
                    description: The Region that is lost; the primary's if it isn't given.
                    maxLength: 63
                    pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                    type: string
                  seconds:
                    description: How long instances stand still, in seconds; 60 if it isn't given.
                    format: int32
                    maximum: 600
                    minimum: 5
                    type: integer
                  type:
                    default: PodKilled
                    description: "PodKilled: the primary's pod is deleted without grace. HandOver: the primary is asked to hand over, as before maintenance. Frozen: the primary stands still, and its sessions hang. ZoneLost, RegionLost: all instances there stand still, and their sessions end after a few seconds."
                    enum:
                    - PodKilled
                    - HandOver
                    - Frozen
                    - ZoneLost
                    - RegionLost
                    type: string
                  zone:
                    description: The zone that is lost, as nodes name it; the primary's if it isn't given.
                    maxLength: 63
                    pattern: ^[A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?$
                    type: string
                type: object
                x-kubernetes-validations:
                - fieldPath: .seconds
                  message: "only Frozen, ZoneLost and RegionLost last for some seconds: leave them out, or choose one of these types"
                  rule: "!has(self.seconds) || self.type in ['Frozen', 'ZoneLost', 'RegionLost']"
                - fieldPath: .zone
                  message: "only ZoneLost has a zone: leave it out, or choose that type"
                  rule: "!has(self.zone) || self.type == 'ZoneLost'"
                - fieldPath: .region
                  message: "only RegionLost has a region: leave it out, or choose that type"
                  rule: "!has(self.region) || self.type == 'RegionLost'"
              keepReports:
                default: 24
                description: >-
                  How many signed reports are kept, in the ConfigMap NAME-reports. They outlive
                  the drill.
                format: int32
                maximum: 24
                minimum: 1
                type: integer
              load:
                default:
                  commitsPerSecond: 20
                description: What is committed meanwhile.
                properties:
                  commitsPerSecond:
                    default: 20
                    description: Rows committed each second, into a database of the drill's own.
                    format: int32
                    maximum: 2000
                    minimum: 1
                    type: integer
                type: object
              purpose:
                description: "Why it is done, for the report: \"Continuity plan 4.2, approved as CHG-1207\"."
                maxLength: 256
                minLength: 1
                type: string
                x-kubernetes-validations:
                - message: "there are signs in it that could not be read, since the file isn't UTF-8: save it as UTF-8 (\"ANSI\" isn't), and apply it again"
                  rule: "!self.contains('\\uFFFD')"
              schedule:
                description: "When it is due, as cron has it, in UTC: \"0 3 1 * *\" is the first of every month at three. Absent: once, now."
                maxLength: 64
                minLength: 6
                type: string
                x-kubernetes-validations:
                - message: "write when as cron does, in UTC: 0 2 * * * is every night at two, 0 5 * * 0 every Sunday at five"
                  rule: >-
                    self.matches('^(@(hourly|daily|weekly|monthly)|[-0-9*/,]+ [-0-9*/,]+
                    [-0-9*/,L]+ [-0-9A-Za-z*/,]+ [-0-9A-Za-z*/,#L]+)$')
                - message: "this is never due, since no month that it names has such a day: write L for the last day of a month, as in 0 2 L * *"
                  rule: "!self.matches('(?i)^[^ ]+ [^ ]+ (3[01]([,-]3[01])? (0?2|feb)|31 (0?[2469]|11|feb|apr|jun|sep|nov)(,(0?[2469]|11|feb|apr|jun|sep|nov))*) [*]$')"
                - message: "there are signs in it that could not be read, since the file isn't UTF-8: save it as UTF-8 (\"ANSI\" isn't), and apply it again"
                  rule: "!self.contains('\\uFFFD')"
              spike:
                description: "How many people ask the twin. Absent, with workflowRef: a thousand within a minute."
                properties:
                  requests:
                    default: 1000
                    description: How many people ask, each once.
                    format: int32
                    maximum: 100000
                    minimum: 1
                    type: integer
                  withinSeconds:
                    default: 60
                    description: Within how many seconds, evenly, from the first commit on.
                    format: int32
                    maximum: 900
                    minimum: 60
                    type: integer
                type: object
              startWithinMinutes:
                default: 15
                description: "How many minutes it waits for a good moment: every copy well and in step, no rollout, no base backup, no other drill. Then the verdict is Skipped."
                format: int32
                maximum: 1440
                minimum: 1
                type: integer
              storeRef:
                description: The PrivacyDataStore, in the same namespace, that is broken.
                properties:
                  name:
                    description: Name of the object.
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
                  Whether it is to end now, or not to begin yet. One that was under way doesn't
                  go on afterwards.
                type: boolean
              workflowRef:
                description: "A RightsWorkflow, in the same namespace, that keeps its requests in the store. The drill makes a twin of it, with gateways and workers of its own, of which invented people ask to be deleted meanwhile. Nobody real is asked for, erased or recorded. Absent: rows are committed, and that is all."
                properties:
                  name:
                    description: Name of the object.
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
              message: "a drill stays with its store: make another FailoverDrill"
              rule: self.storeRef == oldSelf.storeRef
            - fieldPath: .workflowRef
              message: "spike needs a RightsWorkflow of which the drill makes a twin: name it in workflowRef"
              rule: has(self.workflowRef) || !has(self.spike)
            - message: "a drill without a schedule runs once, as it was asked for: make another FailoverDrill"
              rule: >-
                has(self.schedule) || (has(self.workflowRef) == has(oldSelf.workflowRef) &&
                (!has(self.workflowRef) || self.workflowRef == oldSelf.workflowRef) &&
                has(self.spike) == has(oldSelf.spike) && (!has(self.spike) || self.spike == oldSelf.spike))
            - message: "a drill without a schedule runs once, as it was asked for: make another FailoverDrill"
              rule: >-
                has(self.schedule) || (self.fault == oldSelf.fault && self.load == oldSelf.load
                && self.expect == oldSelf.expect)
          status:
            description: "How far a drill is, and how it went. With a schedule: the latest run, until the next one has begun."
            properties:
              broken:
                description: The primary that was broken.
                maxLength: 63
                type: string
              brokenAt:
                description: When it was broken, by the operator's clock.
                format: date-time
                type: string
              conditions:
                description: "Ended: the verdict is there, and nothing of the drill is left but this object. Its reason is the verdict."
                items:
                  properties:
                    lastTransitionTime:
                      description: When the status last changed.
                      format: date-time
                      type: string
                    message:
                      description: Why, and what to do, in words.
                      maxLength: 32768
                      type: string
                    observedGeneration:
                      description: The generation that this condition speaks of.
                      format: int64
                      minimum: 0
                      type: integer
                    reason:
                      description: Why, as one word for machines.
                      maxLength: 1024
                      minLength: 1
                      pattern: ^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$
                      type: string
                    status:
                      description: Whether it holds.
                      enum:
                      - "True"
                      - "False"
                      - Unknown
                      type: string
                    type:
                      description: What the condition speaks of.
                      maxLength: 316
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                maxItems: 16
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              endedAt:
                description: When the latest run ended.
                format: date-time
                type: string
              expected:
                description: What was to be expected, by what was known of the store just before.
                maxLength: 1024
                type: string
              measured:
                description: What was measured.
                properties:
                  acknowledged:
                    description: Commits that were acknowledged.
                    format: int64
                    minimum: 0
                    type: integer
                  doubled:
                    description: Commits that are there more than once.
                    format: int64
                    minimum: 0
                    type: integer
                  gapMillis:
                    description: The longest time without an acknowledged commit, in milliseconds.
                    format: int64
                    minimum: 0
                    type: integer
                  late:
                    description: "Commits that the client began more than 100 ms late: more than one in a hundred, and the rate wasn't what was asked for."
                    format: int64
                    minimum: 0
                    type: integer
                  lost:
                    description: Of these, how many aren't there.
                    format: int64
                    minimum: 0
                    type: integer
                  medianMicros:
                    description: The median commit before the fault, in microseconds.
                    format: int64
                    minimum: 0
                    type: integer
                  primary:
                    description: The primary afterwards.
                    maxLength: 63
                    type: string
                  unanswered:
                    description: >-
                      Commits that got no answer, most of them while nobody served. They may be there
                      or not.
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
                  What it waits for; at the end why the verdict is as it is, the heaviest reason
                  first.
                maxLength: 2048
                type: string
              next:
                description: When it is due next; since when, if it waits.
                format: date-time
                type: string
              observedGeneration:
                description: The generation that this status speaks of.
                format: int64
                minimum: 0
                type: integer
              operator:
                description: >-
                  The operator that carries it out. Another one never goes on with it, but cleans
                  up.
                maxLength: 253
                type: string
              phase:
                description: How far a drill is.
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
                  When a run last ended as Passed or Failed. One that was skipped, stopped or
                  unclear has shown nothing.
                format: date-time
                type: string
              requests:
                description: What became of the invented people's requests, by the same client.
                properties:
                  accepted:
                    description: Requests that the twin's gateway accepted.
                    format: int64
                    minimum: 0
                    type: integer
                  doneSeconds:
                    description: "After how many seconds, from the first request on, all of them had ended. Absent: they hadn't."
                    format: int64
                    minimum: 0
                    type: integer
                  doubled:
                    description: Requests that are in the ledger more than once.
                    format: int64
                    minimum: 0
                    type: integer
                  left:
                    description: Invented people who are still there, though their request ended.
                    format: int64
                    minimum: 0
                    type: integer
                  lost:
                    description: Accepted ones of which the ledger knows nothing.
                    format: int64
                    minimum: 0
                    type: integer
                  open:
                    description: Accepted ones that haven't ended.
                    format: int64
                    minimum: 0
                    type: integer
                  repeated:
                    description: Times that a request was refused or got no answer, and was sent again.
                    format: int64
                    minimum: 0
                    type: integer
                  slowestMillis:
                    description: >-
                      The longest time from when a request was due until it was accepted, in
                      milliseconds.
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
                description: Of what its pod, its Secret, its role and its database are called.
                maxLength: 63
                type: string
              verdict:
                description: How a drill went.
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
        - message: a FailoverDrill's name has at most 63 lower-case letters, digits and '-'
          rule: self.metadata.name.matches('^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$')
    served: true
    storage: true
    subresources:
      status: {}
