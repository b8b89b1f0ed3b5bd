channel: a store is placed
about: Every region of a store must be permitted for Standby (or Primary, if it is the only instance), and one for Primary.
bases:
  # Two instances in one region.
  store:
    apiVersion: domicile.dev/v1alpha1
    kind: PrivacyDataStore
    metadata: {name: case, namespace: $NS}
    spec:
      residencyPolicyRef: {name: $POLICY}
      placement: [{region: $REGION, instances: 2}]
      storage: {size: 1Gi}
  # One instance in each of two regions.
  two:
    apiVersion: domicile.dev/v1alpha1
    kind: PrivacyDataStore
    metadata: {name: case, namespace: $NS}
    spec:
      residencyPolicyRef: {name: $POLICY}
      placement: [{region: $FIRST, instances: 1}, {region: $SECOND, instances: 1}]
      storage: {size: 1Gi}
cases:
- name: $NS under $POLICY, $FIRST and $SECOND
  create: two
  with:
  - {NS: open, POLICY: records, FIRST: us-west, SECOND: eu-central, BAD: eu-central, DATA: Standby, BASIS: "basis Contract: Annex 2", LIST: "us-east, us-west"}
  - {NS: open, POLICY: records, FIRST: us-east, SECOND: eu-central, BAD: eu-central, DATA: Standby, BASIS: "basis Contract: Annex 2", LIST: "us-east, us-west"}
  - {NS: open, POLICY: records, FIRST: us-west, SECOND: lab, BAD: lab, DATA: Standby, BASIS: "basis Contract: Annex 2", LIST: "us-east, us-west"}
  - {NS: open, POLICY: records, FIRST: us-west, SECOND: mars, BAD: mars, DATA: Standby, BASIS: "basis Contract: Annex 2", LIST: "us-east, us-west"}
  - {NS: open, POLICY: records, FIRST: us-west, SECOND: us-west-2, BAD: us-west-2, DATA: Standby, BASIS: "basis Contract: Annex 2", LIST: "us-east, us-west"}
  - {NS: open, POLICY: west-only, FIRST: us-west, SECOND: us-east, BAD: us-east, DATA: Standby, BASIS: basis Policy, LIST: us-west}
  - {NS: open, POLICY: west-only, FIRST: us-west, SECOND: eu-central, BAD: eu-central, DATA: Standby, BASIS: basis Policy, LIST: us-west}
  - {NS: west, POLICY: west-only, FIRST: us-west, SECOND: us-east, BAD: us-east, DATA: Standby, BASIS: basis Policy, LIST: us-west}
  - {NS: records, POLICY: records, FIRST: us-west, SECOND: eu-central, BAD: eu-central, DATA: Standby, BASIS: "basis Contract: Annex 2", LIST: "us-east, us-west"}
  - {NS: eu, POLICY: eu, FIRST: eu-central, SECOND: us-west, BAD: us-west, DATA: Standby, BASIS: "basis Statute: Example Act, section 3", LIST: eu-central}
  - {NS: open, POLICY: wide, FIRST: us-west, SECOND: lab, BAD: lab, DATA: Standby, BASIS: basis Policy, LIST: "eu-central, us-east, us-west"}
  - {NS: open, POLICY: split, FIRST: us-west, SECOND: us-east, BAD: us-east, DATA: Standby, BASIS: basis Policy, LIST: us-west}
  - {NS: split, POLICY: split, FIRST: us-west, SECOND: us-east, BAD: us-east, DATA: Standby, BASIS: basis Policy, LIST: us-west}
  - {NS: open, POLICY: backups, FIRST: us-west, SECOND: us-east, BAD: us-west, DATA: Standby, BASIS: basis Policy, LIST: nowhere}
  - {NS: open, POLICY: states, FIRST: us-west, SECOND: eu-central, BAD: eu-central, DATA: Standby, BASIS: basis Policy, LIST: "us-east, us-west"}
  - {NS: open, POLICY: states, FIRST: us-east, SECOND: unused, BAD: unused, DATA: Standby, BASIS: basis Policy, LIST: "us-east, us-west"}
  - {NS: open, POLICY: unused, FIRST: us-west, SECOND: us-east, BAD: us-west, DATA: Standby, BASIS: basis Policy, LIST: nowhere}
  refused: "region $BAD is not permitted for $DATA by ResidencyPolicy $POLICY ($BASIS); permitted for $DATA: $LIST"
