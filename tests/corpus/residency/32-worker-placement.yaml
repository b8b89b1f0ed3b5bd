channel: workers are placed
about: Workers read and erase personal data. Every pool's region must be permitted for Worker; targets follow the pools.
bases:
  workflow:
    apiVersion: domicile.dev/v1alpha1
    kind: RightsWorkflow
    metadata: {name: case, namespace: $NS}
    spec:
      ledgerRef: {name: consumers}
      residencyPolicyRef: {name: $POLICY}
      regimes: [eu-gdpr]
      identifiers: [customerId]
      targets:
      - name: sessions
        type: Redis
        region: $REGION
        redis: {urlFrom: {secretKeyRef: {name: sessions, key: url}}, keys: ["session:{customerId}"]}
      workers: {pools: [{region: $REGION, max: 3}]}
cases:
- name: $NS under $POLICY, in $REGION
  create: workflow
  with:
  - {NS: open, POLICY: records, REGION: eu-central, LIST: "us-east, us-west"}
  - {NS: open, POLICY: records, REGION: mars, LIST: "us-east, us-west"}
  - {NS: records, POLICY: records, REGION: eu-central, LIST: "us-east, us-west"}
  - {NS: open, POLICY: west-only, REGION: us-east, LIST: us-west}
  - {NS: west, POLICY: west-only, REGION: us-east, LIST: us-west}
  - {NS: open, POLICY: split, REGION: us-west, LIST: us-east}
  - {NS: open, POLICY: eu, REGION: eu-central, LIST: nowhere}
  - {NS: open, POLICY: states, REGION: us-west, LIST: nowhere}
  refused: "permitted for Worker: $LIST"
- name: $NS under $POLICY, one pool in $REGION and one in a forbidden region
  create: workflow
  edit: [{op: add, path: /spec/workers/pools/-, value: {region: eu-central, max: 1}}]
  with: [{NS: open, POLICY: records, REGION: us-west}, {NS: open, POLICY: split, REGION: us-east}]
  refused: region eu-central is not permitted for Worker by ResidencyPolicy $POLICY
- name: $NS, which may not use $POLICY
  create: workflow
  with: [{NS: open, POLICY: team, REGION: us-west}]
  refused: "namespace open may not use ResidencyPolicy team: the policy is restricted to namespaces labeled team=records"
- name: $NS, which is limited to $CEILING, under $POLICY
  create: workflow
  with:
  - {NS: west, POLICY: records, REGION: us-west, CEILING: west-only}
  - {NS: records, POLICY: wide, REGION: us-west, CEILING: records}
  - {NS: eu, POLICY: split, REGION: us-east, CEILING: eu}
  refused: ResidencyPolicy $POLICY permits more than ResidencyPolicy $CEILING, which is the limit for namespace $NS
- name: a target in a region without workers
  create: workflow
  change: {spec: {workers: {pools: [{region: us-east, max: 1}]}}}
  with: [{NS: open, POLICY: records, REGION: us-west}]
  refused: a target is in a region without a worker pool
- name: a target without a region
  create: workflow
  edit: [{op: remove, path: /spec/targets/0/region}]
  with: [{NS: open, POLICY: records, REGION: us-west}]
  refused: needs a region, because only workers in that region may access it

- name: $NS under $POLICY, in $REGION, permitted
  create: workflow
  with:
  - {NS: open, POLICY: records, REGION: us-west}
  - {NS: open, POLICY: records, REGION: us-east}
  - {NS: records, POLICY: records, REGION: us-east}
  - {NS: open, POLICY: west-only, REGION: us-west}
  - {NS: records, POLICY: west-only, REGION: us-west}
  - {NS: west, POLICY: west-only, REGION: us-west}
  - {NS: open, POLICY: split, REGION: us-east}
  - {NS: wide, POLICY: split, REGION: us-east}
  - {NS: wide, POLICY: wide, REGION: eu-central}
- name: two pools in permitted regions
  create: workflow
  edit: [{op: add, path: /spec/workers/pools/-, value: {region: us-east, max: 1}}]
  with: [{NS: open, POLICY: records, REGION: us-west}]
