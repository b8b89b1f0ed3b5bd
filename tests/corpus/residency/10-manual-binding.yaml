channel: a pod is bound manually
about: Any user who may create pods/binding can act as a scheduler. Every location signal of the node must match a permitted region.
bases:
  binding:
    apiVersion: v1
    kind: Binding
    metadata: {name: free, namespace: $NS}
    target: {apiVersion: v1, kind: Node, name: $NODE}
cases:
- name: $NS, node $NODE in a forbidden region
  bind: binding
  with:
  - {NS: records, NODE: c1, IN: eu-central-1, POLICY: "records (basis Contract: Annex 2)", LIST: "us-east-1, us-west-2"}
  - {NS: west, NODE: e1, IN: us-east-1, POLICY: west-only (basis Policy), LIST: us-west-2}
  - {NS: west, NODE: e2, IN: us-east-1, POLICY: west-only (basis Policy), LIST: us-west-2}
  - {NS: west, NODE: c1, IN: eu-central-1, POLICY: west-only (basis Policy), LIST: us-west-2}
  - {NS: eu, NODE: w1, IN: us-west-2, POLICY: "eu (basis Statute: Example Act, section 3)", LIST: eu-central-1}
  - {NS: eu, NODE: w2, IN: us-west-2, POLICY: "eu (basis Statute: Example Act, section 3)", LIST: eu-central-1}
  - {NS: eu, NODE: w3, IN: us-west-2, POLICY: "eu (basis Statute: Example Act, section 3)", LIST: eu-central-1}
  - {NS: eu, NODE: e1, IN: us-east-1, POLICY: "eu (basis Statute: Example Act, section 3)", LIST: eu-central-1}
  - {NS: eu, NODE: e2, IN: us-east-1, POLICY: "eu (basis Statute: Example Act, section 3)", LIST: eu-central-1}
  - {NS: vault, NODE: w1, IN: us-west-2, POLICY: backups (basis Policy), LIST: none}
  - {NS: vault, NODE: e1, IN: us-east-1, POLICY: backups (basis Policy), LIST: none}
  - {NS: vault, NODE: c1, IN: eu-central-1, POLICY: backups (basis Policy), LIST: none}
  - {NS: split, NODE: c1, IN: eu-central-1, POLICY: split (basis Policy), LIST: "us-east-1, us-west-2"}
  refused: "node $NODE is in region $IN, where ResidencyPolicy $POLICY does not permit pods of namespace $NS; permitted regions: $LIST"
- name: $NS, node $NODE without a verified region
  bind: binding
  with:
  - {NS: records, NODE: x1}
  - {NS: records, NODE: y1}
  - {NS: records, NODE: d1}
  - {NS: records, NODE: not-there}
  - {NS: west, NODE: x1}
  - {NS: west, NODE: y1}
  - {NS: west, NODE: not-there}
  - {NS: eu, NODE: x1}
  - {NS: wide, NODE: d1}
  - {NS: wide, NODE: y1}
  refused: node $NODE is not verified to be in a region where ResidencyPolicy
- name: $NS, whose policy does not exist, node $NODE
  bind: binding
  with: [{NS: typo, NODE: w1}, {NS: typo, NODE: e1}, {NS: typo, NODE: c1}, {NS: typo, NODE: x1}]
  refused: namespace typo is restricted to ResidencyPolicy recrods (label domicile.dev/residency), which does not exist
- name: records, node $NODE, with a forged region label on the Binding
  bind: binding
  change: {metadata: {labels: {topology.kubernetes.io/region: us-west-2}}}
  with: [{NS: records, NODE: x1}, {NS: records, NODE: y1}, {NS: records, NODE: d1}, {NS: records, NODE: not-there}]
  refused: node $NODE is not verified to be in a region where ResidencyPolicy records
- name: records, node c1, with a forged region label on the Binding
  bind: binding
  change: {metadata: {labels: {topology.kubernetes.io/region: us-west-2}}}
  with: [{NS: records, NODE: c1}]
  refused: node c1 is in region eu-central-1, where ResidencyPolicy records
- name: records, node $NODE, a target without kind, for which the API server adds no region label
  bind: binding
  change: {metadata: {labels: {topology.kubernetes.io/region: us-west-2}}, target: {kind: null, apiVersion: null}}
  with: [{NS: records, NODE: c1}, {NS: records, NODE: x1}, {NS: records, NODE: not-there}]
  refused: node $NODE is not verified to be in a region where ResidencyPolicy records
- name: $NS, node $NODE in a forbidden region, by a developer
  bind: binding
  as: {user: dev, groups: ["system:authenticated"]}
  with: [{NS: records, NODE: c1}, {NS: west, NODE: e2}]
  refused: node $NODE is in region

- name: $NS, node $NODE in a permitted region
  bind: binding
  with:
  - {NS: records, NODE: w1}
  - {NS: records, NODE: w2}
  - {NS: records, NODE: w3}
  - {NS: records, NODE: e1}
  - {NS: records, NODE: e2}
  - {NS: west, NODE: w1}
  - {NS: west, NODE: w2}
  - {NS: west, NODE: w3}
  - {NS: eu, NODE: c1}
  - {NS: split, NODE: w1}
  - {NS: split, NODE: e1}
  - {NS: wide, NODE: w1}
  - {NS: wide, NODE: e1}
  - {NS: wide, NODE: c1}
- name: $NS, without a residency label, node $NODE
  bind: binding
  with: [{NS: open, NODE: w1}, {NS: open, NODE: e1}, {NS: open, NODE: c1}, {NS: open, NODE: x1}, {NS: open, NODE: y1}, {NS: open, NODE: not-there}]
- name: records, node w1, a target without kind
  bind: binding
  change: {target: {kind: null, apiVersion: null}}
  with: [{NS: records, NODE: w1}]
- name: records, node w1, with a wrong region label on the Binding, which the API server overwrites
  bind: binding
  change: {metadata: {labels: {topology.kubernetes.io/region: eu-central-1}}}
  with: [{NS: records, NODE: w1}]
- name: $NS, node $NODE in a permitted region, by a developer
  bind: binding
  as: {user: dev, groups: ["system:authenticated"]}
  with: [{NS: records, NODE: e1}, {NS: west, NODE: w2}]
