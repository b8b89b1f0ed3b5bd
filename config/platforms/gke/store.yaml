apiVersion: domicile.dev/v1alpha1
kind: PrivacyDataStore
metadata:
  name: consumers
  namespace: records
spec:
  placement:
  - region: germany
    instances: 3
    # Autopilot adds a node to a zone only for a pod that requires that zone.
    zones: [europe-west3-a, europe-west3-b, europe-west3-c]
