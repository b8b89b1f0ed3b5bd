apiVersion: v1
kind: ServiceAccount
metadata:
  name: domicile-operator
  namespace: domicile-system
  labels:
    app.kubernetes.io/name: domicile
    app.kubernetes.io/instance: domicile
    app.kubernetes.io/component: operator
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: domicile-operator
  labels:
    app.kubernetes.io/name: domicile
    app.kubernetes.io/instance: domicile
    app.kubernetes.io/component: operator
# The rules use no wildcards and grant only what the code uses. tests/manifests/packaging checks them against a list.
rules:
# Watch and read stores. patch manages the finalizer that delays deletion until the volumes are handled, and removes action annotations
# (promote, accept-data-loss) after they are processed.
- apiGroups: [domicile.dev]
  resources: [privacydatastores]
  verbs: [get, list, watch, patch]
# Watch and read workflows. patch manages the finalizer that delays deletion until all requests are closed, and removes the accept-lost-keys
# annotation after it is processed.
- apiGroups: [domicile.dev]
  resources: [rightsworkflows]
  verbs: [get, list, watch, patch]
# Watch and read backup locations. Only users modify them.
- apiGroups: [domicile.dev]
  resources: [backuplocations]
  verbs: [get, list, watch]
# Watch failover drills, so that the operator can report their progress, or report that drills are disabled. The permissions to run a drill
# are in a separate ClusterRole, domicile-operator-drills.
- apiGroups: [domicile.dev]
  resources: [failoverdrills]
  verbs: [get, list, watch]
# Watch the Regions that stores and workflows refer to. Only users modify them.
- apiGroups: [domicile.dev]
  resources: [regions]
  verbs: [list, watch]
# Watch residency policies. Kubernetes also requires get on a ResidencyPolicy to use it as the parameter of an admission policy binding.
- apiGroups: [domicile.dev]
  resources: [residencypolicies]
  verbs: [get, list, watch]
# Update the status of Domicile's resources. The operator also delegates the permission on store status to instances (see roles below).
- apiGroups: [domicile.dev]
  resources: [privacydatastores/status, rightsworkflows/status, failoverdrills/status, backuplocations/status, regions/status, residencypolicies/status]
  verbs: [patch]
# Child objects of a store or workflow set blockOwnerDeletion in their owner reference. With the OwnerReferencesPermissionEnforcement
# admission plugin, that requires update on the owner's finalizers. Adopting an object then also requires delete on its kind.
- apiGroups: [domicile.dev]
  resources: [privacydatastores/finalizers, rightsworkflows/finalizers]
  verbs: [update]
# Watch nodes to determine their region. patch sets the label node-restriction.kubernetes.io/domicile-region on verified nodes.
- apiGroups: [""]
  resources: [nodes]
  verbs: [list, watch, patch]
# Check whether Karpenter is waiting to replace a node that runs an instance. The rule has no effect in a cluster without Karpenter.
- apiGroups: [karpenter.sh]
  resources: [nodeclaims]
  verbs: [get, list, watch]
# Read namespace labels, which determine the policies that a store may use.
- apiGroups: [""]
  resources: [namespaces]
  verbs: [get, list, watch]
# Check whether a StorageClass provisions volumes before their pods are scheduled, and whether it allows volume expansion. list finds the
# default StorageClass.
- apiGroups: [storage.k8s.io]
  resources: [storageclasses]
  verbs: [get, list, watch]
# Check whether the admission policies that enforce residency for pods are installed.
- apiGroups: [admissionregistration.k8s.io]
  resources: [validatingadmissionpolicies]
  verbs: [list, watch]
# Manage one binding per ResidencyPolicy, which restricts pods in the namespaces labeled with that policy. RBAC cannot limit this rule to
# those bindings. The operator writes only domicile-binding.POLICY and domicile-unknown-residency, and deletes only bindings that have its
# own label.
- apiGroups: [admissionregistration.k8s.io]
  resources: [validatingadmissionpolicybindings]
  verbs: [list, watch, create, patch, delete]
# Manage instance pods, and delete workflow pods that violate the residency policy. patch is used only to mark busy workers, so that
# Kubernetes removes idle workers first, and to make the kubelet refresh an instance's mounted files immediately.
- apiGroups: [""]
  resources: [pods]
  verbs: [get, list, watch, create, patch, delete]
# Manage instance PVCs. patch expands a PVC and marks the PVC of the most recent primary. A PVC is deleted only if spec.deletionPolicy
# requires it, or if its volume is lost and the other instances hold every commit.
- apiGroups: [""]
  resources: [persistentvolumeclaims]
  verbs: [get, list, watch, create, patch, delete]
# Read the node affinity of volumes for attestations, and check whether the volume of an unschedulable pod was lost with its node. The
# operator watches all volumes, because they lack its labels. patch sets the reclaim policy of a restore test's volume to Delete,
# regardless of its StorageClass.
- apiGroups: [""]
  resources: [persistentvolumes]
  verbs: [get, list, watch, patch]
