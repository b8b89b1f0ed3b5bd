channel: a node comes back
about: A node's object is made anew under the same name, as a kubelet does that registers again, while its pod is still bound to it.
cases:
- name: that of $WHO, abroad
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
- name: that of $WHO, without any label
  do:
  - {delete: "/api/v1/nodes/$WHO_NODE"}
  - create:
      apiVersion: v1
      kind: Node
      metadata: {name: $WHO_NODE, annotations: {kwok.x-k8s.io/node: fake}}
  with: [{WHO: PRIMARY}, {WHO: STANDBY}, {WHO: FAR}]
  unknown: "$WHO is bound to node $WHO_NODE, which matches no Region"
- name: that of $WHO, with a forged stamp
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
- name: that of $WHO, in a region that nobody has defined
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
- name: that of $WHO, abroad, with the stamp of its old region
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
- name: that of $WHO, abroad, as another machine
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
# Lawful.
- name: that of $WHO is gone
  do:
  - {delete: "/api/v1/nodes/$WHO_NODE"}
  with: [{WHO: PRIMARY}, {WHO: STANDBY}, {WHO: FAR}]
  unknown: "$WHO is bound to node $WHO_NODE, which was not found"
- name: that of $WHO, where it was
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
