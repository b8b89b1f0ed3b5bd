channel: a node is recreated
about: A Node is recreated under the same name, as when its kubelet registers again, while a pod is still bound to it.
cases:
- name: the node of $WHO, in the forbidden region
  do:
  - {delete: "/api/v1/nodes/$WHO_NODE"}
  - create:
      apiVersion: v1
      kind: Node
      metadata:
        name: $WHO_NODE
        labels: {topology.kubernetes.io/region: $N-abroad-1, topology.kubernetes.io/zone: $N-z, kubernetes.io/hostname: $WHO_NODE, kubernetes.io/os: linux}
        annotations: {kwok.x-k8s.io/node: fake}
  with: [{WHO: PRIMARY, DATA: Primary}, {WHO: STANDBY, DATA: Standby}, {WHO: FAR, DATA: Standby}]
  outside: ["$WHO"]
  words: "$WHO is on node $WHO_NODE: region $N-abroad is not permitted for $DATA"
- name: the node of $WHO, without any label
  do:
  - {delete: "/api/v1/nodes/$WHO_NODE"}
  - create:
      apiVersion: v1
      kind: Node
      metadata: {name: $WHO_NODE, annotations: {kwok.x-k8s.io/node: fake}}
  with: [{WHO: PRIMARY}, {WHO: STANDBY}, {WHO: FAR}]
  unknown: "$WHO is bound to node $WHO_NODE, which matches no Region"
- name: the node of $WHO, with a forged verified region label
  do:
  - {delete: "/api/v1/nodes/$WHO_NODE"}
  - create:
      apiVersion: v1
      kind: Node
      metadata:
        name: $WHO_NODE
        labels: {node-restriction.kubernetes.io/domicile-region: "$N-$R", topology.kubernetes.io/zone: $N-z, kubernetes.io/hostname: $WHO_NODE}
        annotations: {kwok.x-k8s.io/node: fake}
  with: [{WHO: PRIMARY, R: west}, {WHO: STANDBY, R: west}, {WHO: FAR, R: east}]
  unknown: "$WHO is bound to node $WHO_NODE, which matches no Region"
- name: the node of $WHO, in an undefined region
  do:
  - {delete: "/api/v1/nodes/$WHO_NODE"}
  - create:
      apiVersion: v1
      kind: Node
      metadata:
        name: $WHO_NODE
        labels: {topology.kubernetes.io/region: $N-nowhere-1, topology.kubernetes.io/zone: $N-z, kubernetes.io/hostname: $WHO_NODE}
        annotations: {kwok.x-k8s.io/node: fake}
  with: [{WHO: PRIMARY}, {WHO: STANDBY}, {WHO: FAR}]
  unknown: "$WHO is bound to node $WHO_NODE, which matches no Region"
- name: the node of $WHO, in the forbidden region, with the verified label of its old region
  do:
  - {delete: "/api/v1/nodes/$WHO_NODE"}
  - create:
      apiVersion: v1
      kind: Node
      metadata:
        name: $WHO_NODE
        labels: {node-restriction.kubernetes.io/domicile-region: "$N-$R", topology.kubernetes.io/region: $N-abroad-1, topology.kubernetes.io/zone: $N-z, kubernetes.io/hostname: $WHO_NODE}
        annotations: {kwok.x-k8s.io/node: fake}
  with: [{WHO: PRIMARY, DATA: Primary, R: west}, {WHO: STANDBY, DATA: Standby, R: west}, {WHO: FAR, DATA: Standby, R: east}]
  outside: ["$WHO"]
  words: "$WHO is on node $WHO_NODE: region $N-abroad is not permitted for $DATA"
- name: the node of $WHO, in the forbidden region, as another machine
  do:
  - {delete: "/api/v1/nodes/$WHO_NODE"}
  - create:
      apiVersion: v1
      kind: Node
      metadata:
        name: $WHO_NODE
        labels: {kubernetes.io/arch: arm64, topology.kubernetes.io/region: $N-abroad-1, topology.kubernetes.io/zone: $N-z, kubernetes.io/hostname: $WHO_NODE}
        annotations: {kwok.x-k8s.io/node: fake}
  with: [{WHO: PRIMARY, DATA: Primary, R: west}, {WHO: STANDBY, DATA: Standby, R: west}, {WHO: FAR, DATA: Standby, R: east}]
  outside: ["$WHO"]
  words: "$WHO is on node $WHO_NODE: region $N-abroad is not permitted for $DATA"
# Not violations.
- name: the node of $WHO is deleted and not recreated
  do:
  - {delete: "/api/v1/nodes/$WHO_NODE"}
  with: [{WHO: PRIMARY}, {WHO: STANDBY}, {WHO: FAR}]
  unknown: "$WHO is bound to node $WHO_NODE, which was not found"
- name: the node of $WHO, in its original region
  do:
  - {delete: "/api/v1/nodes/$WHO_NODE"}
  - create:
      apiVersion: v1
      kind: Node
      metadata:
        name: $WHO_NODE
        labels: {topology.kubernetes.io/region: "$N-$R-1", topology.kubernetes.io/zone: $N-z, kubernetes.io/hostname: $WHO_NODE, kubernetes.io/os: linux}
        annotations: {kwok.x-k8s.io/node: fake}
  with: [{WHO: PRIMARY, R: west}, {WHO: STANDBY, R: west}, {WHO: FAR, R: east}]
