channel: a policy or a Region is written
about: An empty or misspelled rule must not become one that permits everything, or one whose basis cannot be looked up.
bases:
  policy:
    apiVersion: domicile.dev/v1alpha1
    kind: ResidencyPolicy
    metadata: {name: case}
    spec:
      permits: [{data: Primary, regions: [us-west]}]
  region:
    apiVersion: domicile.dev/v1alpha1
    kind: Region
    metadata: {name: case}
    spec:
      jurisdictions: [US]
      nodes: {labels: {topology.kubernetes.io/region: case-1}}
cases:
- name: no permits
  create: policy
  change: {spec: {permits: []}}
  refused: spec.permits in body should have at least 1 items
- name: a permit without regions or jurisdictions ($VALUE)
  create: policy
  edit: [{op: replace, path: /spec/permits/0, value: {data: $VALUE}}]
  with: [{VALUE: Primary}, {VALUE: Standby}, {VALUE: Worker}]
  refused: a permit must list at least one region or jurisdiction
- name: a permit with empty lists
  create: policy
  edit: [{op: replace, path: /spec/permits/0, value: {data: Primary, regions: [], jurisdictions: []}}]
  refused: a permit must list at least one region or jurisdiction
- name: the same kind of data twice
  create: policy
  edit: [{op: add, path: /spec/permits/-, value: {data: Primary, regions: [us-east]}}]
  refused: "spec.permits[1]: Duplicate value"
- name: the same region twice
  create: policy
  edit: [{op: add, path: /spec/permits/0/regions/-, value: us-west}]
  refused: "spec.permits[0].regions[1]: Duplicate value"
- name: region $VALUE
  create: policy
  edit: [{op: replace, path: /spec/permits/0/regions/0, value: $VALUE}]
  with: [{VALUE: "*"}, {VALUE: US-WEST}, {VALUE: us_west}, {VALUE: "us-west "}]
  refused: spec.permits[0].regions[0] in body should match
- name: a region without a name
  create: policy
  edit: [{op: replace, path: /spec/permits/0/regions/0, value: ""}]
  refused: spec.permits[0].regions[0] in body should be at least 1 chars long
- name: jurisdiction $VALUE
  create: policy
  edit: [{op: add, path: /spec/permits/0/jurisdictions, value: [$VALUE]}]
  with: [{VALUE: us}, {VALUE: "USA"}, {VALUE: "*"}, {VALUE: US-Oregon}]
  refused: spec.permits[0].jurisdictions[0] in body should
- name: data $VALUE
  create: policy
  edit: [{op: replace, path: /spec/permits/0/data, value: $VALUE}]
  with: [{VALUE: All}, {VALUE: "*"}, {VALUE: primary}]
  refused: "spec.permits[0].data: Unsupported value"
- name: a statute without a citation
  create: policy
  change: {spec: {basis: Statute}}
  refused: basis Statute requires a citation
- name: a statute with an empty citation
  create: policy
  change: {spec: {basis: Statute, citation: ""}}
  refused: basis Statute requires a citation
- name: basis $VALUE
  create: policy
  change: {spec: {basis: $VALUE}}
  with: [{VALUE: Law}, {VALUE: GDPR}]
  refused: "spec.basis: Unsupported value"
- name: onViolation $VALUE
  create: policy
  change: {spec: {onViolation: $VALUE}}
  with: [{VALUE: Ignore}, {VALUE: Warn}]
  refused: "spec.onViolation: Unsupported value"
- name: an unknown field $FIELD
  create: policy
  change: {spec: {$FIELD: "x"}}
  with: [{FIELD: exceptions}, {FIELD: denies}]
  refused: unknown field "spec.$FIELD"
- name: an unsupported namespace selector
  create: policy
  change: {spec: {namespaces: {matchExpressions: []}}}
  refused: unknown field "spec.namespaces.matchExpressions"
- name: a policy with an invalid name
  create: policy
  change: {metadata: {name: case.example}}
  refused: a ResidencyPolicy's name must have at most 63 lowercase letters
- name: a Region without node criteria
  create: region
  change: {spec: {nodes: {labels: null}}}
  refused: spec.nodes needs at least one criterion
- name: a Region with an empty label map
  create: region
  edit: [{op: replace, path: /spec/nodes, value: {labels: {}}}]
  refused: spec.nodes needs at least one criterion
- name: a Region with an empty providerIDPrefix
  create: region
  change: {spec: {nodes: {providerIDPrefix: ""}}}
  refused: spec.nodes.providerIDPrefix in body should be at least 1 chars long
- name: a Region in jurisdiction $VALUE
  create: region
  change: {spec: {jurisdictions: [$VALUE]}}
  with: [{VALUE: us}, {VALUE: US-Oregon}]
  refused: spec.jurisdictions[0] in body should
- name: a Region with an unknown node criterion
  create: region
  change: {spec: {nodes: {annotations: {a: b}}}}
  refused: unknown field "spec.nodes.annotations"
- name: a Region with an invalid name
  create: region
  change: {metadata: {name: us.west}}
  refused: a Region's name must have at most 63 lowercase letters

- name: a policy by region
  create: policy
- name: a policy by jurisdiction
  create: policy
  edit: [{op: replace, path: /spec/permits/0, value: {data: Primary, jurisdictions: [US, US-CA]}}]
- name: a policy for every kind of data
  create: policy
  change:
    spec:
      permits:
      - {data: Primary, regions: [us-west]}
      - {data: Standby, regions: [us-west, us-east]}
      - {data: Backup, regions: [us-west]}
      - {data: Snapshot, regions: [us-west]}
      - {data: Worker, jurisdictions: [US]}
      - {data: Gateway, jurisdictions: [US]}
      - {data: Export, jurisdictions: [US]}
  warned: the Snapshot permit is not enforced
- name: a policy for exports, with a warning
  create: policy
  edit: [{op: add, path: /spec/permits/-, value: {data: Export, regions: [us-west]}}]
  warned: the Export permit restricts only where gateways and the desk serve exports
- name: a policy with a region that does not exist yet
  create: policy
  edit: [{op: add, path: /spec/permits/0/regions/-, value: later}]
- name: a statute with a citation
  create: policy
  change: {spec: {basis: Statute, citation: "Example Act, section 3"}}
- name: a contract without a citation
  create: policy
  change: {spec: {basis: Contract}}
- name: a policy with a namespace selector and FenceAndErase
  create: policy
  change: {spec: {namespaces: {matchLabels: {team: records}}, onViolation: FenceAndErase}}
- name: a Region by label
  create: region
- name: a Region by providerID
  create: region
  edit: [{op: replace, path: /spec/nodes, value: {providerIDPrefix: "aws:///us-west-2"}}]
- name: a Region by label, reserved label and providerID
  create: region
  change: {spec: {nodes: {labels: {node-restriction.kubernetes.io/site: a}, providerIDPrefix: "aws:///us-west-2"}}}
- name: a Region without jurisdictions
  create: region
  change: {spec: {jurisdictions: null}}
