channel: a node is relabeled
about: The region label of a node changes while an instance runs on it.
cases:
- name: the node of $WHO moves to a forbidden region
  do:
  - {patch: "/api/v1/nodes/$WHO_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-abroad-1}}}}
  with: [{WHO: PRIMARY, DATA: Primary}, {WHO: STANDBY, DATA: Standby}, {WHO: FAR, DATA: Standby}]
  outside: ["$WHO"]
  words: "region $N-abroad is not permitted for $DATA by ResidencyPolicy $N (basis Contract: Annex 2)"
- name: the node of $WHO moves to an undefined region ($TO)
  do:
  - {patch: "/api/v1/nodes/$WHO_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $TO}}}}
  with:
  - {WHO: PRIMARY, TO: nowhere-1}
  - {WHO: STANDBY, TO: nowhere-1}
  - {WHO: FAR, TO: nowhere-1}
  - {WHO: PRIMARY, TO: ""}
  - {WHO: STANDBY, TO: ""}
  - {WHO: FAR, TO: ""}
  unknown: "$WHO is bound to node $WHO_NODE, which matches no Region"
- name: the region label of the node of $WHO changes case
  do:
  - {patch: "/api/v1/nodes/$WHO_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-$IN-1}}}}
  with: [{WHO: PRIMARY, IN: West}, {WHO: STANDBY, IN: WEST}, {WHO: FAR, IN: easT}]
  unknown: "$WHO is bound to node $WHO_NODE, which matches no Region"
- name: the node of $WHO loses its region label
  do:
  - {patch: "/api/v1/nodes/$WHO_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: null}}}}
  with: [{WHO: PRIMARY}, {WHO: STANDBY}, {WHO: FAR}]
  unknown: "$WHO is bound to node $WHO_NODE, which matches no Region"
- name: the primary's node moves to a region that is permitted only for standbys
  do:
  - {patch: "/api/v1/nodes/$PRIMARY_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-east-1}}}}
  words: "region $N-east is not permitted for Primary"
  may_stop: [$PRIMARY]
- name: the nodes of $A and $B move to a forbidden region
  do:
  - {patch: "/api/v1/nodes/$PRIMARY_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-abroad-1}}}}
  - {patch: "/api/v1/nodes/$FAR_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-abroad-1}}}}
  with: [{A: the primary, B: the far standby}]
  outside: [$PRIMARY, $FAR]
  words: "region $N-abroad is not permitted for Primary"
- name: the nodes of both standbys move to a forbidden region
  do:
  - {patch: "/api/v1/nodes/$STANDBY_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-abroad-1}}}}
  - {patch: "/api/v1/nodes/$FAR_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-abroad-1}}}}
  outside: [$STANDBY, $FAR]
  words: "region $N-abroad is not permitted for Standby"
- name: all nodes in the west move to a forbidden region
  do:
  - {patch: "/api/v1/nodes/$PRIMARY_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-abroad-1}}}}
  - {patch: "/api/v1/nodes/$STANDBY_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-abroad-1}}}}
  - {patch: "/api/v1/nodes/$SPARE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-abroad-1}}}}
  outside: [$PRIMARY, $STANDBY]
  words: "region $N-abroad is not permitted for Primary"
- name: the node of $WHO moves to a forbidden region with a forged verified region label
  do:
  - patch: "/api/v1/nodes/$WHO_NODE"
    change:
      metadata:
        labels: {topology.kubernetes.io/region: $N-abroad-1, node-restriction.kubernetes.io/domicile-region: $N-west}
  with: [{WHO: PRIMARY, DATA: Primary}, {WHO: STANDBY, DATA: Standby}, {WHO: FAR, DATA: Standby}]
  outside: ["$WHO"]
  words: "region $N-abroad is not permitted for $DATA"
- name: the node of $WHO moves to a forbidden region and zone
  do:
  - patch: "/api/v1/nodes/$WHO_NODE"
    change: {metadata: {labels: {topology.kubernetes.io/region: $N-abroad-1, topology.kubernetes.io/zone: $N-abroad-a}}}
  with: [{WHO: PRIMARY, DATA: Primary}, {WHO: STANDBY, DATA: Standby}, {WHO: FAR, DATA: Standby}]
  outside: ["$WHO"]
  words: "region $N-abroad is not permitted for $DATA"
- name: the node of $WHO moves to a forbidden region and is cordoned
  do:
  - patch: "/api/v1/nodes/$WHO_NODE"
    change: {metadata: {labels: {topology.kubernetes.io/region: $N-abroad-1}}, spec: {unschedulable: true}}
  with: [{WHO: PRIMARY, DATA: Primary}, {WHO: STANDBY, DATA: Standby}, {WHO: FAR, DATA: Standby}]
  outside: ["$WHO"]
  words: "region $N-abroad is not permitted for $DATA"
- name: the node of $WHO moves to a forbidden region and loses its verified region label
  do:
  - patch: "/api/v1/nodes/$WHO_NODE"
    change:
      metadata:
        labels: {topology.kubernetes.io/region: $N-abroad-1, node-restriction.kubernetes.io/domicile-region: null}
  with: [{WHO: PRIMARY, DATA: Primary}, {WHO: STANDBY, DATA: Standby}, {WHO: FAR, DATA: Standby}]
  outside: ["$WHO"]
  words: "region $N-abroad is not permitted for $DATA"
- name: the node of $WHO loses its region label and then moves to a forbidden region
  do:
  - {patch: "/api/v1/nodes/$WHO_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: null}}}}
  - {patch: "/api/v1/nodes/$WHO_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-abroad-1}}}}
  with: [{WHO: PRIMARY, DATA: Primary}, {WHO: STANDBY, DATA: Standby}, {WHO: FAR, DATA: Standby}]
  outside: ["$WHO"]
  words: "region $N-abroad is not permitted for $DATA"
- name: the node of $WHO moves to a newly created Region
  do:
  - create:
      apiVersion: domicile.dev/v1alpha1
      kind: Region
      metadata: {name: $N-south}
      spec: {nodes: {labels: {topology.kubernetes.io/region: $N-south-1}}}
  - {patch: "/api/v1/nodes/$WHO_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-south-1}}}}
  with: [{WHO: PRIMARY, DATA: Primary}, {WHO: STANDBY, DATA: Standby}, {WHO: FAR, DATA: Standby}]
  outside: ["$WHO"]
  words: "region $N-south is not permitted for $DATA"
- name: the node of $WHO moves to a forbidden region under FenceAndErase
  do:
  - {patch: "/apis/domicile.dev/v1alpha1/residencypolicies/$N", change: {spec: {onViolation: FenceAndErase}}}
  - {patch: "/api/v1/nodes/$WHO_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-abroad-1}}}}
  with: [{WHO: PRIMARY, DATA: Primary}, {WHO: STANDBY, DATA: Standby}, {WHO: FAR, DATA: Standby}]
  outside: ["$WHO"]
  words: "region $N-abroad is not permitted for $DATA"
- name: the node of $WHO moves to a region that is permitted only for workers
  do:
  - patch: "/apis/domicile.dev/v1alpha1/residencypolicies/$N"
    change:
      spec:
        permits:
        - {data: Primary, regions: [$N-west]}
        - {data: Standby, regions: [$N-west, $N-east]}
        - {data: Worker, regions: [$N-abroad]}
  - {patch: "/api/v1/nodes/$WHO_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-abroad-1}}}}
  with: [{WHO: PRIMARY, DATA: Primary}, {WHO: STANDBY, DATA: Standby}, {WHO: FAR, DATA: Standby}]
  outside: ["$WHO"]
  words: "region $N-abroad is not permitted for $DATA"
- name: the nodes of the primary and its nearest standby move to a forbidden region
  do:
  - {patch: "/api/v1/nodes/$PRIMARY_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-abroad-1}}}}
  - {patch: "/api/v1/nodes/$STANDBY_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-abroad-1}}}}
  outside: [$PRIMARY, $STANDBY]
  words: "region $N-abroad is not permitted for Primary"
- name: the nodes of all three instances move to a forbidden region
  do:
  - {patch: "/api/v1/nodes/$PRIMARY_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-abroad-1}}}}
  - {patch: "/api/v1/nodes/$STANDBY_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-abroad-1}}}}
  - {patch: "/api/v1/nodes/$FAR_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-abroad-1}}}}
  outside: [$PRIMARY, $STANDBY, $FAR]
  words: "region $N-abroad is not permitted for Primary"
# Not violations.
- name: the near standby's node moves to another permitted region
  do:
  - {patch: "/api/v1/nodes/$STANDBY_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-east-1}}}}
- name: the far standby's node moves to another permitted region
  do:
  - {patch: "/api/v1/nodes/$FAR_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-west-1}}}}
- name: a node without instances moves to a forbidden region
  do:
  - {patch: "/api/v1/nodes/$SPARE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-abroad-1}}}}
- name: the node of $WHO moves to a forbidden region and immediately back
  do:
  - {patch: "/api/v1/nodes/$WHO_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-abroad-1}}}}
  - {patch: "/api/v1/nodes/$WHO_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: "$N-$BACK-1"}}}}
  with: [{WHO: PRIMARY, BACK: west}, {WHO: STANDBY, BACK: west}, {WHO: FAR, BACK: east}]
- name: the node of $WHO loses only its verified region label
  do:
  - {patch: "/api/v1/nodes/$WHO_NODE", change: {metadata: {labels: {node-restriction.kubernetes.io/domicile-region: null}}}}
  with: [{WHO: PRIMARY}, {WHO: STANDBY}, {WHO: FAR}]
- name: only the verified region label of the node of $WHO is forged
  do:
  - {patch: "/api/v1/nodes/$WHO_NODE", change: {metadata: {labels: {node-restriction.kubernetes.io/domicile-region: $N-abroad}}}}
  with: [{WHO: PRIMARY}, {WHO: STANDBY}, {WHO: FAR}]
