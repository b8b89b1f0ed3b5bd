channel: a Region is changed
about: >-
  Nodes do not move when a Region is edited. An edit that would cause violations is rejected with the affected stores, unless
  the user confirms it.
bases:
  region:
    apiVersion: domicile.dev/v1alpha1
    kind: Region
    metadata: {name: copied}
    spec:
      nodes: {labels: {topology.kubernetes.io/region: $LABEL}}
cases:
- name: a mistyped label in $REGION
  patch: /apis/domicile.dev/v1alpha1/regions/$REGION
  change: {spec: {nodes: {labels: {topology.kubernetes.io/region: $TYPO}}}}
  with:
  - {REGION: us-west, TYPO: us-west2, IS: us-west-2}
  - {REGION: us-east, TYPO: us-east-11, IS: us-east-1}
  refused: "this change to Region $REGION would break data residency for the stores that run there (records/consumers): their nodes have the label topology.kubernetes.io/region=$IS, not $TYPO"
- name: a mistyped providerIDPrefix
  patch: /apis/domicile.dev/v1alpha1/regions/us-west
  change: {spec: {nodes: {providerIDPrefix: "testbed://us-west-2/"}}}
  refused: "the providerIDs of their nodes begin with testbed:///us-west-2/w"
- name: an additional label that no node has
  patch: /apis/domicile.dev/v1alpha1/regions/us-west
  change: {spec: {nodes: {labels: {node-restriction.kubernetes.io/site: a}}}}
  refused: not all of their nodes have the label node-restriction.kubernetes.io/site=a
- name: the zones that hold data are excluded
  patch: /apis/domicile.dev/v1alpha1/regions/us-west
  change: {spec: {nodes: {exceptLabels: {topology.kubernetes.io/zone: [us-west-2a, us-west-2b, us-west-2c]}}}}
  refused: exceptLabels excludes some of their nodes by the label topology.kubernetes.io/zone
- name: confirmed for another generation
  patch: /apis/domicile.dev/v1alpha1/regions/us-west
  change: {metadata: {annotations: {domicile.dev/confirm: "7"}}, spec: {nodes: {labels: {topology.kubernetes.io/region: us-west2}}}}
  refused: "To apply the change anyway, include the annotation domicile.dev/confirm: \"1\""
- name: a new Region selects the nodes of us-west
  create: region
  with: [{LABEL: us-west-2}]
  refused: "Region copied would also match nodes of Region us-west on which stores run (records/consumers). A node that matches two Regions belongs to neither"
- name: Region unused selects the nodes of us-east
  patch: /apis/domicile.dev/v1alpha1/regions/unused
  change: {spec: {nodes: {labels: {topology.kubernetes.io/region: us-east-1}}}}
  refused: Region unused would also match nodes of Region us-east

- name: an intended change, confirmed
  patch: /apis/domicile.dev/v1alpha1/regions/us-west
  change: {metadata: {annotations: {domicile.dev/confirm: "1"}}, spec: {nodes: {labels: {topology.kubernetes.io/region: us-west2}}}}
- name: a new Region selects the nodes of us-west, confirmed
  create: region
  change: {metadata: {annotations: {domicile.dev/confirm: "0"}}}
  with: [{LABEL: us-west-2}]
- name: an additional label that all nodes have
  patch: /apis/domicile.dev/v1alpha1/regions/us-west
  change: {spec: {nodes: {labels: {kubernetes.io/os: linux}}}}
- name: a zone that holds no data is excluded
  patch: /apis/domicile.dev/v1alpha1/regions/us-west
  change: {spec: {nodes: {exceptLabels: {topology.kubernetes.io/zone: [us-west-2-lax-1a]}}}}
- name: an additional jurisdiction
  patch: /apis/domicile.dev/v1alpha1/regions/us-west
  change: {spec: {jurisdictions: [US, US-OR, US-WA]}}
- name: $REGION, which holds no data, selects another label value
  patch: /apis/domicile.dev/v1alpha1/regions/$REGION
  change: {spec: {nodes: {labels: {topology.kubernetes.io/region: elsewhere}}}}
  with: [{REGION: eu-central}, {REGION: unused}]
- name: a new Region selects other nodes
  create: region
  with: [{LABEL: us-west-1}]
- name: us-west is labeled
  patch: /apis/domicile.dev/v1alpha1/regions/us-west
  change: {metadata: {labels: {a: b}}}
