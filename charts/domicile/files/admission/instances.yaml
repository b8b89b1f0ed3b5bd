# Limits a store's instances to their own part of its status. Anyone who can edit the namespace can obtain their token, and RBAC cannot
# restrict fields. The other fields decide where a primary may run, which privileges workers get, and when other stores are stopped.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: domicile-instance-status
  labels:
    app.kubernetes.io/name: domicile
    app.kubernetes.io/component: admission
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
    - apiGroups: [domicile.dev]
      apiVersions: ["*"]
      operations: [UPDATE]
      resources: [privacydatastores/status]
  matchConditions:
  - name: is-an-instance
    expression: request.userInfo.username == 'system:serviceaccount:' + request.namespace + ':' + request.name + '-instance'
  variables:
  - name: writable
    expression: "['instances', 'elsewhere', 'configuration', 'lastFailover']"
  # The fields of status.instances that the operator sets.
  - name: assigned
    expression: "['region', 'zone', 'node', 'disk', 'sharedSecret', 'mayBePrimary', 'leaving']"
  - name: statuses
    expression: "[dyn(oldObject), dyn(object)].map(o, has(o.status) ? o.status : dyn({}))"
  - name: assignments
    expression: >-
      variables.statuses.map(s, !has(s.instances) ? [] : s.instances.filter(i, variables.assigned.exists(f, f in i))
      .map(i, string(i.name) + '/' + variables.assigned.map(f, f in i ? string(i[f]) : '').join('/')))
  validations:
  - expression: >-
      variables.statuses.all(s, s.all(k, k in variables.writable
      || variables.statuses.all(other, k in other) && variables.statuses[0][k] == variables.statuses[1][k]))
    reason: Forbidden
    message: an instance can change only status.instances, status.elsewhere, status.configuration and status.lastFailover
  - expression: variables.assignments.all(list, list.all(entry, variables.assignments.all(other, entry in other)))
    reason: Forbidden
    message: only the operator can set the location and eligibility of an instance
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: domicile-instance-status
  labels:
    app.kubernetes.io/name: domicile
    app.kubernetes.io/component: admission
spec:
  policyName: domicile-instance-status
  validationActions: [Deny]
---
# Limits a store's instances to the addresses in its EndpointSlices. A policy cannot check whose addresses they are, but with the port and
# the labels fixed, they lead only from the store's own Services to PostgreSQL's port.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: domicile-instance-endpoints
  labels:
    app.kubernetes.io/name: domicile
    app.kubernetes.io/component: admission
spec:
  failurePolicy: Fail
  matchConstraints:
    objectSelector:
      matchExpressions:
      - {key: domicile.dev/store, operator: Exists}
    resourceRules:
    - apiGroups: [discovery.k8s.io]
      apiVersions: ["*"]
      operations: [UPDATE]
      resources: [endpointslices]
  matchConditions:
  - name: is-an-instance
    expression: >-
      request.userInfo.username == 'system:serviceaccount:' + request.namespace + ':'
      + oldObject.metadata.?labels[?'domicile.dev/store'].orValue('') + '-instance'
  variables:
  - name: annotations
    expression: "[dyn(oldObject), dyn(object)].map(o, has(o.metadata.annotations) ? o.metadata.annotations : dyn({}))"
  validations:
  - expression: >-
      object.?ports == oldObject.?ports && object.metadata.?labels == oldObject.metadata.?labels
      && dyn(object).metadata.?ownerReferences == dyn(oldObject).metadata.?ownerReferences
      && object.metadata.?finalizers == oldObject.metadata.?finalizers
      && variables.annotations.all(a, a.all(k, k == 'domicile.dev/term'
      || variables.annotations.all(other, k in other && other[k] == a[k])))
    reason: Forbidden
    message: an instance can change only the endpoints of an EndpointSlice and its annotation domicile.dev/term
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: domicile-instance-endpoints
  labels:
    app.kubernetes.io/name: domicile
    app.kubernetes.io/component: admission
spec:
  policyName: domicile-instance-endpoints
  validationActions: [Deny]
