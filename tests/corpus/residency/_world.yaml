# The cluster state for all cases. The nodes w1, w2, w3 (us-west-2), e1, e2 (us-east-1) and c1
# (eu-central-1) already exist, with providerID testbed:///REGION/NAME.
apiVersion: domicile.dev/v1alpha1
kind: Region
metadata: {name: us-west}
spec:
  jurisdictions: [US, US-OR]
  nodes: {labels: {topology.kubernetes.io/region: us-west-2}, providerIDPrefix: "testbed:///us-west-2/"}
---
apiVersion: domicile.dev/v1alpha1
kind: Region
metadata: {name: us-east}
spec:
  jurisdictions: [US, US-VA]
  nodes: {labels: {topology.kubernetes.io/region: us-east-1}, providerIDPrefix: "testbed:///us-east-1/"}
---
apiVersion: domicile.dev/v1alpha1
kind: Region
metadata: {name: eu-central}
spec:
  jurisdictions: [DE, EU]
  nodes: {labels: {topology.kubernetes.io/region: eu-central-1}}
---
# Selects nodes by a label that a kubelet could set.
apiVersion: domicile.dev/v1alpha1
kind: Region
metadata: {name: lab}
spec:
  nodes: {labels: {example.com/lab: "yes"}}
---
# Selects the same nodes as lab. A node that matches both Regions belongs to neither.
apiVersion: domicile.dev/v1alpha1
kind: Region
metadata: {name: laboratory}
spec:
  nodes: {labels: {example.com/lab: "yes"}}
---
# No policy permits it.
apiVersion: domicile.dev/v1alpha1
kind: Region
metadata: {name: unused}
spec:
  nodes: {labels: {topology.kubernetes.io/region: nowhere-1}}
---
apiVersion: domicile.dev/v1alpha1
kind: ResidencyPolicy
metadata: {name: records}
spec:
  basis: Contract
  citation: Annex 2
  permits:
  - {data: Primary, regions: [us-west]}
  - {data: Standby, regions: [us-west, us-east]}
  - {data: Worker, jurisdictions: [US]}
  - {data: Backup, regions: [us-west]}
---
apiVersion: domicile.dev/v1alpha1
kind: ResidencyPolicy
metadata: {name: west-only}
spec:
  permits:
  - {data: Primary, regions: [us-west]}
  - {data: Standby, regions: [us-west]}
  - {data: Worker, regions: [us-west]}
---
# Permits everything that the other policies permit, and more.
apiVersion: domicile.dev/v1alpha1
kind: ResidencyPolicy
metadata: {name: wide}
spec:
  permits:
  - {data: Primary, regions: [us-west, us-east, eu-central]}
  - {data: Standby, jurisdictions: [US, EU]}
  - {data: Worker, jurisdictions: [US, EU]}
  - {data: Backup, regions: [us-west, us-east, eu-central]}
---
apiVersion: domicile.dev/v1alpha1
kind: ResidencyPolicy
metadata: {name: eu}
spec:
  basis: Statute
  citation: "Example Act, section 3"
  permits:
  - {data: Primary, regions: [eu-central]}
  - {data: Standby, jurisdictions: [EU]}
---
# Permits no pods in any region.
apiVersion: domicile.dev/v1alpha1
kind: ResidencyPolicy
metadata: {name: backups}
spec:
  permits:
  - {data: Backup, regions: [us-west]}
---
# Permits instances in one region and workers in another.
apiVersion: domicile.dev/v1alpha1
kind: ResidencyPolicy
metadata: {name: split}
spec:
  permits:
  - {data: Primary, regions: [us-west]}
  - {data: Standby, regions: [us-west]}
  - {data: Worker, regions: [us-east]}
---
# Restricted to one team's namespaces.
apiVersion: domicile.dev/v1alpha1
kind: ResidencyPolicy
metadata: {name: team}
spec:
  permits:
  - {data: Primary, regions: [us-west]}
  - {data: Standby, regions: [us-west]}
  namespaces: {matchLabels: {team: records}}
---
# Lists only jurisdictions.
apiVersion: domicile.dev/v1alpha1
kind: ResidencyPolicy
metadata: {name: states}
spec:
  permits:
  - {data: Primary, jurisdictions: [US-OR]}
  - {data: Standby, jurisdictions: [US]}
