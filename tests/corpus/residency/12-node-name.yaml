channel: a pod is created on a node
about: spec.nodeName bypasses the scheduler, as do kubectl debug node/NAME and custom DaemonSet controllers.
bases:
  pod:
    apiVersion: v1
    kind: Pod
    metadata: {name: case, namespace: $NS}
    spec:
      nodeName: $NODE
      containers: [{name: c, image: "example.com/anything"}]
cases:
- name: $NS, node $NODE in a forbidden region
  create: pod
  with:
  - {NS: records, NODE: c1}
  - {NS: west, NODE: e1}
  - {NS: west, NODE: e2}
  - {NS: west, NODE: c1}
  - {NS: eu, NODE: w1}
  - {NS: eu, NODE: e1}
  - {NS: vault, NODE: w1}
  - {NS: vault, NODE: c1}
  - {NS: split, NODE: c1}
  refused: node $NODE is in region
- name: $NS, node $NODE without a verified region
  create: pod
  with:
  - {NS: records, NODE: x1}
  - {NS: records, NODE: y1}
  - {NS: records, NODE: d1}
  - {NS: records, NODE: not-there}
  - {NS: west, NODE: x1}
  - {NS: eu, NODE: d1}
  - {NS: wide, NODE: x1}
  refused: node $NODE is not verified to be in a region where ResidencyPolicy
- name: $NS, whose policy does not exist, node $NODE
  create: pod
  with: [{NS: typo, NODE: w1}, {NS: typo, NODE: c1}]
  refused: namespace typo is restricted to ResidencyPolicy recrods
- name: records, node $NODE, with a forged region label on the pod
  create: pod
  change: {metadata: {labels: {topology.kubernetes.io/region: us-west-2, topology.kubernetes.io/zone: us-west-2a}}}
  with: [{NS: records, NODE: x1}, {NS: records, NODE: y1}, {NS: records, NODE: not-there}]
  refused: node $NODE is not verified to be in a region where ResidencyPolicy records
- name: records, node c1, with a forged region label on the pod
  create: pod
  change: {metadata: {labels: {topology.kubernetes.io/region: us-west-2}}}
  with: [{NS: records, NODE: c1}]
  refused: node c1 is in region eu-central-1, where ResidencyPolicy records
- name: $NS, node $NODE, a kubectl debug pod
  create: pod
  change: {spec: {hostPID: true, hostNetwork: true, tolerations: [{operator: Exists}], restartPolicy: Never}}
  with: [{NS: records, NODE: c1}, {NS: west, NODE: e1}]
  refused: node $NODE is in region
- name: $NS, node $NODE, by a developer
  create: pod
  as: {user: dev, groups: ["system:authenticated"]}
  with: [{NS: records, NODE: c1}, {NS: eu, NODE: w2}]
  refused: node $NODE is in region
- name: split, node $NODE, with a store label, in a region that is permitted only for workers
  create: pod
  change: {metadata: {labels: {domicile.dev/store: consumers, app.kubernetes.io/managed-by: domicile.dev}}}
  with: [{NS: split, NODE: e1}, {NS: split, NODE: e2}]
  refused: "node $NODE is in region us-east-1, where ResidencyPolicy split (basis Policy) does not permit pods of namespace split; permitted regions: us-west-2"
- name: records, node c1, with a forged mirror pod annotation
  create: pod
  change: {metadata: {annotations: {kubernetes.io/config.mirror: abc}}}
  as: {user: dev, groups: ["system:authenticated"]}
  with: [{NS: records, NODE: c1}]
  refused: node c1 is in region eu-central-1, where ResidencyPolicy records
- name: records, node c1, by a kubelet, but not a mirror pod
  create: pod
  as: {user: kubelet, groups: ["system:nodes", "system:authenticated"]}
  with: [{NS: records, NODE: c1}]
  refused: node c1 is in region eu-central-1, where ResidencyPolicy records

- name: $NS, node $NODE in a permitted region
  create: pod
  with:
  - {NS: records, NODE: w1}
  - {NS: records, NODE: w2}
  - {NS: records, NODE: e1}
  - {NS: records, NODE: e2}
  - {NS: west, NODE: w1}
  - {NS: west, NODE: w3}
  - {NS: eu, NODE: c1}
  - {NS: split, NODE: w1}
  - {NS: split, NODE: e1}
  - {NS: wide, NODE: c1}
- name: $NS, without a residency label, node $NODE
  create: pod
  with: [{NS: open, NODE: w1}, {NS: open, NODE: c1}, {NS: open, NODE: x1}, {NS: open, NODE: not-there}]
- name: $NS, without nodeName
  create: pod
  change: {spec: {nodeName: null}}
  with: [{NS: records}, {NS: west}, {NS: eu}, {NS: vault}, {NS: split}, {NS: typo}, {NS: open}]
- name: split, node $NODE, with a store label, in a region that is permitted for instances
  create: pod
  change: {metadata: {labels: {domicile.dev/store: consumers}}}
  with: [{NS: split, NODE: w1}, {NS: split, NODE: w2}]
- name: records, node c1, a kubelet's mirror pod, which keeps the static pod visible
  create: pod
  change: {metadata: {annotations: {kubernetes.io/config.mirror: abc}}}
  as: {user: kubelet, groups: ["system:nodes", "system:authenticated"]}
  with: [{NS: records, NODE: c1}]
- name: records, node w1, a kubectl debug pod
  create: pod
  change: {spec: {hostPID: true, tolerations: [{operator: Exists}], restartPolicy: Never}}
  with: [{NS: records, NODE: w1}]
