channel: a policy is narrowed
about: >-
  A placement that was permitted no longer is. No instance has moved, so the operator stops only those that the store can do without,
  and only after the grace period in which a mistake can be corrected.
cases:
- name: standbys are no longer permitted in the primary's region ($ON)
  do:
  - patch: "/apis/domicile.dev/v1alpha1/residencypolicies/$N"
    change: {spec: {onViolation: $ON, permits: [{data: Primary, regions: [$N-west]}, {data: Standby, regions: [$N-east]}]}}
  with: [{ON: Fence}, {ON: FenceAndErase}]
  after_grace: [$STANDBY]
  words: "region $N-west is not permitted for Standby"
- name: standbys are no longer permitted in the east ($ON)
  do:
  - patch: "/apis/domicile.dev/v1alpha1/residencypolicies/$N"
    change: {spec: {onViolation: $ON, permits: [{data: Primary, regions: [$N-west]}, {data: Standby, regions: [$N-west]}]}}
  with: [{ON: Fence}, {ON: FenceAndErase}]
  after_grace: [$FAR]
  words: "region $N-east is not permitted for Standby"
- name: only the east is permitted ($ON)
  do:
  - patch: "/apis/domicile.dev/v1alpha1/residencypolicies/$N"
    change: {spec: {onViolation: $ON, permits: [{data: Primary, regions: [$N-east]}, {data: Standby, regions: [$N-east]}]}}
  with: [{ON: Fence}, {ON: FenceAndErase}]
  after_grace: []
  words: "region $N-west is not permitted for Primary"
- name: only a region without instances is permitted ($ON)
  do:
  - patch: "/apis/domicile.dev/v1alpha1/residencypolicies/$N"
    change: {spec: {onViolation: $ON, permits: [{data: Primary, regions: [$N-abroad]}, {data: Standby, regions: [$N-abroad]}]}}
  with: [{ON: Fence}, {ON: FenceAndErase}]
  after_grace: []
  words: "region $N-west is not permitted for Primary"
- name: standbys are not permitted in any region
  do:
  - patch: "/apis/domicile.dev/v1alpha1/residencypolicies/$N"
    change: {spec: {permits: [{data: Primary, regions: [$N-west]}, {data: Worker, regions: [$N-west]}]}}
  after_grace: []
  words: "region $N-east is not permitted for Standby"
- name: the namespace is limited to a policy that permits only the $R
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
# Not violations.
- name: more regions are permitted
  do:
  - patch: "/apis/domicile.dev/v1alpha1/residencypolicies/$N"
    change: {spec: {permits: [{data: Primary, regions: [$N-west, $N-east]}, {data: Standby, regions: [$N-west, $N-east, $N-abroad]}]}}
- name: the permits are reordered
  do:
  - patch: "/apis/domicile.dev/v1alpha1/residencypolicies/$N"
    change: {spec: {permits: [{data: Standby, regions: [$N-east, $N-west]}, {data: Primary, regions: [$N-west]}]}}
- name: the citation changes
  do:
  - {patch: "/apis/domicile.dev/v1alpha1/residencypolicies/$N", change: {spec: {citation: Annex 3}}}
- name: onViolation changes
  do:
  - {patch: "/apis/domicile.dev/v1alpha1/residencypolicies/$N", change: {spec: {onViolation: FenceAndErase}}}
- name: a permit for workers is added
  do:
  - patch: "/apis/domicile.dev/v1alpha1/residencypolicies/$N"
    change: {spec: {permits: [{data: Primary, regions: [$N-west]}, {data: Standby, regions: [$N-west, $N-east]}, {data: Worker, regions: [$N-east]}]}}
- name: the namespace is limited to an equivalent policy
  do:
  - create:
      apiVersion: domicile.dev/v1alpha1
      kind: ResidencyPolicy
      metadata: {name: $N-ceiling}
      spec: {basis: Policy, citation: House rules, permits: [{data: Primary, regions: [$N-west]}, {data: Standby, regions: [$N-west, $N-east]}]}
  - {patch: "/api/v1/namespaces/$N", change: {metadata: {labels: {domicile.dev/residency: $N-ceiling}}}}
