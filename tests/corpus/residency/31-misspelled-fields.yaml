channel: a store has a misspelled field
about: The API server would silently drop a field that the CRD does not define, and with it a setting that the user relies on.
bases:
  store:
    apiVersion: domicile.dev/v1alpha1
    kind: PrivacyDataStore
    metadata: {name: case, namespace: open}
    spec:
      residencyPolicyRef: {name: records}
      placement: [{region: us-west, instances: 2}]
      storage: {size: 1Gi}
cases:
- name: placement $VALUE
  create: store
  edit: [{op: replace, path: /spec/placement/0/region, value: $VALUE}]
  with: [{VALUE: "*"}, {VALUE: US-West}, {VALUE: "us-west,eu-central"}, {VALUE: "-us-west"}]
  refused: "spec.placement[0].region in body should match"
- name: placement without a region
  create: store
  edit: [{op: replace, path: /spec/placement/0/region, value: ""}]
  refused: spec.placement[0].region in body should be at least 1 chars long
- name: an empty placement
  create: store
  change: {spec: {placement: []}}
  refused: spec.placement in body should have at least 1 items
- name: the same region twice
  create: store
  edit: [{op: add, path: /spec/placement/-, value: {region: us-west, instances: 1}}]
  refused: "spec.placement[1]: Duplicate value"
- name: no policy
  create: store
  change: {spec: {residencyPolicyRef: null}}
  refused: "spec.residencyPolicyRef: Required value"
- name: a policy without a name
  create: store
  change: {spec: {residencyPolicyRef: {name: ""}}}
  refused: spec.residencyPolicyRef.name in body should be at least 1 chars long
- name: an unknown field $FIELD
  create: store
  change: {spec: {$FIELD: "us-west"}}
  with: [{FIELD: region}, {FIELD: regions}, {FIELD: nodeSelector}, {FIELD: affinity}]
  refused: unknown field "spec.$FIELD"
- name: a region without an instance count
  create: store
  edit: [{op: remove, path: /spec/placement/0/instances}]
  refused: "spec.placement[0].instances: Required value"

- name: a valid store with a larger volume
  create: store
  change: {spec: {storage: {size: 20Gi}}}
- name: a valid store with optional fields
  create: store
  change: {spec: {durability: Required, deletionPolicy: Retain, storage: {size: 2Gi, storageClassName: any}}}
