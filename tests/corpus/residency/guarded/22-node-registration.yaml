channel: a kubelet sets its location at registration
about: With admission.guardNodeRegistration, for clouds whose controller sets region and zone, a kubelet may not set them even when it joins.
bases:
  node:
    apiVersion: v1
    kind: Node
    metadata: {name: new1, labels: {kubernetes.io/hostname: new1, kubernetes.io/os: linux, kubernetes.io/arch: amd64}}
cases:
- name: a new node registers with $KEY
  create: node
  change: {metadata: {labels: {$KEY: us-west-2}}}
  as: {user: "system:node:new1", groups: ["system:nodes", "system:authenticated"]}
  with:
  - {KEY: topology.kubernetes.io/region}
  - {KEY: topology.kubernetes.io/zone}
  - {KEY: failure-domain.beta.kubernetes.io/region}
  - {KEY: failure-domain.beta.kubernetes.io/zone}
  refused: "a node may not set its own location: $KEY must be set by the cloud controller manager or an administrator (Domicile, admission.guardNodeRegistration)"
- name: x1, which has no labels, sets $KEY ($PATH)
  patch: /api/v1/nodes/$PATH
  change: {metadata: {labels: {$KEY: us-west-2}}}
  as: {user: "system:node:x1", groups: ["system:nodes", "system:authenticated"]}
  with:
  - {PATH: x1, KEY: topology.kubernetes.io/region}
  - {PATH: x1/status, KEY: topology.kubernetes.io/region}
  - {PATH: x1, KEY: topology.kubernetes.io/zone}
  refused: "a node may not set its own location: $KEY must be set"
- name: bare1, which has no providerID, sets one
  patch: /api/v1/nodes/bare1
  change: {spec: {providerID: "testbed:///us-west-2/bare1"}}
  as: {user: "system:node:bare1", groups: ["system:nodes", "system:authenticated"]}
  refused: "a node may not set its own location: spec.providerID must be set by the cloud controller manager"

- name: a new node registers with its providerID, as with --provider-id
  create: node
  change: {spec: {providerID: "testbed:///us-west-2/new1"}}
  as: {user: "system:node:new1", groups: ["system:nodes", "system:authenticated"]}
- name: w1 repeats its region label ($PATH)
  patch: /api/v1/nodes/$PATH
  change: {metadata: {labels: {topology.kubernetes.io/region: us-west-2}}}
  as: {user: "system:node:w1", groups: ["system:nodes", "system:authenticated"]}
  with: [{PATH: w1}, {PATH: w1/status}]
- name: $NODE reports its capacity
  patch: /api/v1/nodes/$NODE/status
  change: {status: {capacity: {cpu: "8"}}}
  as: {user: "system:node:$NODE", groups: ["system:nodes", "system:authenticated"]}
  with: [{NODE: w1}, {NODE: x1}, {NODE: bare1}]
- name: the cloud controller manager sets the region label of x1
  patch: /api/v1/nodes/x1
  change: {metadata: {labels: {topology.kubernetes.io/region: us-west-2}}}
  as: {user: labeller, groups: ["system:authenticated"]}
- name: the cloud controller manager sets the providerID of bare1
  patch: /api/v1/nodes/bare1
  change: {spec: {providerID: "testbed:///us-west-2/bare1"}}
  as: {user: labeller, groups: ["system:authenticated"]}
