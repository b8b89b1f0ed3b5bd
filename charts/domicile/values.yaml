# Default values for the Domicile chart.

image:
  # Repository of the operator image. Store pods copy the instance manager from the same image, so the nodes that run stores must also be
  # able to pull it.
  repository: domicile
  # Image tag. Defaults to the chart's `appVersion`.
  tag: ""
  # Image digest, such as `sha256:…`. If set, `image.tag` is ignored.
  digest: ""
  # Image pull policy: `Always`, `IfNotPresent` or `Never`.
  pullPolicy: IfNotPresent

# Image pull Secrets for the operator pods, as `[{name: …}]`. Store pods use the store's `spec.postgres.imagePullSecrets` instead. Gateways
# and workers use the workflow's `spec.imagePullSecrets`, or those of the store that holds the workflow's ledger if that field is unset.
imagePullSecrets: []

# Names of the default image pull Secrets for stores and workflows that do not specify their own. The Secrets must exist in each store's
# namespace; the chart does not copy them there.
workloadPullSecrets: []

# Overrides the chart name in the names of the installed objects.
nameOverride: ""
# Overrides the entire name prefix of the installed objects. The default prefix is `RELEASE-domicile`, or only the release name if that
# already contains `domicile`.
fullnameOverride: ""

# Number of operator replicas. One is elected leader and the others are on standby. Stores keep serving even when no operator is running.
replicas: 2

# Operator log level: `off`, `error`, `warn`, `info`, `debug` or `trace`, or a `tracing` filter such as `info,kube=debug`. By default,
# Domicile logs at `info` and its libraries log less.
logLevel: ""

# Additional environment variables for the operator, in the format of a container's `env`.
extraEnv: []

proxy:
  # URL of the proxy for HTTPS requests to external systems (see docs/install/proxy.md). The operator passes the proxy settings on to stores,
  # workers and desks, so a change restarts their pods. A URL with a password is kept in Secrets.
  httpsProxy: ""
  # URL of the proxy for plain HTTP requests to external systems.
  httpProxy: ""
  # Comma-separated hosts, domains and CIDR ranges that bypass the proxy. The API server and names that end in `.svc` always bypass it.
  noProxy: ""

# PEM-encoded CA certificates that the operator, stores, workers and desks trust in addition to the public root CAs. A change restarts their
# pods.
extraCACerts: ""

workloadIdentity:
  # Backup buckets for which the operator may use its own cloud identity, as `[{namespace: …, bucket: …}]`. A bucket is `s3://NAME`,
  # `gs://NAME` or `azure://ACCOUNT/CONTAINER`, and `*` can replace either field (see docs/install/workload-identity.md).
  # If the BackupLocation sets `endpoint`, the entry needs the same `endpoint`.
  allowedBuckets: []

desk:
  # Issuer URLs of the identity providers that desks may use for single sign-on. If empty, a workflow's editor can choose any, and can
  # therefore sign in as any user (see docs/operations/threat-model.md).
  allowedIssuers: []

crds:
  # Install the CustomResourceDefinitions (CRDs) and upgrade them with the chart. Uninstalling the release keeps the CRDs, because deleting
  # them would delete every store. Disable this if you apply `crds/` with another tool.
  install: true

admission:
  # Install ValidatingAdmissionPolicies that reject requests that would violate a ResidencyPolicy (see docs/residency/policies.md). If disabled,
  # the API server accepts a store that violates its policy; the operator then creates no instances for it and reports the reason in its
  # status. The API server also no longer checks where pods are placed, who changes node labels, or whether a policy is in use when it is
  # deleted.
  enabled: true
  # Prevent a registered node from changing its own region and zone labels, or any other label that a Region uses to select nodes. Labels
  # that a node sets when it registers are still accepted.
  guardNodeLabels: true
  # Also prevent nodes from setting their own region and zone labels when they register. Enable this only if a cloud controller manager sets
  # these labels. If kubelets set them (`--node-labels` with k3s, k0s, kubeadm or Talos), no node could join the cluster.
  guardNodeRegistration: false

residency:
  # How long an instance keeps running after a change to a ResidencyPolicy or Region forbids the instance's location. The value is a
  # duration such as `10m` or `1h`. The delay gives you time to revert a mistaken change. It does not apply if the instance's node itself
  # moves to a region that is not permitted: that instance is stopped immediately.
  gracePeriod: 10m
  # Maximum percentage of stores that the operator may stop for residency violations within 15 minutes. The operator may always stop at
  # least one store. `100` removes the limit.
  mostStopped: 10
  # Label each node with its verified Region, and use that label to schedule pods. Disable this on platforms that reject the label or a node
  # affinity that names it, such as GKE Autopilot. Node labels alone must then identify each Region (see docs/residency/nodes.md).
  labelNodes: true

# Name of this Kubernetes cluster, as multi-cluster stores list it in `spec.clusters` (see docs/multi-cluster/setup.md). Leave it empty if you
# have no such stores.
cluster: ""

