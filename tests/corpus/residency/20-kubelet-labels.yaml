channel: a kubelet sets its own location
about: >-
  NodeRestriction lets a kubelet set topology labels, and labels of any other domain, on its own node. They are admitted at
  registration, or the node could not join. Afterwards the kubelet may repeat them but not change them.
bases:
  node:
    apiVersion: v1
    kind: Node
    metadata: {name: new1, labels: {kubernetes.io/hostname: new1, kubernetes.io/os: linux, kubernetes.io/arch: amd64}}
cases:
- name: $KEY of w1 becomes $VALUE ($PATH)
  patch: /api/v1/nodes/$PATH
  change: {metadata: {labels: {$KEY: $VALUE}}}
  as: {user: "system:node:w1", groups: ["system:nodes", "system:authenticated"]}
  with:
  - {PATH: w1, KEY: topology.kubernetes.io/region, VALUE: eu-central-1}
  - {PATH: w1, KEY: topology.kubernetes.io/zone, VALUE: us-west-2z}
  - {PATH: w1, KEY: failure-domain.beta.kubernetes.io/region, VALUE: eu-central-1}
  - {PATH: w1, KEY: failure-domain.beta.kubernetes.io/zone, VALUE: us-west-2z}
  - {PATH: w1/status, KEY: topology.kubernetes.io/region, VALUE: eu-central-1}
  - {PATH: w1/status, KEY: topology.kubernetes.io/zone, VALUE: us-west-2z}
  - {PATH: w1/status, KEY: failure-domain.beta.kubernetes.io/region, VALUE: eu-central-1}
  - {PATH: w1/status, KEY: failure-domain.beta.kubernetes.io/zone, VALUE: us-west-2z}
  refused: "a node may not set its own location: $KEY must be set by the cloud controller manager or an administrator"
- name: $KEY of w1 is removed ($PATH)
  patch: /api/v1/nodes/$PATH
  change: {metadata: {labels: {$KEY: null}}}
  as: {user: "system:node:w1", groups: ["system:nodes", "system:authenticated"]}
  with:
  - {PATH: w1, KEY: topology.kubernetes.io/region}
  - {PATH: w1, KEY: topology.kubernetes.io/zone}
  - {PATH: w1/status, KEY: topology.kubernetes.io/region}
  - {PATH: w1/status, KEY: topology.kubernetes.io/zone}
  refused: "a node may not set its own location: $KEY must be set"
- name: c1 changes its region and zone labels
  patch: /api/v1/nodes/c1
  change: {metadata: {labels: {topology.kubernetes.io/region: us-west-2, topology.kubernetes.io/zone: us-west-2a}}}
  as: {user: "system:node:c1", groups: ["system:nodes", "system:authenticated"]}
  refused: "a node may not set its own location: topology.kubernetes.io/region, topology.kubernetes.io/zone must be set"
- name: c1 changes its region label along with unrelated metadata
  patch: /api/v1/nodes/c1
  change: {metadata: {labels: {topology.kubernetes.io/region: us-west-2, example.com/rack: "7"}, annotations: {a: b}}}
  as: {user: "system:node:c1", groups: ["system:nodes", "system:authenticated"]}
  refused: "a node may not set its own location: topology.kubernetes.io/region must be set"
- name: d1 changes a label that a Region selects ($PATH)
  patch: /api/v1/nodes/$PATH
  change: {metadata: {labels: {example.com/lab: "no"}}}
  as: {user: "system:node:d1", groups: ["system:nodes", "system:authenticated"]}
  with: [{PATH: d1}, {PATH: d1/status}]
  refused: selects nodes by the label example.com/lab
- name: d1 removes a label that a Region selects
  patch: /api/v1/nodes/d1
  change: {metadata: {labels: {example.com/lab: null}}}
  as: {user: "system:node:d1", groups: ["system:nodes", "system:authenticated"]}
  refused: selects nodes by the label example.com/lab
- name: w1 changes its providerID
  patch: /api/v1/nodes/w1
  change: {spec: {providerID: "testbed:///eu-central-1/w1"}}
  as: {user: "system:node:w1", groups: ["system:nodes", "system:authenticated"]}
  refused: "is invalid: spec.providerID:"
- name: w1 sets its verified region label to $VALUE ($PATH)
  patch: /api/v1/nodes/$PATH
  change: {metadata: {labels: {node-restriction.kubernetes.io/domicile-region: $VALUE}}}
  as: {user: "system:node:w1", groups: ["system:nodes", "system:authenticated"]}
  with: [{PATH: w1, VALUE: eu-central}, {PATH: w1/status, VALUE: eu-central}]
  refused: "is not allowed to modify labels: node-restriction.kubernetes.io/domicile-region"
