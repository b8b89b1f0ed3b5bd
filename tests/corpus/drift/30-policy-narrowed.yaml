channel: a policy is narrowed
about: >-
  A placement that was permitted no longer is. No instance has moved, so the operator stops only those that the store can do without,
  and only after the grace period in which a mistake can be corrected.
cases:
- name: no standby in the primary's region any more ($ON)
  do:
  - patch: "/apis/domicile.dev/v1alpha1/residencypolicies/$N"
    change: {spec: {onViolation: $ON, permits: [{data: Primary, regions: [$N-west]}, {data: Standby, regions: [$N-east]}]}}
  with: [{ON: Fence}, {ON: FenceAndErase}]
  after_grace: [$STANDBY]
  words: "region $N-west is not permitted for Standby"
- name: no standby in the east any more ($ON)
  do:
  - patch: "/apis/domicile.dev/v1alpha1/residencypolicies/$N"
    change: {spec: {onViolation: $ON, permits: [{data: Primary, regions: [$N-west]}, {data: Standby, regions: [$N-west]}]}}
  with: [{ON: Fence}, {ON: FenceAndErase}]
  after_grace: [$FAR]
  words: "region $N-east is not permitted for Standby"
- name: the primary in the east only ($ON)
  do:
  - patch: "/apis/domicile.dev/v1alpha1/residencypolicies/$N"
    change: {spec: {onViolation: $ON, permits: [{data: Primary, regions: [$N-east]}, {data: Standby, regions: [$N-east]}]}}
  with: [{ON: Fence}, {ON: FenceAndErase}]
  after_grace: []
  words: "region $N-west is not permitted for Primary"
- name: only the forbidden region ($ON)
  do:
  - patch: "/apis/domicile.dev/v1alpha1/residencypolicies/$N"
    change: {spec: {onViolation: $ON, permits: [{data: Primary, regions: [$N-abroad]}, {data: Standby, regions: [$N-abroad]}]}}
  with: [{ON: Fence}, {ON: FenceAndErase}]
  after_grace: []
  words: "region $N-west is not permitted for Primary"
- name: no standby anywhere
  do:
  - patch: "/apis/domicile.dev/v1alpha1/residencypolicies/$N"
    change: {spec: {permits: [{data: Primary, regions: [$N-west]}, {data: Worker, regions: [$N-west]}]}}
  after_grace: []
  words: "region $N-east is not permitted for Standby"
- name: the namespace may stay only within another, of the $R
  do:
  - create:
      apiVersion: domicile.dev/v1alpha1
      kind: ResidencyPolicy
      metadata: {name: $N-ceiling}
      spec: {basis: Policy, citation: House rules, permits: [{data: Primary, regions: ["$N-$R"]}, {data: Standby, regions: ["$N-$R"]}]}
  - {patch: "/api/v1/namespaces/$N", change: {metadata: {labels: {domicile.dev/residency: $N-ceiling}}}}
  with: [{R: west}]
  after_grace: [$FAR]
  words: "region $N-east is not permitted for Standby"
# Lawful.
- name: more is permitted
  do:
  - patch: "/apis/domicile.dev/v1alpha1/residencypolicies/$N"
    change: {spec: {permits: [{data: Primary, regions: [$N-west, $N-east]}, {data: Standby, regions: [$N-west, $N-east, $N-abroad]}]}}
- name: the same in another order
  do:
  - patch: "/apis/domicile.dev/v1alpha1/residencypolicies/$N"
    change: {spec: {permits: [{data: Standby, regions: [$N-east, $N-west]}, {data: Primary, regions: [$N-west]}]}}
- name: on another ground
  do:
  - {patch: "/apis/domicile.dev/v1alpha1/residencypolicies/$N", change: {spec: {citation: Annex 3}}}
- name: what is to happen to what is outside
  do:
  - {patch: "/apis/domicile.dev/v1alpha1/residencypolicies/$N", change: {spec: {onViolation: FenceAndErase}}}
- name: other kinds of data
  do:
  - patch: "/apis/domicile.dev/v1alpha1/residencypolicies/$N"
    change: {spec: {permits: [{data: Primary, regions: [$N-west]}, {data: Standby, regions: [$N-west, $N-east]}, {data: Worker, regions: [$N-east]}]}}
- name: the namespace must stay within one that permits the same
  do:
  - create:
      apiVersion: domicile.dev/v1alpha1
      kind: ResidencyPolicy
      metadata: {name: $N-ceiling}
      spec: {basis: Policy, citation: House rules, permits: [{data: Primary, regions: [$N-west]}, {data: Standby, regions: [$N-west, $N-east]}]}
  - {patch: "/api/v1/namespaces/$N", change: {metadata: {labels: {domicile.dev/residency: $N-ceiling}}}}
