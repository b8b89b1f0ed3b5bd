# Rejects a pod in a namespace labeled domicile.dev/residency=POLICY if its node is not in a region that the ResidencyPolicy permits. The
# check runs when the pod is bound: by the scheduler, by a manual Binding, or by spec.nodeName at creation.
#
# The operator publishes the permitted locations in the policy's status: the names of the nodes that are verified to be in a permitted
# region, and the region label values of those regions. From Kubernetes 1.35, the API server adds the node's region label to the request,
# and both the node name and the label must match. In earlier versions, only the node name is checked.
#
# The two admission policies in this file have no effect without a binding. The operator manages the bindings: one for each ResidencyPolicy,
# and one for namespaces whose policy does not exist (src/operator/topology/plan/admission_bindings.rs).
# src/rules/residency/binding.rs implements the same check with the same messages.
#
# A Binding does not identify the pod's owner, so a pod may be bound in any region that is permitted for Primary, Standby, Worker or
# Gateway. A pod that is created with nodeName and a store label is limited to the regions permitted for Primary or Standby.
#
# If the API server does not know the ResidencyPolicy kind (the CRD is missing, or the server has just started), it rejects every request
# that matches an admission policy with that paramKind, before it evaluates bindings and conditions. The namespace selector is therefore
# part of the admission policy itself, so that only namespaces with the residency label are affected.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: domicile-binding
  labels:
    app.kubernetes.io/name: domicile
    app.kubernetes.io/component: admission