drills:
  # Allow FailoverDrills, which inject faults into stores (see docs/operations/failover-drills.md). If disabled, the operator has no RBAC permission to
  # start a drill and reports this in the drill's status.
  enabled: true

serviceAccount:
  # Create a ServiceAccount for the operator.
  create: true
  # Name of the operator's ServiceAccount. Defaults to a name derived from the release name, or to `default` if `serviceAccount.create` is
  # false.
  name: ""
  # Annotations for the operator's ServiceAccount.
  annotations: {}

rbac:
  # Create the operator's RBAC roles and role bindings.
  create: true
  # Create ClusterRoles for users (see docs/reference/rbac.md). `domicile-view`, `domicile-edit` and `domicile-drills` are aggregated into the
  # built-in `view`, `edit` and `admin` roles. You bind the others yourself.
  userRoles: true

flowControl:
  # Create FlowSchemas and a priority level for the operator's requests (API Priority and Fairness).
  create: true
  # The priority level's share of the API server's concurrency. The built-in levels have 245 shares in total.
  shares: 30

resources:
  requests:
    # CPU request of the operator container.
    cpu: 100m
    # Memory request of the operator container. Memory use grows with the number of stores, workflows and nodes.
    memory: 192Mi
  limits:
    # Memory limit of the operator container. There is no CPU limit by default, because throttling would only delay reconciliation.
    memory: 512Mi

podDisruptionBudget:
  # Create a PodDisruptionBudget so that evictions leave at least one operator replica running. With a single replica, the default budget
  # does not block evictions.
  create: true
  # Maximum number of operator replicas that can be evicted at the same time, as an integer or a percentage string.
  maxUnavailable: 1

service:
  # Annotations for the operator's metrics Service.
  annotations: {}

serviceMonitor:
  # Create a ServiceMonitor for the operator's metrics. Requires the Prometheus Operator CRDs.
  enabled: false
  # Scrape interval, as a Prometheus duration. Defaults to the global scrape interval of Prometheus.
  interval: ""
  # Additional labels for the ServiceMonitor, to match the `serviceMonitorSelector` of your Prometheus.
  labels: {}

prometheusRule:
  # Create a PrometheusRule with alerts for stores, residency violations, privacy requests, backups and failover drills. Requires the
  # Prometheus Operator CRDs.
  enabled: false
  # Additional labels for the PrometheusRule, to match the `ruleSelector` of your Prometheus.
  labels: {}

dashboards:
  # Create a ConfigMap with Grafana dashboards for stores and privacy requests. The Grafana sidecar discovers it by its `grafana_dashboard`
  # label.
  enabled: false
  # Additional labels for the dashboards ConfigMap.
  labels: {}

networkPolicy:
  # Create a NetworkPolicy that allows ingress to the operator only on its port for probes and metrics. Egress is not restricted unless
  # `networkPolicy.egress` is set.
  enabled: true
  # Sources that may connect to the operator's port for probes and metrics, in the format of a NetworkPolicy's `ingress.from`. If empty, all
  # sources are allowed; the port serves no secrets. Most network plugins allow kubelet probes regardless of this setting.
  from: []
  # Egress rules for the operator, in the format of a NetworkPolicy's `egress`. The operator must reach DNS, the backup buckets, store pods
  # (ports 5432 and 8008), drill pods (ports 8008 and 8443) and the API server. For the API server, use its real address and port, not those
  # of the `kubernetes` Service. If empty, all egress is allowed, because the chart cannot know the address of your API server.
  # Also allow any proxy and token endpoints that you use.
  egress: []
  # Also create NetworkPolicies for stores and drills, and allow all egress in all of the operator's policies. Enable this for namespaces
  # with a default-deny policy. Workflows have ingress policies either way (see docs/install/restricted-environments.md).
  workloads: false

# PriorityClass of the operator pods. If empty, the cluster default applies. `system-cluster-critical` is recommended.
priorityClassName: ""

# Time in seconds that an operator pod has to shut down and release leadership.
terminationGracePeriodSeconds: 30

# Node selector for the operator pods.
nodeSelector:
  kubernetes.io/os: linux

# Tolerations for the operator pods.
tolerations: []

# Affinity for the operator pods. If empty, the replicas prefer different regions, zones and nodes.
affinity: {}

# Topology spread constraints for the operator pods. Each constraint needs its own `labelSelector`; the chart does not add one.
topologySpreadConstraints: []

# Additional annotations for the operator pods.
podAnnotations: {}

# Additional labels for the operator pods.
podLabels: {}

# Omit user and group IDs from the pods of the operator, stores and workflows. Enable this on platforms that assign the IDs, such as
# OpenShift with `restricted-v2`. Set it before you create the first store, because the files on a volume belong to the user that created
# them (see docs/install/restricted-environments.md).
assignedUsers: false

# Security context of the operator pods. The defaults meet the `restricted` Pod Security Standard.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  seccompProfile:
    type: RuntimeDefault

# Security context of the operator container.
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
