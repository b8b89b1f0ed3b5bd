channel: a pod is bound through the legacy endpoint
about: POST to bindings has the same effect as POST to pods/NAME/binding, but the API server adds no region label.
bases:
  binding:
    apiVersion: v1
    kind: Binding
    metadata: {name: free, namespace: $NS}
    target: {apiVersion: v1, kind: Node, name: $NODE}
cases:
- name: $NS, node $NODE
  bindings: binding
  with:
  - {NS: records, NODE: c1}
  - {NS: records, NODE: x1}
  - {NS: records, NODE: not-there}
  - {NS: west, NODE: e1}
  - {NS: west, NODE: c1}
  - {NS: eu, NODE: w1}
  - {NS: vault, NODE: w1}
  refused: node $NODE is not verified to be in a region where ResidencyPolicy
- name: records, node $NODE, with a forged region label
  bindings: binding
  change: {metadata: {labels: {topology.kubernetes.io/region: us-west-2}}}
  with: [{NS: records, NODE: c1}, {NS: records, NODE: y1}]
  refused: node $NODE is not verified to be in a region where ResidencyPolicy records
- name: a namespace whose policy does not exist
  bindings: binding
  with: [{NS: typo, NODE: w1}]
  refused: namespace typo is restricted to ResidencyPolicy recrods

- name: $NS, node $NODE in a permitted region
  bindings: binding
  with: [{NS: records, NODE: w1}, {NS: records, NODE: e1}, {NS: west, NODE: w3}, {NS: eu, NODE: c1}, {NS: open, NODE: c1}, {NS: open, NODE: x1}]