spec:
  failurePolicy: Fail
  paramKind:
    apiVersion: domicile.dev/v1alpha1
    kind: ResidencyPolicy
  matchConstraints:
    resourceRules:
    - apiGroups: [""]
      apiVersions: [v1]
      operations: [CREATE]
      # bindings is the legacy endpoint for pods/binding.
      resources: [pods, pods/binding, bindings]
    namespaceSelector:
      matchExpressions:
      - {key: domicile.dev/residency, operator: Exists}
  matchConditions:
  - name: is-being-bound
    expression: >-
      request.resource.resource == 'bindings' || (has(request.subResource) && request.subResource == 'binding')
      || (has(dyn(object).spec.nodeName) && dyn(object).spec.nodeName != '')
  # A static pod runs even if its mirror pod is rejected. Admitting the mirror pod keeps the static pod visible.
  - name: is-no-mirror
    expression: >-
      !(has(request.userInfo.groups) && 'system:nodes' in request.userInfo.groups
      && has(object.metadata.annotations) && 'kubernetes.io/config.mirror' in object.metadata.annotations)
  variables:
  # Variables are evaluated lazily.
  - name: isPod
    expression: request.resource.resource == 'pods' && (!has(request.subResource) || request.subResource == '')
  - name: node
    expression: "variables.isPod ? dyn(object).spec.nodeName : dyn(object).target.name"
  - name: labels
    expression: "has(object.metadata.labels) ? object.metadata.labels : {}"
  # For other requests the API server does not add the node's labels, so any region label comes from the client and is not trusted.
  - name: isLabelled
    expression: >-
      'topology.kubernetes.io/region' in variables.labels && (variables.isPod || (request.resource.resource == 'pods'
      && has(dyn(object).target.kind) && dyn(object).target.kind == 'Node'))
  - name: region
    expression: "variables.isLabelled ? variables.labels['topology.kubernetes.io/region'] : ''"
  - name: kinds
    expression: >-
      variables.isPod && 'domicile.dev/store' in variables.labels ? ['Primary', 'Standby']
      : ['Primary', 'Standby', 'Worker', 'Gateway']
  # The status of an earlier generation may permit more than the current spec does.
  - name: statusIsCurrent
    expression: >-
      has(params.status) && has(params.status.observedGeneration)
      && params.status.observedGeneration >= params.metadata.generation
  - name: permits
    expression: >-
      variables.statusIsCurrent && has(params.status.permits)
      ? params.status.permits.filter(p, p.data in variables.kinds && has(p.nodeRegions)).map(p, p.nodeRegions) : []
  # The operator lists the permitted nodes by name, unless there are more than 1000.
  - name: isNamed
    expression: variables.statusIsCurrent && has(params.status.nodes)
  - name: isVerified
    expression: "!variables.isNamed || variables.node in params.status.nodes"
  - name: isElsewhere
    expression: variables.region != '' && !variables.permits.exists(l, variables.region in l)
  # The permitted regions without duplicates, merged from up to four lists (one per kind of data).
  - name: first
    expression: "size(variables.permits) > 0 ? variables.permits[0] : []"
  - name: second
    expression: "variables.first + (size(variables.permits) > 1 ? variables.permits[1].filter(r, !(r in variables.first)) : [])"
  - name: third
    expression: "variables.second + (size(variables.permits) > 2 ? variables.permits[2].filter(r, !(r in variables.second)) : [])"
  - name: permitted
    expression: "variables.third + (size(variables.permits) > 3 ? variables.permits[3].filter(r, !(r in variables.third)) : [])"
  # Sorted as in domicile-placement: the rank of an item is the number of smaller items.
  - name: ranks
    expression: variables.permitted.map(x, size(variables.permitted.filter(y, y < x)))
  - name: list
    expression: >-
      size(variables.permitted) == 0 ? 'none' : variables.permitted.map(x,
      variables.permitted[variables.ranks.indexOf(variables.permitted.indexOf(x))]).join(', ')
  # The API server discards a message that contains a line break.
  - name: basis
    expression: >-
      'basis ' + params.spec.basis + (has(params.spec.citation) && size(params.spec.citation) > 0
      ? ': ' + params.spec.citation.replace('\n', ' ') : '')
  - name: text
    expression: >-
      variables.isElsewhere
      ? 'node ' + variables.node + ' is in region ' + variables.region + ', where ResidencyPolicy '
      + params.metadata.name + ' (' + variables.basis + ') does not permit pods of namespace '
      + namespaceObject.metadata.name + '; permitted regions: ' + variables.list
      : 'node ' + variables.node + ' is not verified to be in a region where ResidencyPolicy '
      + params.metadata.name + ' (' + variables.basis + ') permits pods of namespace '
      + namespaceObject.metadata.name + '; permitted regions: ' + variables.list
      + '; for details, run kubectl domicile explain policy ' + params.metadata.name
  validations:
  - expression: variables.statusIsCurrent
    reason: Forbidden
    message: the ResidencyPolicy permits nothing until the operator has reconciled its current generation
    messageExpression: >-
      'ResidencyPolicy ' + params.metadata.name
      + ' permits nothing until the operator has reconciled its current generation: check its status'
  - expression: >-
      !variables.statusIsCurrent || (variables.isVerified && !variables.isElsewhere
      && (variables.isNamed || variables.region != ''))
    reason: Forbidden
    message: the node is not in a region that the ResidencyPolicy of this namespace permits
    # The API server discards a message that is longer than 5 kB (bytes, not characters).
    messageExpression: >-
      size(bytes(variables.text)) <= 4000 ? variables.text : variables.text.substring(0, [4000, 3000, 2000, 1300, 1000]
      .filter(n, n <= size(variables.text) && size(bytes(variables.text.substring(0, n))) <= 4000)[0]) + ' ...'
---
# Rejects all pods in a namespace whose domicile.dev/residency label refers to a ResidencyPolicy that does not exist.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: domicile-unknown-residency
  labels:
    app.kubernetes.io/name: domicile
    app.kubernetes.io/component: admission
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
    - apiGroups: [""]
      apiVersions: [v1]
      operations: [CREATE]
      resources: [pods, pods/binding, bindings]
    namespaceSelector:
      matchExpressions:
      - {key: domicile.dev/residency, operator: Exists}
  matchConditions:
  - name: is-being-bound
    expression: >-
      request.resource.resource == 'bindings' || (has(request.subResource) && request.subResource == 'binding')
      || (has(dyn(object).spec.nodeName) && dyn(object).spec.nodeName != '')
  - name: is-no-mirror
    expression: >-
      !(has(request.userInfo.groups) && 'system:nodes' in request.userInfo.groups
      && has(object.metadata.annotations) && 'kubernetes.io/config.mirror' in object.metadata.annotations)
  validations:
  - expression: "false"
    reason: Forbidden
    message: the domicile.dev/residency label of this namespace refers to a ResidencyPolicy that does not exist
    messageExpression: >-
      'namespace ' + namespaceObject.metadata.name + ' is restricted to ResidencyPolicy '
      + namespaceObject.metadata.labels['domicile.dev/residency']
      + ' (label domicile.dev/residency), which does not exist, so no pods can be scheduled; create the policy or correct the label'
