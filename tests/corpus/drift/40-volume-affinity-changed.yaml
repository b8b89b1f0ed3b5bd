channel: the node affinity of a volume changes
about: The node affinity of an instance's volume changes while its pod is running.
cases:
- name: the volume of $WHO matches only a node in the forbidden region
  do:
  - {patch: "/api/v1/nodes/$WHO_NODE", change: {metadata: {labels: {kubernetes.io/hostname: $N-renamed}}}}
  - {patch: "/api/v1/nodes/$N-x1", change: {metadata: {labels: {kubernetes.io/hostname: $WHO_NODE}}}}
  with: [{WHO: PRIMARY, DATA: Primary}, {WHO: STANDBY, DATA: Standby}, {WHO: FAR, DATA: Standby}]
  outside: ["$WHO"]
  words: "the volume of $WHO is on node $N-x1: region $N-abroad is not permitted for $DATA"
- name: the volume of $WHO matches a node in the forbidden region, and its own node moves there
  do:
  - {patch: "/api/v1/nodes/$N-x1", change: {metadata: {labels: {kubernetes.io/hostname: $WHO_NODE}}}}
  - {patch: "/api/v1/nodes/$WHO_NODE", change: {metadata: {labels: {topology.kubernetes.io/region: $N-abroad-1}}}}
  with: [{WHO: PRIMARY, DATA: Primary}, {WHO: STANDBY, DATA: Standby}, {WHO: FAR, DATA: Standby}]
  outside: ["$WHO"]
  words: "$WHO is on node $WHO_NODE: region $N-abroad is not permitted for $DATA"
# Not violations.
- name: the volume of $WHO also matches a node in the forbidden region
  do:
  - {patch: "/api/v1/nodes/$N-x1", change: {metadata: {labels: {kubernetes.io/hostname: $WHO_NODE}}}}
  with: [{WHO: PRIMARY}, {WHO: STANDBY}, {WHO: FAR}]
- name: the volume of $WHO matches no node
  do:
  - {patch: "/api/v1/nodes/$WHO_NODE", change: {metadata: {labels: {kubernetes.io/hostname: $N-renamed}}}}
  with: [{WHO: PRIMARY}, {WHO: STANDBY}, {WHO: FAR}]
