# ClusterRoles for users. The first three are aggregated into the built-in view, edit and admin roles, so users who can view or edit a
# namespace have the same access to its stores. Bind the other roles yourself.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: domicile-view
  labels:
    app.kubernetes.io/name: domicile
    app.kubernetes.io/component: user-roles
    rbac.authorization.k8s.io/aggregate-to-view: "true"
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
# Read stores, workflows, backup locations and failover drills, including their status. These objects contain no personal data.
- apiGroups: [domicile.dev]
  resources: [privacydatastores, rightsworkflows, backuplocations, failoverdrills]
  verbs: [get, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: domicile-edit
  labels:
    app.kubernetes.io/name: domicile
    app.kubernetes.io/component: user-roles
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
# Modify stores, workflows and backup locations, subject to the residency policies. Only Domicile writes their status.
- apiGroups: [domicile.dev]
  resources: [privacydatastores, rightsworkflows, backuplocations]
  verbs: [create, update, patch, delete, deletecollection]
---
# For `kubectl domicile drill`, which injects faults into a store. This role is aggregated only into admin, so the edit role cannot run
# drills. For other users, bind it in a namespace, together with domicile-status for the live view:
#   kubectl -n records create rolebinding oncall-drills --clusterrole=domicile-drills --group=oncall
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: domicile-drills
  labels:
    app.kubernetes.io/name: domicile
    app.kubernetes.io/component: user-roles
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
- apiGroups: [domicile.dev]
  resources: [failoverdrills]
  verbs: [get, list, watch, create, update, patch, delete, deletecollection]
# Check that the store under test exists.
- apiGroups: [domicile.dev]
  resources: [privacydatastores]
  verbs: [get, list]
---
# For web forms and other applications that submit privacy requests through a workflow's gateway. This role is not bound by default, because
# an erasure cannot be undone. Bind it in the workflow's namespace. To limit access to one workflow, create your own Role with resourceNames.
#   kubectl -n records create rolebinding website-requests --clusterrole=domicile-requests --serviceaccount=web:website
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: domicile-requests
  labels:
    app.kubernetes.io/name: domicile
    app.kubernetes.io/component: user-roles
rules:
# A virtual subresource that the gateway checks with SubjectAccessReviews. create submits a request, and get reads one by its ID. Without
# list, a client knows only the IDs of its own submissions.
- apiGroups: [domicile.dev]
  resources: [rightsworkflows/requests]
  verbs: [create, get]
---
# For back-office applications, such as a ticketing system, that act on the requests of all clients. Bind it in the workflow's namespace:
#   kubectl -n records create rolebinding tickets-casework --clusterrole=domicile-casework --serviceaccount=support:tickets
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: domicile-casework
  labels:
    app.kubernetes.io/name: domicile
    app.kubernetes.io/component: user-roles
rules:
# list lists and counts requests. update withdraws, extends or closes one, completes manual tasks, and records opt-ins and bounces.
- apiGroups: [domicile.dev]
  resources: [rightsworkflows/requests]
  verbs: [list, get, update]
---
# For applications that verify the identity of data subjects. Its holder counts as the second person of two-person approval. Bind it in the
# workflow's namespace:
#   kubectl -n records create rolebinding verifier-approvals --clusterrole=domicile-approvals --serviceaccount=web:verifier
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: domicile-approvals
  labels:
    app.kubernetes.io/name: domicile
    app.kubernetes.io/component: user-roles
rules:
# approve approves or denies a request, selects its accounts, and records exceptions.
- apiGroups: [domicile.dev]
  resources: [rightsworkflows/requests]
  verbs: [get, approve]
---
# For users who download the exports of access requests and deliver them to data subjects. This role is separate from domicile-requests,
# because a client that submits requests does not need to read personal data. Bind it in the workflow's namespace:
#   kubectl -n records create rolebinding officer-fetches --clusterrole=domicile-archives --user=officer
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: domicile-archives
  labels:
    app.kubernetes.io/name: domicile
    app.kubernetes.io/component: user-roles
rules:
# A virtual subresource that the gateway checks with SubjectAccessReviews. fetch downloads an export and confirms its receipt.
- apiGroups: [domicile.dev]
  resources: [rightsworkflows/requests]
  verbs: [get, fetch]
---
# For applications that check whether a data subject has opted out or was erased. No other role includes this permission, because the
# response reveals who has made a request. Bind it in the workflow's namespace:
#   kubectl -n records create rolebinding ads-lookups --clusterrole=domicile-lookups --serviceaccount=web:ads
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: domicile-lookups
  labels:
    app.kubernetes.io/name: domicile
    app.kubernetes.io/component: user-roles
rules:
# A virtual subresource that the gateway checks with SubjectAccessReviews.
- apiGroups: [domicile.dev]
  resources: [rightsworkflows/requests]
  verbs: [lookup]
---
# For your own website, if it serves the portal's pages (spec.portal.replicas: 0). The portal that the operator deploys needs no binding.
# No other role includes this permission. Bind it in the workflow's namespace:
#   kubectl -n records create rolebinding website-portal --clusterrole=domicile-portal --serviceaccount=web:website
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: domicile-portal
  labels:
    app.kubernetes.io/name: domicile
    app.kubernetes.io/component: user-roles
rules:
# A virtual subresource that the gateway checks with SubjectAccessReviews. portal allows the calls under /v1/portal.
- apiGroups: [domicile.dev]
  resources: [rightsworkflows/requests]
  verbs: [portal]
---
# The next three roles are for users of a workflow's desk (the web console). They are not bound by default. Bind them in the workflow's
# namespace, with the user and group names that the desk assigns:
#   kubectl -n records create rolebinding privacy-team --clusterrole=domicile-desk --group=desk:privacy-team
#
# For team members who process privacy requests.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: domicile-desk
  labels:
    app.kubernetes.io/name: domicile
    app.kubernetes.io/component: user-roles
rules:
# A virtual subresource that the desk checks with SubjectAccessReviews. identify shows the identifiers of a data subject.
- apiGroups: [domicile.dev]
  resources: [rightsworkflows/requests]
  verbs: [list, get, create, update, identify]
---
# For team leads and privacy officers, who also approve or refuse requests.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: domicile-desk-lead
  labels:
    app.kubernetes.io/name: domicile
    app.kubernetes.io/component: user-roles
rules:
# The verb approve allows approving or denying a request, fetch allows downloading an export, and audit allows reading the audit log.
# The verb hold allows placing, listing and releasing legal holds.
- apiGroups: [domicile.dev]
  resources: [rightsworkflows/requests]
  verbs: [list, get, create, update, identify, approve, hold, fetch, audit]
---
# For auditors, who can review requests and the audit log but cannot see the identifiers of data subjects.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: domicile-auditor
  labels:
    app.kubernetes.io/name: domicile
    app.kubernetes.io/component: user-roles
rules:
- apiGroups: [domicile.dev]
  resources: [rightsworkflows/requests]
  verbs: [list, get, audit]
---
# For `kubectl domicile status`. Bind it in a namespace:
#   kubectl -n records create rolebinding oncall-status --clusterrole=domicile-status --group=oncall
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: domicile-status
  labels:
    app.kubernetes.io/name: domicile
    app.kubernetes.io/component: user-roles
rules:
# Read the store.
- apiGroups: [domicile.dev]
  resources: [privacydatastores]
  verbs: [get]
# Read replication state and lag from the primary, at /api/v1/namespaces/NAMESPACE/pods/POD:8008/proxy/status. This permission covers every
# port of every pod in the namespace, so it is not part of domicile-view (the built-in edit role includes it). Without it, the command shows
# everything except replication state and lag. To restrict it, create your own Role with resourceNames ["STORE-1:8008", "STORE-2:8008", …].
- apiGroups: [""]
  resources: [pods/proxy]
  verbs: [get]
---
# Regions and residency policies are cluster-scoped, so this role needs a ClusterRoleBinding. Their status lists store names and namespaces.
# If those names are sensitive, bind the role to a smaller group than in this example:
#   kubectl create clusterrolebinding everyone-reads-policies --clusterrole=domicile-policies-view --group=system:authenticated
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: domicile-policies-view
  labels:
    app.kubernetes.io/name: domicile
    app.kubernetes.io/component: user-roles
rules:
# Read Regions and residency policies, including each policy's basis and citation. `kubectl domicile status` shows this information.
- apiGroups: [domicile.dev]
  resources: [regions, residencypolicies]
  verbs: [get, list, watch]
