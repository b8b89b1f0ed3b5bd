# Rejects a PrivacyDataStore whose placement is not permitted by its ResidencyPolicy.
#
# The operator repeats this check in every reconciliation (src/operator/store/validate.rs) and reports the same messages. Removing this
# admission policy changes when users see the error, but not where data is placed.
#
# The following are admitted and left to the operator:
# - A store whose policy does not exist yet, because GitOps tools may apply objects in any order. No instances are created until the policy
#   exists.
# - Checks that need the policy's status while that status is out of date: permits by jurisdiction, the comparison with the namespace's
#   policy, and the choice of the local entry in spec.clusters.
# - Deletions, changes to metadata (finalizers, labels) or status, and any change to an object that is being deleted. A store that no longer
#   complies with its policy must never get stuck.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: domicile-placement
  labels:
    app.kubernetes.io/name: domicile
    app.kubernetes.io/component: admission
spec:
  # The operator checks anything that this policy cannot evaluate. With Fail, every update of a store, including finalizer removal, would be
  # rejected while the API server does not know the ResidencyPolicy kind.
  failurePolicy: Ignore
  paramKind:
    apiVersion: domicile.dev/v1alpha1
    kind: ResidencyPolicy
  matchConstraints:
    resourceRules:
    - apiGroups: [domicile.dev]
      apiVersions: ["*"]
      operations: [CREATE, UPDATE]
      resources: [privacydatastores]
  matchConditions:
  - name: spec-is-new
    expression: >-
      oldObject == null || (object.spec != oldObject.spec && !has(object.metadata.deletionTimestamp))
  # The binding passes every ResidencyPolicy as a parameter. Only the one that the store refers to applies.
  - name: is-the-store-s-policy
    expression: object.spec.residencyPolicyRef.name == params.metadata.name
  variables:
  # Variables are evaluated lazily. The expensive ones, which build the message, are evaluated only for a rejection.
  - name: labels
    expression: "has(namespaceObject.metadata.labels) ? namespaceObject.metadata.labels : {}"
  - name: wanted
    expression: "has(params.spec.namespaces) && has(params.spec.namespaces.matchLabels) ? params.spec.namespaces.matchLabels : {}"
  - name: namespaceMayUse
    expression: variables.wanted.all(k, k in variables.labels && variables.labels[k] == variables.wanted[k])
  - name: statusIsCurrent
    expression: >-
      has(params.status) && has(params.status.observedGeneration)
      && params.status.observedGeneration >= params.metadata.generation
  # The namespace's policy is the upper limit for every policy that is used in the namespace. In status.within, the operator lists the
  # policies that permit at least as much as this one.
  - name: ceiling
    expression: "'domicile.dev/residency' in variables.labels ? variables.labels['domicile.dev/residency'] : params.metadata.name"
  - name: beyondCeiling
    expression: >-
      variables.ceiling != params.metadata.name && variables.statusIsCurrent
      && !(has(params.status.within) && variables.ceiling in params.status.within)
  # A multi-cluster store has a placement for each cluster, and each cluster has its own policies. So only the local one is checked.
  - name: clusters
    expression: "has(object.spec.clusters) ? object.spec.clusters : []"
  - name: local
    expression: >-
      variables.clusters.filter(c, size(variables.clusters) == 1
      || (has(params.status) && has(params.status.cluster) && c.name == params.status.cluster))
  - name: placement
    expression: "has(object.spec.placement) ? object.spec.placement : size(variables.local) > 0 ? variables.local[0].placement : []"
  # Only the cluster with the lowest firstInstance needs a region that permits a primary.
  - name: needsPrimary
    expression: >-
      has(object.spec.placement) || variables.local.exists(l, variables.clusters.all(c,
      (has(c.firstInstance) ? c.firstInstance : 1) >= (has(l.firstInstance) ? l.firstInstance : 1)))
  # Any instance can become a standby, unless it is the only instance.
  - name: data
    expression: >-
      size(variables.clusters) > 1 || size(variables.placement) > 1 || variables.placement.exists(p, p.instances > 1)
      ? 'Standby' : 'Primary'
  - name: spelt
    expression: "params.spec.permits.filter(p, p.data == variables.data && has(p.regions)).map(p, p.regions)"
  - name: speltPrimary
    expression: "params.spec.permits.filter(p, p.data == 'Primary' && has(p.regions)).map(p, p.regions)"
  # The regions to which the operator resolved the permitted jurisdictions.
  - name: resolved
    expression: "variables.statusIsCurrent && has(params.status.permits) ? params.status.permits.filter(p, p.data == variables.data && has(p.regions)).map(p, p.regions) : []"
  - name: resolvedPrimary
    expression: "variables.statusIsCurrent && has(params.status.permits) ? params.status.permits.filter(p, p.data == 'Primary' && has(p.regions)).map(p, p.regions) : []"
  # True if the list of permitted regions is complete: the policy uses no jurisdictions, or all of them are resolved.
  - name: known
    expression: "variables.statusIsCurrent || !params.spec.permits.exists(p, p.data == variables.data && has(p.jurisdictions) && size(p.jurisdictions) > 0)"
  - name: knownPrimary
    expression: "variables.statusIsCurrent || !params.spec.permits.exists(p, p.data == 'Primary' && has(p.jurisdictions) && size(p.jurisdictions) > 0)"
  - name: refused
    expression: >-
      variables.known
      ? variables.placement.map(p, p.region).filter(r, !(variables.spelt + variables.resolved).exists(l, r in l))
      : []
  - name: mayBePrimary
    expression: >-
      !variables.knownPrimary || !variables.needsPrimary
      || variables.placement.exists(p, (variables.speltPrimary + variables.resolvedPrimary).exists(l, p.region in l))
  # The permitted regions without duplicates: the resolved regions, plus listed regions that have no Region object yet.
  - name: permitted
    expression: >-
      (size(variables.resolved) > 0 ? variables.resolved[0] : [])
      + (size(variables.spelt) > 0 ? variables.spelt[0].filter(r, !variables.resolved.exists(l, r in l)) : [])
  - name: permittedPrimary
    expression: >-
      (size(variables.resolvedPrimary) > 0 ? variables.resolvedPrimary[0] : [])
      + (size(variables.speltPrimary) > 0 ? variables.speltPrimary[0].filter(r, !variables.resolvedPrimary.exists(l, r in l)) : [])
  # CEL has no sort function before Kubernetes 1.34. The rank of an item is the number of smaller items, and each position takes the item
  # with that rank. The items are distinct, so their indexes enumerate the positions.
  - name: ranks
    expression: variables.permitted.map(x, size(variables.permitted.filter(y, y < x)))
  - name: ranksPrimary
    expression: variables.permittedPrimary.map(x, size(variables.permittedPrimary.filter(y, y < x)))
  - name: list
    expression: >-
      size(variables.permitted) == 0 ? 'nowhere' : variables.permitted.map(x,
      variables.permitted[variables.ranks.indexOf(variables.permitted.indexOf(x))]).join(', ')
  - name: listPrimary
    expression: >-
      size(variables.permittedPrimary) == 0 ? 'nowhere' : variables.permittedPrimary.map(x,
      variables.permittedPrimary[variables.ranksPrimary.indexOf(variables.permittedPrimary.indexOf(x))]).join(', ')
  - name: keys
    expression: variables.wanted.map(k, k)
  - name: keyRanks
    expression: variables.keys.map(x, size(variables.keys.filter(y, y < x)))
  - name: sortedKeys
    expression: variables.keys.map(x, variables.keys[variables.keyRanks.indexOf(variables.keys.indexOf(x))])
  # The API server discards a message that contains a line break.
  - name: basis
    expression: >-
      'basis ' + params.spec.basis + (has(params.spec.citation) && size(params.spec.citation) > 0
      ? ': ' + params.spec.citation.replace('\n', ' ') : '')
  - name: refusals
    expression: >-
      (variables.beyondCeiling ? ['ResidencyPolicy ' + params.metadata.name + ' permits more than ResidencyPolicy '
      + variables.ceiling + ', which is the limit for namespace ' + namespaceObject.metadata.name
      + ' (set by its label domicile.dev/residency): use ' + variables.ceiling
      + ', or a policy that is at least as strict'] : [])
      + variables.refused.map(r, 'region ' + r + ' is not permitted for ' + variables.data + ' by ResidencyPolicy '
      + params.metadata.name + ' (' + variables.basis + '); permitted for ' + variables.data + ': ' + variables.list)
      + (variables.mayBePrimary ? [] : ['ResidencyPolicy ' + params.metadata.name
      + " does not permit a primary in any region of the store's placement; permitted for Primary: " + variables.listPrimary])
  - name: text
    expression: variables.refusals.join('; ')
  validations:
  - expression: variables.namespaceMayUse
    reason: Forbidden
    message: this namespace may not use this ResidencyPolicy
    messageExpression: >-
      'namespace ' + namespaceObject.metadata.name + ' may not use ResidencyPolicy ' + params.metadata.name
      + ': the policy is restricted to namespaces labeled ' + variables.sortedKeys.map(k,
      k + '=' + variables.wanted[k]).join(', ')
  - expression: "!variables.namespaceMayUse || (!variables.beyondCeiling && size(variables.refused) == 0 && variables.mayBePrimary)"
    reason: Forbidden
    message: the placement includes a region that the ResidencyPolicy does not permit
    # The API server discards a message that is longer than 5 kB (bytes, not characters).
    messageExpression: >-
      size(bytes(variables.text)) <= 4000 ? variables.text : variables.text.substring(0, [4000, 3000, 2000, 1300, 1000]
      .filter(n, n <= size(variables.text) && size(bytes(variables.text.substring(0, n))) <= 4000)[0]) + ' ...'
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: domicile-placement
  labels:
    app.kubernetes.io/name: domicile
    app.kubernetes.io/component: admission
spec:
  policyName: domicile-placement
  validationActions: [Deny]
  paramRef:
    selector: {}
    parameterNotFoundAction: Allow
