# The initial state of each case, under a unique name prefix ($N): three Regions, a policy, and a
# store with its primary and a standby in the west and another standby in the east. The test creates
# five nodes, and simulates the instances by writing the status that real instances would report.
apiVersion: domicile.dev/v1alpha1
kind: Region
metadata: {name: $N-west}
spec: {nodes: {labels: {topology.kubernetes.io/region: $N-west-1}}}
---
apiVersion: domicile.dev/v1alpha1
kind: Region
metadata: {name: $N-east}
spec: {nodes: {labels: {topology.kubernetes.io/region: $N-east-1}}}
---
apiVersion: domicile.dev/v1alpha1
kind: Region
metadata: {name: $N-abroad}
spec: {nodes: {labels: {topology.kubernetes.io/region: $N-abroad-1}}}
---
apiVersion: domicile.dev/v1alpha1
kind: ResidencyPolicy
metadata: {name: $N}
spec:
  basis: Contract
  citation: Annex 2
  permits:
  - {data: Primary, regions: [$N-west]}
  - {data: Standby, regions: [$N-west, $N-east]}
---
apiVersion: v1
kind: Namespace
metadata: {name: $N}
---
apiVersion: domicile.dev/v1alpha1
kind: PrivacyDataStore
metadata: {name: s, namespace: $N}
spec:
  residencyPolicyRef: {name: $N}
  placement: [{region: $N-west, instances: 2}, {region: $N-east, instances: 1}]
  storage: {size: 1Gi}
