# Rejects the deletion of a ResidencyPolicy or Region that is in use. The deletion succeeds once nothing refers to the object. A finalizer
# is not used, because a pending deletion cannot be canceled, it would block cluster teardown if Domicile is removed first, and the operator
# would need write access to objects that only users should modify.
#
# The object can still be deleted if this admission policy is not installed, or before the operator has counted a new reference. Everything
# that the object permitted is then no longer permitted: stores stop adding instances and report why, and pods are not bound.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: domicile-protection
  labels:
    app.kubernetes.io/name: domicile
    app.kubernetes.io/component: admission
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
    - apiGroups: [domicile.dev]
      apiVersions: ["*"]
      operations: [DELETE]
      resources: [residencypolicies, regions]
  variables:
  - name: users
    expression: "has(oldObject.status) && has(oldObject.status.usedBy) ? oldObject.status.usedBy : 0"
  validations:
  - expression: variables.users == 0
    reason: Forbidden
    message: a ResidencyPolicy or Region cannot be deleted while it is in use
    messageExpression: >-
      request.kind.kind + ' ' + oldObject.metadata.name + ' is in use (status.usedBy: ' + string(variables.users) + '): '
      + (request.kind.kind == 'Region'
      ? 'before you delete it, remove it from the policies, stores and workflows that refer to it'
      : 'before you delete it, delete the stores and workflows that refer to it or move them to another policy, '
      + 'and remove it from the domicile.dev/residency label of all namespaces')
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: domicile-protection
  labels:
    app.kubernetes.io/name: domicile
    app.kubernetes.io/component: admission
spec:
  policyName: domicile-protection
  validationActions: [Deny]
---
# Narrowing a ResidencyPolicy is allowed, but returns a warning that describes the effect. After the change, the policy's Respected
# condition lists the violations.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: domicile-narrowing
  labels:
    app.kubernetes.io/name: domicile
    app.kubernetes.io/component: admission
spec:
  failurePolicy: Ignore
  matchConstraints:
    resourceRules:
    - apiGroups: [domicile.dev]
      apiVersions: ["*"]
      operations: [UPDATE]
      resources: [residencypolicies]
  matchConditions:
  - name: in-use
    expression: has(oldObject.status) && has(oldObject.status.usedBy) && oldObject.status.usedBy > 0
  - name: permits-are-new
    expression: object.spec.permits != oldObject.spec.permits
  variables:
  # Removing the Export entry lifts a restriction.
  - name: lost
    expression: >-
      oldObject.spec.permits.filter(o, (o.data != 'Export' || object.spec.permits.exists(n, n.data == o.data))
      && !object.spec.permits.exists(n, n.data == o.data
      && (!has(o.regions) || o.regions.all(r, has(n.regions) && r in n.regions))
      && (!has(o.jurisdictions) || o.jurisdictions.all(j, has(n.jurisdictions) && j in n.jurisdictions)))).map(o, o.data)
  # The existing data copies, as published by the operator, that would violate the new spec.
  - name: hit
    expression: >-
      has(oldObject.status.copies) ? oldObject.status.copies.filter(c, !object.spec.permits.exists(n, n.data == c.data
      && ((has(n.regions) && c.region in n.regions)
      || (has(n.jurisdictions) && has(c.jurisdictions) && c.jurisdictions.exists(j, j in n.jurisdictions))))) : []
  - name: words
    expression: >-
      size(variables.hit) == 0 ? '' : '; no longer permitted: '
      + variables.hit.map(c, c.data + ' in ' + c.region + ' for ' + c.names.join(', ')
      + (c.stores > size(c.names) ? ' and ' + string(int(c.stores) - size(c.names)) + ' more' : '')).join('; ')
  - name: text
    expression: >-
      'ResidencyPolicy ' + object.metadata.name + ' now permits fewer locations for ' + variables.lost.join(', ')
      + ' and is in use (status.usedBy: ' + string(oldObject.status.usedBy) + ')' + variables.words
      + '; to list the violations, run: kubectl domicile explain policy ' + object.metadata.name
  validations:
  - expression: size(variables.lost) == 0
    reason: Forbidden
    message: this change removes permitted locations from a ResidencyPolicy that is in use
    # The API server discards a message that is longer than 5 kB (bytes, not characters).
    messageExpression: >-
      size(bytes(variables.text)) <= 4000 ? variables.text : variables.text.substring(0, [4000, 3000, 2000, 1300, 1000]
      .filter(n, n <= size(variables.text) && size(bytes(variables.text.substring(0, n))) <= 4000)[0]) + ' ...'
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: domicile-narrowing
  labels:
    app.kubernetes.io/name: domicile
    app.kubernetes.io/component: admission
spec:
  policyName: domicile-narrowing
  validationActions: [Warn]
---
# Warns about permits that Domicile cannot enforce completely. The policy's Enforceable condition has the same messages.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: domicile-unenforceable
  labels:
    app.kubernetes.io/name: domicile
    app.kubernetes.io/component: admission
spec:
  failurePolicy: Ignore
  matchConstraints:
    resourceRules:
    - apiGroups: [domicile.dev]
      apiVersions: ["*"]
      operations: [CREATE, UPDATE]
      resources: [residencypolicies]
  matchConditions:
  - name: permits-are-new
    expression: oldObject == null || object.spec.permits != oldObject.spec.permits
  validations:
  - expression: object.spec.permits.all(p, p.data != 'Snapshot')
    message: "the Snapshot permit is not enforced: Domicile creates no volume snapshots, and cannot locate those of other tools"
  - expression: object.spec.permits.all(p, p.data != 'Export')
    message: >-
      the Export permit restricts only where gateways and the desk serve exports: a stored export follows the policy of the
      ledger's store, and Domicile cannot check where a downloaded export goes
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: domicile-unenforceable
  labels:
    app.kubernetes.io/name: domicile
    app.kubernetes.io/component: admission
spec:
  policyName: domicile-unenforceable
  validationActions: [Warn]