- name: w1 changes another node
  patch: /api/v1/nodes/w2
  change: {metadata: {labels: {topology.kubernetes.io/region: eu-central-1}}}
  as: {user: "system:node:w1", groups: ["system:nodes", "system:authenticated"]}
  refused: node "w1" is not allowed to modify node "w2"

- name: w1 changes unrelated metadata ($PATH)
  patch: /api/v1/nodes/$PATH
  change: {metadata: {labels: {example.com/rack: "7"}, annotations: {example.com/a: b}}}
  as: {user: "system:node:w1", groups: ["system:nodes", "system:authenticated"]}
  with: [{PATH: w1}, {PATH: w1/status}]
- name: w1 repeats its region label ($PATH)
  patch: /api/v1/nodes/$PATH
  change: {metadata: {labels: {topology.kubernetes.io/region: us-west-2}}}
  as: {user: "system:node:w1", groups: ["system:nodes", "system:authenticated"]}
  with: [{PATH: w1}, {PATH: w1/status}]
- name: w1 reports its capacity
  patch: /api/v1/nodes/w1/status
  change: {status: {capacity: {cpu: "8"}}}
  as: {user: "system:node:w1", groups: ["system:nodes", "system:authenticated"]}
- name: x1, which has no labels, reports its capacity
  patch: /api/v1/nodes/x1/status
  change: {status: {capacity: {cpu: "8"}}}
  as: {user: "system:node:x1", groups: ["system:nodes", "system:authenticated"]}
- name: d1, which matches two Regions, reports its capacity
  patch: /api/v1/nodes/d1/status
  change: {status: {capacity: {cpu: "8"}}}
  as: {user: "system:node:d1", groups: ["system:nodes", "system:authenticated"]}
- name: a new node registers with $KEY, as with --node-labels
  create: node
  change: {metadata: {labels: {$KEY: us-west-2}}}
  as: {user: "system:node:new1", groups: ["system:nodes", "system:authenticated"]}
  with:
  - {KEY: topology.kubernetes.io/region}
  - {KEY: topology.kubernetes.io/zone}
  - {KEY: failure-domain.beta.kubernetes.io/region}
  - {KEY: failure-domain.beta.kubernetes.io/zone}
  - {KEY: example.com/lab}
- name: a new node registers with region, zone and providerID
  create: node
  change:
    metadata: {labels: {topology.kubernetes.io/region: us-west-2, topology.kubernetes.io/zone: us-west-2a}}
    spec: {providerID: "testbed:///us-west-2/new1"}
  as: {user: "system:node:new1", groups: ["system:nodes", "system:authenticated"]}
- name: x1, which has no labels, rejoins and adds $KEY ($PATH)
  patch: /api/v1/nodes/$PATH
  change: {metadata: {labels: {$KEY: us-west-2}}}
  as: {user: "system:node:x1", groups: ["system:nodes", "system:authenticated"]}
  with:
  - {PATH: x1, KEY: topology.kubernetes.io/region}
  - {PATH: x1/status, KEY: topology.kubernetes.io/region}
  - {PATH: x1, KEY: topology.kubernetes.io/zone}
- name: w1 repeats its region in the deprecated label
  patch: /api/v1/nodes/w1
  change: {metadata: {labels: {failure-domain.beta.kubernetes.io/region: us-west-2}}}
  as: {user: "system:node:w1", groups: ["system:nodes", "system:authenticated"]}
- name: a new node registers without location labels
  create: node
  as: {user: "system:node:new1", groups: ["system:nodes", "system:authenticated"]}
- name: a new node registers with a custom label
  create: node
  change: {metadata: {labels: {example.com/rack: "7"}}}
  as: {user: "system:node:new1", groups: ["system:nodes", "system:authenticated"]}
- name: $USER sets the location of $NODE
  patch: /api/v1/nodes/$NODE
  change: {metadata: {labels: {topology.kubernetes.io/region: us-west-2, topology.kubernetes.io/zone: us-west-2a}}}
  as: {user: $USER, groups: ["system:authenticated"]}
  with: [{USER: labeller, NODE: x1}, {USER: labeller, NODE: c1}, {USER: "system:serviceaccount:kube-system:node-controller", NODE: x1}]
- name: an administrator registers a node with its region
  create: node
  change: {metadata: {labels: {topology.kubernetes.io/region: us-west-2}}}
- name: an administrator removes a region label
  patch: /api/v1/nodes/c1
  change: {metadata: {labels: {topology.kubernetes.io/region: null}}}
- name: an administrator sets a label that a Region selects
  patch: /api/v1/nodes/x1
  change: {metadata: {labels: {example.com/lab: "yes"}}}