- name: $NS under $POLICY, two instances in $REGION
  create: store
  with:
  - {NS: open, POLICY: records, REGION: eu-central}
  - {NS: open, POLICY: west-only, REGION: us-east}
  - {NS: open, POLICY: eu, REGION: us-west}
  - {NS: open, POLICY: eu, REGION: us-east}
  - {NS: open, POLICY: states, REGION: eu-central}
  - {NS: vault, POLICY: backups, REGION: us-west}
  - {NS: records, POLICY: team, REGION: us-east}
  refused: region $REGION is not permitted for Standby by ResidencyPolicy $POLICY
- name: open under wordy, whose rejection message would exceed the API server's limit
  create: store
  change: {spec: {placement: [{region: eu-central, instances: 1}, {region: us-east, instances: 1}, {region: lab, instances: 1}]}}
  with: [{NS: open, POLICY: wordy, REGION: us-west}]
  refused: region eu-central is not permitted for Standby by ResidencyPolicy wordy
- name: $NS under $POLICY, no primary permitted in $REGION
  create: store
  with:
  - {NS: open, POLICY: records, REGION: us-east, LIST: us-west}
  - {NS: records, POLICY: records, REGION: us-east, LIST: us-west}
  - {NS: open, POLICY: states, REGION: us-east, LIST: us-west}
  refused: "ResidencyPolicy $POLICY does not permit a primary in any region of the store's placement; permitted for Primary: $LIST"
- name: $NS under $POLICY, a single instance in $REGION, which is the primary
  create: store
  edit:
  - {op: replace, path: /spec/placement/0/instances, value: 1}
  - {op: add, path: /spec/durability, value: Preferred}
  with:
  - {NS: open, POLICY: records, REGION: us-east}
  - {NS: open, POLICY: records, REGION: eu-central}
  - {NS: open, POLICY: states, REGION: us-east}
  refused: region $REGION is not permitted for Primary by ResidencyPolicy $POLICY
- name: $NS, which may not use $POLICY
  create: store
  with:
  - {NS: open, POLICY: team, REGION: us-west}
  - {NS: west, POLICY: team, REGION: us-west}
  - {NS: split, POLICY: team, REGION: us-west}
  refused: "namespace $NS may not use ResidencyPolicy team: the policy is restricted to namespaces labeled team=records"
- name: $NS, which is limited to $CEILING, under $POLICY
  create: store
  with:
  - {NS: west, POLICY: records, REGION: us-west, CEILING: west-only}
  - {NS: west, POLICY: wide, REGION: us-west, CEILING: west-only}
  - {NS: west, POLICY: states, REGION: us-west, CEILING: west-only}
  - {NS: west, POLICY: eu, REGION: eu-central, CEILING: west-only}
  - {NS: west, POLICY: backups, REGION: us-west, CEILING: west-only}
  - {NS: records, POLICY: wide, REGION: us-west, CEILING: records}
  - {NS: records, POLICY: eu, REGION: eu-central, CEILING: records}
  - {NS: eu, POLICY: records, REGION: us-west, CEILING: eu}
  - {NS: eu, POLICY: wide, REGION: eu-central, CEILING: eu}
  - {NS: vault, POLICY: west-only, REGION: us-west, CEILING: backups}
  - {NS: vault, POLICY: records, REGION: us-west, CEILING: backups}
  - {NS: split, POLICY: west-only, REGION: us-west, CEILING: split}
  - {NS: split, POLICY: records, REGION: us-west, CEILING: split}
  refused: "ResidencyPolicy $POLICY permits more than ResidencyPolicy $CEILING, which is the limit for namespace $NS (set by its label domicile.dev/residency): use $CEILING, or a policy that is at least as strict"
- name: consumers moves its standby to $REGION
  patch: /apis/domicile.dev/v1alpha1/namespaces/records/privacydatastores/consumers
  change: {spec: {placement: [{region: us-west, instances: 2}, {region: $REGION, instances: 1}]}}
  with: [{REGION: eu-central}, {REGION: lab}, {REGION: mars}]
  refused: region $REGION is not permitted for Standby by ResidencyPolicy records
