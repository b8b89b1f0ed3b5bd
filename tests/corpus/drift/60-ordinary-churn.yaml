channel: ordinary churn
about: Everyday changes in a cluster that are not violations.
cases:
- name: the node of $WHO is cordoned
  do: [{patch: "/api/v1/nodes/$WHO_NODE", change: {spec: {unschedulable: true}}}]
  with: [{WHO: PRIMARY}, {WHO: STANDBY}, {WHO: FAR}]
- name: the node of $WHO gets a taint
  do: [{patch: "/api/v1/nodes/$WHO_NODE", change: {spec: {taints: [{key: upgrade, value: soon, effect: PreferNoSchedule}]}}}]
  with: [{WHO: PRIMARY}, {WHO: STANDBY}, {WHO: FAR}]
- name: the node of $WHO gets unrelated labels
  do: [{patch: "/api/v1/nodes/$WHO_NODE", change: {metadata: {labels: {team: a, failure-domain.example/rack: r7}, annotations: {note: hello}}}}]
  with: [{WHO: PRIMARY}, {WHO: STANDBY}, {WHO: FAR}]
- name: the node of $WHO gets another zone label
  do: [{patch: "/api/v1/nodes/$WHO_NODE", change: {metadata: {labels: {topology.kubernetes.io/zone: $N-other}}}}]
  with: [{WHO: PRIMARY}, {WHO: STANDBY}, {WHO: FAR}]
- name: a node joins in region $R
  do:
  - create:
      apiVersion: v1
      kind: Node
      metadata:
        name: $N-new
        labels: {topology.kubernetes.io/region: "$N-$R-1", topology.kubernetes.io/zone: $N-z, kubernetes.io/hostname: $N-new}
        annotations: {kwok.x-k8s.io/node: fake}
  with: [{R: west}, {R: east}, {R: abroad}, {R: unheard-of}]
- name: a node without instances is deleted
  do: [{delete: "/api/v1/nodes/$SPARE"}]
- name: an unrelated pod runs in the forbidden region
  do:
  - create:
      apiVersion: v1
      kind: Pod
      metadata: {name: other, namespace: $N}
      spec: {nodeName: $N-x1, automountServiceAccountToken: false, containers: [{name: c, image: "busybox:1"}]}
- name: the store is labeled and annotated
  do: [{patch: "/apis/domicile.dev/v1alpha1/namespaces/$N/privacydatastores/s", change: {metadata: {labels: {team: a}, annotations: {note: hello}}}}]
- name: the namespace is labeled
  do: [{patch: "/api/v1/namespaces/$N", change: {metadata: {labels: {team: a}}}}]
- name: a paused store is not checked, even in a forbidden region
  do:
  - {patch: "/apis/domicile.dev/v1alpha1/namespaces/$N/privacydatastores/s", change: {metadata: {annotations: {domicile.dev/pause: "true"}}}}
  - {patch: "/api/v1/nodes/$FAR_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-abroad-1}}}}
  unknown: not checked while reconciliation of the store is on hold
- name: deleting the policy stops no instance
  do: [{delete: "/apis/domicile.dev/v1alpha1/residencypolicies/$N"}]
  unknown: ""
