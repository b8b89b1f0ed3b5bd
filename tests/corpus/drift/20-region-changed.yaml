channel: a Region is changed
about: >-
  The node selection of a Region changes, or another Region selects the same node. No node has moved, but its location is now unknown
  or has another name.
cases:
- name: the $R Region selects another label value
  do:
  - {patch: "/apis/domicile.dev/v1alpha1/regions/$N-$R", change: {spec: {nodes: {labels: {topology.kubernetes.io/region: $N-other-1}}}}}
  with: [{R: east}]
  unknown: "$FAR is bound to node $FAR_NODE, which matches no Region"
- name: the west Region selects another label value
  do:
  - {patch: "/apis/domicile.dev/v1alpha1/regions/$N-west", change: {spec: {nodes: {labels: {topology.kubernetes.io/region: $N-other-1}}}}}
  unknown: "$PRIMARY is bound to node $PRIMARY_NODE, which matches no Region"
- name: the east Region requires a label that its nodes lack
  do:
  - {patch: "/apis/domicile.dev/v1alpha1/regions/$N-east", change: {spec: {nodes: {labels: {inspected: "yes"}}}}}
  unknown: "$FAR is bound to node $FAR_NODE, which matches no Region"
- name: the $R Region requires another providerID prefix
  do:
  - {patch: "/apis/domicile.dev/v1alpha1/regions/$N-$R", change: {spec: {nodes: {providerIDPrefix: "cloud://elsewhere/"}}}}
  with: [{R: east}]
  unknown: "$FAR is bound to node $FAR_NODE, which matches no Region"
- name: the west Region requires a label that only the node of $WHO lacks
  do:
  - {patch: "/api/v1/nodes/$SPARE", change: {metadata: {labels: {inspected: "yes"}}}}
  - {patch: "/api/v1/nodes/$OTHER_NODE", change: {metadata: {labels: {inspected: "yes"}}}}
  - {patch: "/apis/domicile.dev/v1alpha1/regions/$N-west", change: {spec: {nodes: {labels: {inspected: "yes"}}}}}
  with: [{WHO: PRIMARY, OTHER: STANDBY}, {WHO: STANDBY, OTHER: PRIMARY}]
  unknown: "$WHO is bound to node $WHO_NODE, which matches no Region"
- name: the $R Region is deleted
  do:
  - {delete: "/apis/domicile.dev/v1alpha1/regions/$N-$R"}
  with: [{R: east}]
  unknown: "$FAR is bound to node $FAR_NODE, which matches no Region"
- name: another Region selects the same label as the east Region
  do:
  - create:
      apiVersion: domicile.dev/v1alpha1
      kind: Region
      metadata: {name: $N-twin}
      spec: {nodes: {labels: {topology.kubernetes.io/region: $N-east-1}}}
  unknown: "$FAR is bound to node $FAR_NODE, which matches more than one Region ($N-east, $N-twin)"
- name: another Region selects the same label as the west Region
  do:
  - create:
      apiVersion: domicile.dev/v1alpha1
      kind: Region
      metadata: {name: $N-twin}
      spec: {nodes: {labels: {topology.kubernetes.io/region: $N-west-1}}}
  unknown: "$PRIMARY is bound to node $PRIMARY_NODE, which matches more than one Region ($N-twin, $N-west)"
- name: another Region selects only the node of $WHO
  do:
  - create:
      apiVersion: domicile.dev/v1alpha1
      kind: Region
      metadata: {name: $N-zealous}
      spec: {nodes: {labels: {kubernetes.io/hostname: $WHO_NODE}}}
  with: [{WHO: PRIMARY, R: west}, {WHO: STANDBY, R: west}, {WHO: FAR, R: east}]
  unknown: "$WHO is bound to node $WHO_NODE, which matches more than one Region ($N-$R, $N-zealous)"
- name: the forbidden Region also selects the nodes in the $R
  do:
  - {patch: "/apis/domicile.dev/v1alpha1/regions/$N-abroad", change: {spec: {nodes: {labels: {topology.kubernetes.io/region: $N-east-1}}}}}
  with: [{R: east}]
  unknown: "$FAR is bound to node $FAR_NODE, which matches more than one Region ($N-abroad, $N-east)"
- name: the east Region is renamed
  do:
  - {delete: "/apis/domicile.dev/v1alpha1/regions/$N-east"}
  - create:
      apiVersion: domicile.dev/v1alpha1
      kind: Region
      metadata: {name: $N-orient}
      spec: {nodes: {labels: {topology.kubernetes.io/region: $N-east-1}}}
  after_grace: [$FAR]
  words: "region $N-orient is not permitted for Standby"
- name: the west Region is renamed
  do:
  - {delete: "/apis/domicile.dev/v1alpha1/regions/$N-west"}
  - create:
      apiVersion: domicile.dev/v1alpha1
      kind: Region
      metadata: {name: $N-occident}
      spec: {nodes: {labels: {topology.kubernetes.io/region: $N-west-1}}}
  after_grace: []
  words: "region $N-occident is not permitted for Primary"
# Not violations.
- name: the $R Region requires a label that its nodes have
  do:
  - {patch: "/apis/domicile.dev/v1alpha1/regions/$N-$R", change: {spec: {nodes: {labels: {kubernetes.io/os: linux}}}}}
  with: [{R: west}, {R: east}]
- name: another Region selects other nodes
  do:
  - create:
      apiVersion: domicile.dev/v1alpha1
      kind: Region
      metadata: {name: $N-north}
      spec: {nodes: {labels: {topology.kubernetes.io/region: $N-north-1}}}
- name: another Region selects a node without instances
  do:
  - create:
      apiVersion: domicile.dev/v1alpha1
      kind: Region
      metadata: {name: $N-zealous}
      spec: {nodes: {labels: {kubernetes.io/hostname: $SPARE}}}
- name: the unused forbidden Region is deleted
  do:
  - {delete: "/apis/domicile.dev/v1alpha1/regions/$N-abroad"}
- name: the $R Region gains a jurisdiction
  do:
  - {patch: "/apis/domicile.dev/v1alpha1/regions/$N-$R", change: {spec: {jurisdictions: [US-CA]}}}
  with: [{R: west}, {R: east}]
