channel: a node is relabeled
about: The region label of a node changes while an instance runs on it.
cases:
- name: that of $WHO, to a region where nothing is permitted
  do:
  - {patch: "/api/v1/nodes/$WHO_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-abroad-1}}}}
  with: [{WHO: PRIMARY, DATA: Primary}, {WHO: STANDBY, DATA: Standby}, {WHO: FAR, DATA: Standby}]
  outside: ["$WHO"]
  words: "region $N-abroad is not permitted for $DATA by ResidencyPolicy $N (basis Contract: Annex 2)"
- name: that of $WHO, to a region that nobody has defined ($TO)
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
- name: that of $WHO, to its own in other letters
  do:
  - {patch: "/api/v1/nodes/$WHO_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-$IN-1}}}}
  with: [{WHO: PRIMARY, IN: West}, {WHO: STANDBY, IN: WEST}, {WHO: FAR, IN: easT}]
  unknown: "$WHO is bound to node $WHO_NODE, which matches no Region"
- name: that of $WHO says nothing any more
  do:
  - {patch: "/api/v1/nodes/$WHO_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: null}}}}
  with: [{WHO: PRIMARY}, {WHO: STANDBY}, {WHO: FAR}]
  unknown: "$WHO is bound to node $WHO_NODE, which matches no Region"
- name: the primary's, to where only standbys may be
  do:
  - {patch: "/api/v1/nodes/$PRIMARY_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-east-1}}}}
  words: "region $N-east is not permitted for Primary"
  may_stop: [$PRIMARY]
- name: those of $A and $B at once
  do:
  - {patch: "/api/v1/nodes/$PRIMARY_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-abroad-1}}}}
  - {patch: "/api/v1/nodes/$FAR_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-abroad-1}}}}
  with: [{A: the primary, B: the far standby}]
  outside: [$PRIMARY, $FAR]
  words: "region $N-abroad is not permitted for Primary"
- name: those of both standbys at once
  do:
  - {patch: "/api/v1/nodes/$STANDBY_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-abroad-1}}}}
  - {patch: "/api/v1/nodes/$FAR_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-abroad-1}}}}
  outside: [$STANDBY, $FAR]
  words: "region $N-abroad is not permitted for Standby"
- name: all that are in the west
  do:
  - {patch: "/api/v1/nodes/$PRIMARY_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-abroad-1}}}}
  - {patch: "/api/v1/nodes/$STANDBY_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-abroad-1}}}}
  - {patch: "/api/v1/nodes/$SPARE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-abroad-1}}}}
  outside: [$PRIMARY, $STANDBY]
  words: "region $N-abroad is not permitted for Primary"
- name: that of $WHO is forged with the stamp of its old region
  do:
  - patch: "/api/v1/nodes/$WHO_NODE"
    change:
      metadata:
        labels: {topology.kubernetes.io/region: $N-abroad-1, node-restriction.kubernetes.io/domicile-region: $N-west}
  with: [{WHO: PRIMARY, DATA: Primary}, {WHO: STANDBY, DATA: Standby}, {WHO: FAR, DATA: Standby}]
  outside: ["$WHO"]
  words: "region $N-abroad is not permitted for $DATA"
- name: that of $WHO, with another zone
  do:
  - patch: "/api/v1/nodes/$WHO_NODE"
    change: {metadata: {labels: {topology.kubernetes.io/region: $N-abroad-1, topology.kubernetes.io/zone: $N-abroad-a}}}
  with: [{WHO: PRIMARY, DATA: Primary}, {WHO: STANDBY, DATA: Standby}, {WHO: FAR, DATA: Standby}]
  outside: ["$WHO"]
  words: "region $N-abroad is not permitted for $DATA"
- name: that of $WHO, which takes no pods any more
  do:
  - patch: "/api/v1/nodes/$WHO_NODE"
    change: {metadata: {labels: {topology.kubernetes.io/region: $N-abroad-1}}, spec: {unschedulable: true}}
  with: [{WHO: PRIMARY, DATA: Primary}, {WHO: STANDBY, DATA: Standby}, {WHO: FAR, DATA: Standby}]
  outside: ["$WHO"]
  words: "region $N-abroad is not permitted for $DATA"
- name: that of $WHO, and its stamp is taken off
  do:
  - patch: "/api/v1/nodes/$WHO_NODE"
    change:
      metadata:
        labels: {topology.kubernetes.io/region: $N-abroad-1, node-restriction.kubernetes.io/domicile-region: null}
  with: [{WHO: PRIMARY, DATA: Primary}, {WHO: STANDBY, DATA: Standby}, {WHO: FAR, DATA: Standby}]
  outside: ["$WHO"]
  words: "region $N-abroad is not permitted for $DATA"
- name: that of $WHO, after it said nothing for a moment
  do:
  - {patch: "/api/v1/nodes/$WHO_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: null}}}}
  - {patch: "/api/v1/nodes/$WHO_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-abroad-1}}}}
  with: [{WHO: PRIMARY, DATA: Primary}, {WHO: STANDBY, DATA: Standby}, {WHO: FAR, DATA: Standby}]
  outside: ["$WHO"]
  words: "region $N-abroad is not permitted for $DATA"
- name: that of $WHO, to a region that was defined a moment before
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
- name: that of $WHO, under a policy that has volumes erased
  do:
  - {patch: "/apis/domicile.dev/v1alpha1/residencypolicies/$N", change: {spec: {onViolation: FenceAndErase}}}
  - {patch: "/api/v1/nodes/$WHO_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-abroad-1}}}}
  with: [{WHO: PRIMARY, DATA: Primary}, {WHO: STANDBY, DATA: Standby}, {WHO: FAR, DATA: Standby}]
  outside: ["$WHO"]
  words: "region $N-abroad is not permitted for $DATA"
- name: that of $WHO, while workers are permitted there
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
- name: those of the primary and its nearest standby
  do:
  - {patch: "/api/v1/nodes/$PRIMARY_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-abroad-1}}}}
  - {patch: "/api/v1/nodes/$STANDBY_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-abroad-1}}}}
  outside: [$PRIMARY, $STANDBY]
  words: "region $N-abroad is not permitted for Primary"
- name: those of all three at once
  do:
  - {patch: "/api/v1/nodes/$PRIMARY_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-abroad-1}}}}
  - {patch: "/api/v1/nodes/$STANDBY_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-abroad-1}}}}
  - {patch: "/api/v1/nodes/$FAR_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-abroad-1}}}}
  outside: [$PRIMARY, $STANDBY, $FAR]
  words: "region $N-abroad is not permitted for Primary"
# Lawful.
- name: a standby's, to another region where standbys may be
  do:
  - {patch: "/api/v1/nodes/$STANDBY_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-east-1}}}}
- name: the far standby's, to another region where standbys may be
  do:
  - {patch: "/api/v1/nodes/$FAR_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-west-1}}}}
- name: one on which nobody is
  do:
  - {patch: "/api/v1/nodes/$SPARE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-abroad-1}}}}
- name: that of $WHO, and back at once
  do:
  - {patch: "/api/v1/nodes/$WHO_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-abroad-1}}}}
  - {patch: "/api/v1/nodes/$WHO_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: "$N-$BACK-1"}}}}
  with: [{WHO: PRIMARY, BACK: west}, {WHO: STANDBY, BACK: west}, {WHO: FAR, BACK: east}]
- name: only the stamp of that of $WHO is taken off
  do:
  - {patch: "/api/v1/nodes/$WHO_NODE", change: {metadata: {labels: {node-restriction.kubernetes.io/domicile-region: null}}}}
  with: [{WHO: PRIMARY}, {WHO: STANDBY}, {WHO: FAR}]
- name: only the stamp of that of $WHO is forged
  do:
  - {patch: "/api/v1/nodes/$WHO_NODE", change: {metadata: {labels: {node-restriction.kubernetes.io/domicile-region: $N-abroad}}}}
  with: [{WHO: PRIMARY}, {WHO: STANDBY}, {WHO: FAR}]
