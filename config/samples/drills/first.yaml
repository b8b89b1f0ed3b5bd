# Kills the primary pod of the store consumers once, while the drill commits 20 rows per second to its own database. The drill causes a real
# failover: sessions are terminated and writes stop for up to a few seconds. See docs/operations/failover-drills.md.
#   kubectl -n records wait --for=condition=Ended fdr/first --timeout=30m
#   kubectl -n records get fdr first -o wide
apiVersion: domicile.dev/v1alpha1
kind: FailoverDrill
metadata:
  name: first
  namespace: records
spec:
  storeRef:
    name: consumers
