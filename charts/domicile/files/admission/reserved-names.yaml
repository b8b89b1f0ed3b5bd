# Rejects new uses of the names that Domicile reserves in PostgreSQL. This is not a rule of the CRD, because earlier releases accepted these
# names: such a store must remain editable and restorable. Its instances ignore the parameters, and its Hardened condition reports the owner.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: domicile-reserved-names
  labels:
    app.kubernetes.io/name: domicile
    app.kubernetes.io/component: admission
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
    - apiGroups: [domicile.dev]
      apiVersions: ["*"]
      operations: [CREATE, UPDATE]
      resources: [privacydatastores]
  variables:
  - name: previous
    expression: "oldObject == null ? {} : oldObject.spec.?postgres.?parameters.orValue({})"
  validations:
  - expression: object.spec.?postgres.?parameters.orValue({}).all(k, !k.startsWith('domicile.') || k in variables.previous)
    reason: Invalid
    message: "parameters that start with 'domicile.' are reserved: remove them from spec.postgres.parameters"
  - expression: oldObject != null || has(object.spec.restore) || !object.spec.?database.?owner.orValue('').startsWith('domicile_')
    reason: Invalid
    message: "role names that start with 'domicile_' are reserved: choose a different spec.database.owner"
  - expression: oldObject != null || !(object.spec.?database.?owner.orValue('') in ['public', 'none'])
    reason: Invalid
    message: "PostgreSQL reserves the role names 'public' and 'none': choose a different spec.database.owner"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: domicile-reserved-names
  labels:
    app.kubernetes.io/name: domicile
    app.kubernetes.io/component: admission
spec:
  policyName: domicile-reserved-names
  validationActions: [Deny]