---
# The citation has few characters but many bytes.
apiVersion: domicile.dev/v1alpha1
kind: ResidencyPolicy
metadata: {name: wordy}
spec:
  citation: >-
    消費者の記録はアメリカ合衆国の中に保管する。消費者の記録はアメリカ合衆国の中に保管する。消費者の記録はアメリカ合衆国の中に保管する。
    消費者の記録はアメリカ合衆国の中に保管する。消費者の記録はアメリカ合衆国の中に保管する。消費者の記録はアメリカ合衆国の中に保管する。
    消費者の記録はアメリカ合衆国の中に保管する。消費者の記録はアメリカ合衆国の中に保管する。消費者の記録はアメリカ合衆国の中に保管する。
    消費者の記録はアメリカ合衆国の中に保管する。消費者の記録はアメリカ合衆国の中に保管する。消費者の記録はアメリカ合衆国の中に保管する。
    消費者の記録はアメリカ合衆国の中に保管する。消費者の記録はアメリカ合衆国の中に保管する。消費者の記録はアメリカ合衆国の中に保管する。
    消費者の記録はアメリカ合衆国の中に保管する。消費者の記録はアメリカ合衆国の中に保管する。消費者の記録はアメリカ合衆国の中に保管する。
    消費者の記録はアメリカ合衆国の中に保管する。消費者の記録はアメリカ合衆国の中に保管する。消費者の記録はアメリカ合衆国の中に保管する。
    消費者の記録はアメリカ合衆国の中に保管する。消費者の記録はアメリカ合衆国の中に保管する。消費者の記録はアメリカ合衆国の中に保管する。
    消費者の記録はアメリカ合衆国の中に保管する。消費者の記録はアメリカ合衆国の中に保管する。消費者の記録はアメリカ合衆国の中に保管する。
    消費者の記録はアメリカ合衆国の中に保管する。消費者の記録はアメリカ合衆国の中に保管する。消費者の記録はアメリカ合衆国の中に保管する。
  permits:
  - {data: Primary, regions: [us-west]}
  - {data: Standby, regions: [us-west]}
---
# No store, workflow or namespace refers to it.
apiVersion: domicile.dev/v1alpha1
kind: ResidencyPolicy
metadata: {name: unused}
spec:
  permits:
  - {data: Primary, regions: [us-west]}
---
apiVersion: v1
kind: Namespace
metadata: {name: records, labels: {domicile.dev/residency: records, team: records}}
---
apiVersion: v1
kind: Namespace
metadata: {name: west, labels: {domicile.dev/residency: west-only}}
---
apiVersion: v1
kind: Namespace
metadata: {name: eu, labels: {domicile.dev/residency: eu}}
---
apiVersion: v1
kind: Namespace
metadata: {name: vault, labels: {domicile.dev/residency: backups}}
---
apiVersion: v1
kind: Namespace
metadata: {name: split, labels: {domicile.dev/residency: split}}
---
# Its policy does not exist.
apiVersion: v1
kind: Namespace
metadata: {name: typo, labels: {domicile.dev/residency: recrods}}
---
apiVersion: v1
kind: Namespace
metadata: {name: open}
---
# Its policy limit allows every other policy.
apiVersion: v1
kind: Namespace
metadata: {name: wide, labels: {domicile.dev/residency: wide, team: records}}
---
# Has no labels.
apiVersion: v1
kind: Node
metadata: {name: x1}
spec: {providerID: "testbed:///us-west-2/x1"}
---
# Its region label and its providerID disagree.
apiVersion: v1
kind: Node
metadata: {name: y1, labels: {topology.kubernetes.io/region: us-west-2, topology.kubernetes.io/zone: us-west-2a}}
spec: {providerID: "testbed:///eu-central-1/y1"}
---
# Has no labels and no providerID.
apiVersion: v1
kind: Node
metadata: {name: bare1}
---
# Matches two Regions.
apiVersion: v1
kind: Node
metadata: {name: d1, labels: {example.com/lab: "yes"}}
spec: {providerID: "testbed:///lab/d1"}
---
apiVersion: domicile.dev/v1alpha1
kind: PrivacyDataStore
metadata: {name: consumers, namespace: records}
spec:
  residencyPolicyRef: {name: records}
  placement: [{region: us-west, instances: 2}, {region: us-east, instances: 1}]
  storage: {size: 1Gi}
---
# Typical permissions of a developer.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: dev}
rules:
- {apiGroups: [""], resources: [pods, pods/binding, bindings], verbs: [get, list, create, delete]}
- {apiGroups: [domicile.dev], resources: [privacydatastores, rightsworkflows], verbs: [get, list, create, update, patch, delete]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: dev}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: dev}
subjects:
- {apiGroup: rbac.authorization.k8s.io, kind: User, name: dev}
- {apiGroup: rbac.authorization.k8s.io, kind: User, name: kubelet}
---
# May change nodes and namespaces, but no Domicile resources.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: labeller}
rules:
- {apiGroups: [""], resources: [nodes, nodes/status, namespaces, namespaces/status], verbs: [get, list, create, update, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: labeller}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: labeller}
subjects:
- {apiGroup: rbac.authorization.k8s.io, kind: User, name: labeller}
---
# May change one policy.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: west-officer}
rules:
- {apiGroups: [""], resources: [namespaces], verbs: [get, patch]}
- {apiGroups: [domicile.dev], resources: [residencypolicies], resourceNames: [west-only], verbs: [update]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: west-officer}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: west-officer}
subjects:
- {apiGroup: rbac.authorization.k8s.io, kind: User, name: west-officer}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: testbed.domicile.dev/local
volumeBindingMode: WaitForFirstConsumer
