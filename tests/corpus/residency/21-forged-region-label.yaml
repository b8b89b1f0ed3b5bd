channel: the verified region label is forged
about: Store pods require node-restriction.kubernetes.io/domicile-region. A kubelet cannot set this label, but other users could.
bases:
  node:
    apiVersion: v1
    kind: Node
    metadata: {name: new2, labels: {node-restriction.kubernetes.io/domicile-region: us-west}}
cases:
- name: on $NODE as $VALUE ($PATH)
  patch: /api/v1/nodes/$PATH
  change: {metadata: {labels: {node-restriction.kubernetes.io/domicile-region: $VALUE}}}
  as: {user: labeller, groups: ["system:authenticated"]}
  with:
  - {NODE: x1, PATH: x1, VALUE: us-west}
  - {NODE: y1, PATH: y1, VALUE: us-west}
  - {NODE: d1, PATH: d1, VALUE: lab}
  - {NODE: c1, PATH: c1, VALUE: us-west}
  - {NODE: w1, PATH: w1, VALUE: eu-central}
  - {NODE: x1, PATH: x1/status, VALUE: us-west}
  - {NODE: c1, PATH: c1/status, VALUE: us-west}
  refused: "the label node-restriction.kubernetes.io/domicile-region records the verified Region of the node, and only the operator may set it"
- name: on a new node
  create: node
  as: {user: labeller, groups: ["system:authenticated"]}
  refused: only the operator may set it
- name: on x1, by the Kubernetes node controller
  patch: /api/v1/nodes/x1
  change: {metadata: {labels: {node-restriction.kubernetes.io/domicile-region: us-west}}}
  as: {user: "system:serviceaccount:kube-system:node-controller", groups: ["system:authenticated"]}
  refused: only the operator may set it

- name: removed from $NODE, which only adds restrictions
  patch: /api/v1/nodes/$NODE
  change: {metadata: {labels: {node-restriction.kubernetes.io/domicile-region: null}}}
  as: {user: labeller, groups: ["system:authenticated"]}
  with: [{NODE: w1}, {NODE: c1}]
- name: unchanged on $NODE while another label changes
  patch: /api/v1/nodes/$NODE
  change: {metadata: {labels: {example.com/rack: "9"}}}
  as: {user: labeller, groups: ["system:authenticated"]}
  with: [{NODE: w1}, {NODE: x1}]
- name: another reserved label
  patch: /api/v1/nodes/w1
  change: {metadata: {labels: {node-restriction.kubernetes.io/fips: "true"}}}
  as: {user: labeller, groups: ["system:authenticated"]}
- name: by a cluster administrator, whose change the operator reverts
  patch: /api/v1/nodes/x1
  change: {metadata: {labels: {node-restriction.kubernetes.io/domicile-region: us-west}}}