# Manage certificates, application credentials, workflow keys, and the attestation signing key, which is created once in the operator's
# namespace and never changed. RBAC cannot limit this rule by label. The operator requests only Secrets with its own labels, the signing
# key, the password Secrets that stores refer to, and the key names in Secrets that workflow targets refer to. It never adopts a Secret that
# it did not create.
- apiGroups: [""]
  resources: [secrets]
  verbs: [get, list, watch, create, update, delete]
# Manage the Service of each instance, the -rw and -ro Services of each store, and the gateway Service of each workflow. An instance's
# Service is deleted with the instance.
- apiGroups: [""]
  resources: [services]
  verbs: [get, list, watch, create, patch, delete]
# Manage the endpoints of the -rw and -ro Services. The operator creates them and the primary updates them. The operator holds update only
# because RBAC requires it to hold every permission that it grants to instances.
- apiGroups: [discovery.k8s.io]
  resources: [endpointslices]
  verbs: [get, list, watch, create, patch, update, delete]
# On OpenShift, the primary needs this permission to write pod addresses to those endpoints. It has no effect on other platforms.
- apiGroups: [discovery.k8s.io]
  resources: [endpointslices/restricted]
  verbs: [create]
# Manage attestations (STORE-attestations), signed audit log checkpoints (WORKFLOW-record), the public signing keys in the operator's
# namespace, and the configuration of gateways and workers. The operator also creates the empty witness ConfigMap of a multi-instance store,
# which the instances write; it holds update only to grant it to them. delete removes the anchor of a deleted store or workflow. RBAC
# cannot limit this rule by label.
- apiGroups: [""]
  resources: [configmaps]
  verbs: [get, list, watch, create, patch, update, delete]
# Manage the ServiceAccounts of a store's instances and of a workflow's gateways, workers, desk and portal.
- apiGroups: [""]
  resources: [serviceaccounts]
  verbs: [get, list, watch, create, patch, delete]
# Allow instances to read their own store and to write its status, its -rw and -ro endpoints and its witness. Without escalate and bind, the
# operator can grant only permissions that it holds itself (privacydatastores get, list, watch; privacydatastores/status patch;
# endpointslices get, patch, update; endpointslices/restricted create; configmaps get, update).
- apiGroups: [rbac.authorization.k8s.io]
  resources: [roles, rolebindings]
  verbs: [get, list, watch, create, patch, delete]
# Limit evictions to one instance per store, one gateway, and one worker per region at a time. delete removes the budget of a worker pool
# that is no longer in the spec.
- apiGroups: [policy]
  resources: [poddisruptionbudgets]
  verbs: [get, list, watch, create, patch, delete]
# Manage the Deployments of gateways, regional worker pools, the desk and the portal.
- apiGroups: [apps]
  resources: [deployments]
  verbs: [get, list, watch, create, patch, delete]
# Scale the worker pool of each region.
- apiGroups: [apps]
  resources: [deployments/scale]
  verbs: [patch]
# Autoscale gateways by load. The autoscaler is deleted if the minimum and maximum replica counts are equal.
- apiGroups: [autoscaling]
  resources: [horizontalpodautoscalers]
  verbs: [get, list, watch, create, patch, delete]
# Restrict connections to gateways, workers, desks, portals and instances. The policies for desks, portals and instances are deleted when
# the spec no longer requires them.
- apiGroups: [networking.k8s.io]
  resources: [networkpolicies]
  verbs: [get, list, watch, create, patch, delete]
# Allow each workflow's gateway and desk to create TokenReviews and SubjectAccessReviews. These are cluster-scoped, so only a
# ClusterRoleBinding can grant them. The binding is deleted with the workflow. The operator watches only the bindings that have
# a workflow label.
- apiGroups: [rbac.authorization.k8s.io]
  resources: [clusterrolebindings]
  verbs: [get, list, watch, create, delete]
# The operator does not hold the review permissions itself, so it needs bind on this one ClusterRole. It cannot bind any other role that
# exceeds its own permissions.
- apiGroups: [rbac.authorization.k8s.io]
  resources: [clusterroles]
  resourceNames: [domicile-rights-gateway]
  verbs: [bind]
# Record the events that `kubectl describe` shows. patch increments the count of a repeated event.
- apiGroups: [events.k8s.io]
  resources: [events]
  verbs: [create, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: domicile-operator
  labels:
    app.kubernetes.io/name: domicile
    app.kubernetes.io/instance: domicile
    app.kubernetes.io/component: operator
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: domicile-operator
subjects:
- kind: ServiceAccount
  name: domicile-operator
  namespace: domicile-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: domicile-operator
  namespace: domicile-system
  labels:
    app.kubernetes.io/name: domicile
    app.kubernetes.io/instance: domicile
    app.kubernetes.io/component: operator
rules:
# Leader election. RBAC cannot restrict create by resource name, so create is a separate rule.
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  verbs: [create]
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  resourceNames: [domicile-operator]
  verbs: [get, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: domicile-operator
  namespace: domicile-system
  labels:
    app.kubernetes.io/name: domicile
    app.kubernetes.io/instance: domicile
    app.kubernetes.io/component: operator
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: domicile-operator
subjects:
- kind: ServiceAccount
  name: domicile-operator
  namespace: domicile-system