- name: consumers leaves all regions that permit a primary
  patch: /apis/domicile.dev/v1alpha1/namespaces/records/privacydatastores/consumers
  change: {spec: {placement: [{region: us-east, instances: 3}]}}
  refused: ResidencyPolicy records does not permit a primary in any region of the store's placement
- name: consumers switches to policy $POLICY
  patch: /apis/domicile.dev/v1alpha1/namespaces/records/privacydatastores/consumers
  change: {spec: {residencyPolicyRef: {name: $POLICY}}}
  with:
  - {POLICY: wide, WORDS: ResidencyPolicy wide permits more than ResidencyPolicy records}
  - {POLICY: eu, WORDS: ResidencyPolicy eu permits more than ResidencyPolicy records}
  - {POLICY: west-only, WORDS: region us-east is not permitted for Standby by ResidencyPolicy west-only}
  refused: $WORDS
- name: a developer, under $POLICY in eu-central
  create: store
  as: {user: dev, groups: ["system:authenticated"]}
  with: [{NS: open, POLICY: records, REGION: eu-central}, {NS: open, POLICY: west-only, REGION: eu-central}]
  refused: region eu-central is not permitted for Standby by ResidencyPolicy $POLICY

- name: $NS under $POLICY, $FIRST and $SECOND, permitted
  create: two
  with:
  - {NS: open, POLICY: records, FIRST: us-west, SECOND: us-east}
  - {NS: records, POLICY: records, FIRST: us-east, SECOND: us-west}
  - {NS: open, POLICY: wide, FIRST: us-west, SECOND: eu-central}
  - {NS: open, POLICY: wide, FIRST: us-east, SECOND: eu-central}
  - {NS: wide, POLICY: wide, FIRST: us-west, SECOND: us-east}
  - {NS: wide, POLICY: records, FIRST: us-west, SECOND: us-east}
  - {NS: wide, POLICY: states, FIRST: us-west, SECOND: us-east}
  - {NS: open, POLICY: states, FIRST: us-east, SECOND: us-west}
- name: $NS under $POLICY, two instances in $REGION, permitted
  create: store
  with:
  - {NS: open, POLICY: records, REGION: us-west}
  - {NS: open, POLICY: west-only, REGION: us-west}
  - {NS: open, POLICY: eu, REGION: eu-central}
  - {NS: open, POLICY: split, REGION: us-west}
  - {NS: open, POLICY: states, REGION: us-west}
  - {NS: records, POLICY: records, REGION: us-west}
  - {NS: records, POLICY: west-only, REGION: us-west}
  - {NS: records, POLICY: team, REGION: us-west}
  - {NS: west, POLICY: west-only, REGION: us-west}
  - {NS: eu, POLICY: eu, REGION: eu-central}
  - {NS: wide, POLICY: team, REGION: us-west}
  - {NS: wide, POLICY: eu, REGION: eu-central}
  - {NS: split, POLICY: split, REGION: us-west}
- name: $NS under $POLICY, a single instance in $REGION, permitted
  create: store
  edit:
  - {op: replace, path: /spec/placement/0/instances, value: 1}
  - {op: add, path: /spec/durability, value: Preferred}
  with: [{NS: open, POLICY: records, REGION: us-west}, {NS: open, POLICY: unused, REGION: us-west}, {NS: eu, POLICY: eu, REGION: eu-central}]
- name: under a policy that does not exist yet, which the operator waits for
  create: store
  with: [{NS: open, POLICY: not-yet, REGION: us-west}]
- name: consumers grows in us-west
  patch: /apis/domicile.dev/v1alpha1/namespaces/records/privacydatastores/consumers
  change: {spec: {placement: [{region: us-west, instances: 3}, {region: us-east, instances: 1}]}}
- name: consumers shrinks to us-west
  patch: /apis/domicile.dev/v1alpha1/namespaces/records/privacydatastores/consumers
  change: {spec: {placement: [{region: us-west, instances: 2}]}}
- name: consumers is labeled
  patch: /apis/domicile.dev/v1alpha1/namespaces/records/privacydatastores/consumers
  change: {metadata: {labels: {a: b}}}
- name: consumers is deleted
  delete: /apis/domicile.dev/v1alpha1/namespaces/records/privacydatastores/consumers
