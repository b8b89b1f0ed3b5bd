# A failover drill that runs on the first day of every month, except during the holiday sales period.
apiVersion: domicile.dev/v1alpha1
kind: FailoverDrill
metadata:
  name: monthly
  namespace: records
spec:
  storeRef:
    name: consumers
  # Free text for the drill report, such as a reference to your continuity plan.
  purpose: "Continuity plan 4.2, approved as CHG-1207"
  # Cron schedule, in UTC.
  schedule: "0 3 1 * *"
  except:
  - from: "2026-12-15"
    to: "2027-01-06"
  # How long the drill waits for its preconditions to be met. After this time, the verdict is Skipped.
  startWithinMinutes: 180
  fault:
    # Use Switchover instead to test a planned switchover, as before maintenance.
    type: PodKilled
  load:
    commitsPerSecond: 200
  # During the drill, erasure requests for synthetic data subjects are submitted to a shadow copy of this workflow. No real data subject is
  # affected. If you remove workflowRef, also remove spike.
  workflowRef:
    name: consumers
  spike:
    requests: 1000
    withinSeconds: 60
  expect:
    # The drill fails if writes are unavailable for longer than this.
    writesAgainSeconds: 5
    # The drill fails if any synthetic data subject has not been erased after this time.
    requestsDoneMinutes: 30
  keepReports: 24
