# Generated from src/api by `make generate`. Don't edit.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: rightsworkflows.domicile.dev
spec:
  group: domicile.dev
  names:
    categories:
    - domicile
    kind: RightsWorkflow
    plural: rightsworkflows
    shortNames:
    - rwf
    singular: rightsworkflow
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - description: Whether gateway, workers and desk are up and as specified
      jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - description: Requests that are not finished
      jsonPath: .status.backlog.open
      name: Open
      type: integer
    - description: Requests that will miss their legal deadline as things are
      jsonPath: .status.backlog.projectedLate
      name: Late
      type: integer
    - description: The earliest legal deadline of an open request
      jsonPath: .status.backlog.nearestDeadline
      name: Next deadline
      type: string
    - description: Whether every deadline holds with the workers that are permitted
      jsonPath: .status.conditions[?(@.type=="DeadlinesFeasible")].status
      name: Feasible
      type: string
    - description: The PrivacyDataStore that keeps the requests
      jsonPath: .spec.ledgerRef.name
      name: Ledger
      priority: 1
      type: string
    - description: The ResidencyPolicy
      jsonPath: .spec.residencyPolicyRef.name
      name: Policy
      priority: 1
      type: string
    - description: Why it is or is not Ready
      jsonPath: .status.conditions[?(@.type=="Ready")].message
      name: Reason
      priority: 1
      type: string
    - description: Time since creation
      jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: >-
          RightsWorkflow takes privacy requests (deletion, access, correction, opt-out)
          in, carries each to every system that holds the person's data, and ends it only
          with proof. Requests are kept in the ledger of a PrivacyDataStore, never in this
          object.
        properties:
          spec:
            description: >-
              Which systems hold a person's data, and what it takes to erase it from all of
              them in time.
            properties:
              acceptedOmissions:
                description: >-
                  What the rules of targets leave out knowingly, as the condition RulesComplete
                  names it. Requests wait for a person as long as something is left out that is
                  neither in the rules nor here. What is here stands in the proof of each request.
                items:
                  description: Something that the rules of a target leave out, and why that may be.
                  properties:
                    because:
                      description: The same in your words, for whoever reads a proof. Never about a person.
                      maxLength: 500
                      minLength: 1
                      type: string
                      x-kubernetes-validations:
                      - message: "there are signs in it that could not be read, since the file isn't UTF-8: save it as UTF-8 (\"ANSI\" isn't), and apply it again"
                        rule: "!self.contains('\\uFFFD')"
                    omission:
                      description: "What is left out, as RulesComplete names it before the colon: audit.orders_history."
                      maxLength: 500
                      minLength: 1
                      type: string
                      x-kubernetes-validations:
                      - message: "there are signs in it that could not be read, since the file isn't UTF-8: save it as UTF-8 (\"ANSI\" isn't), and apply it again"
                        rule: "!self.contains('\\uFFFD')"
                    reason:
                      description: Why that may be.
                      enum:
                      - NobodyInIt
                      - ErasedOtherwise
                      - KeptKnowingly
                      type: string
                    target:
                      description: Name of the target.
                      maxLength: 63
                      minLength: 1
                      type: string
                      x-kubernetes-validations:
                      - message: "there are signs in it that could not be read, since the file isn't UTF-8: save it as UTF-8 (\"ANSI\" isn't), and apply it again"
                        rule: "!self.contains('\\uFFFD')"
                  required:
                  - omission
                  - reason
                  - target
                  type: object
                  x-kubernetes-validations:
                  - fieldPath: .because
                    message: "say in because why people's data may stay there, or how it is erased: it stands in the proof of each request"
                    rule: self.reason == 'NobodyInIt' || has(self.because)
                maxItems: 256
                type: array
                x-kubernetes-list-map-keys:
                - target
                - omission
                x-kubernetes-list-type: map
              desk:
                description: "The desk: a web console for the people who answer requests. Absent: there is none."
                properties:
                  certificateFrom:
                    description: "The certificate for the host of url. Absent: one of the workflow's own authority, as gateways have, which an Ingress before the desk can check by the ConfigMap WORKFLOW-gateway-ca."
                    properties:
                      secretRef:
                        description: >-
                          A Secret in the workflow's namespace with tls.crt and tls.key, such as
                          cert-manager makes.
                        properties:
                          name:
                            description: Name of the Secret.
                            maxLength: 253
                            minLength: 1
                            pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                            type: string
                        required:
                        - name
                        type: object
                    required:
                    - secretRef
                    type: object
                  lettersFrom:
                    description: "Letters of your own to the people who asked, in their languages, in place of the desk's, which are in English. Absent: the desk's."
                    properties:
                      configMapRef:
                        description: >-
                          A ConfigMap in the workflow's namespace with a key for each letter and
                          language, such as receipt.de.
                        properties:
                          name:
                            description: Name of the ConfigMap.
                            maxLength: 253
                            minLength: 1
                            pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                            type: string
                        required:
                        - name
                        type: object
                    required:
                    - configMapRef
                    type: object
                  priorityClassName:
                    description: "PriorityClass of the desk: who stays, and who is scheduled first, where there isn't room for all."
                    maxLength: 253
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: "there are signs in it that could not be read, since the file isn't UTF-8: save it as UTF-8 (\"ANSI\" isn't), and apply it again"
                      rule: "!self.contains('\\uFFFD')"
                  replicas:
                    default: 2
                    description: >-
                      How many replicas there are. With 1, nobody can work at the desk while its node
                      is down.
                    format: int32
                    maximum: 10
                    minimum: 1
                    type: integer
                  resources:
                    description: What each replica may use.
                    properties:
                      limits:
                        description: >-
                          What can't be exceeded. Set the memory limit equal to its request, or a busy
                          node may kill the pod for its memory at any time.
                        properties:
                          cpu:
                            description: "CPU: processors, for example 2, or thousandths of one, for example 250m."
                            maxLength: 32
                            x-kubernetes-int-or-string: true
                            x-kubernetes-validations:
                            - message: "not an amount of CPU: write processors, such as 2 or 0.5, or thousandths of one, such as 250m"
                              rule: >-
                                isQuantity(string(self)) && (quantity(string(self)).compareTo(quantity('0')) >=
                                0 && quantity(string(self)).compareTo(quantity('10k')) <= 0)
                          memory:
                            description: Memory, for example 512Mi or 2Gi.
                            maxLength: 32
                            x-kubernetes-int-or-string: true
                            x-kubernetes-validations:
                            - message: "not an amount of memory that anything could run with: write its unit as in 512Mi or 2Gi (512m is half a byte, 512 is 512 bytes, and 512MB isn't understood)"
                              rule: >-
                                isQuantity(string(self)) && (quantity(string(self)).compareTo(quantity('0')) ==
                                0 || quantity(string(self)).compareTo(quantity('1Mi')) >= 0)
                        type: object
                      requests:
                        description: What the scheduler sets aside.
                        properties:
                          cpu:
                            description: "CPU: processors, for example 2, or thousandths of one, for example 250m."
                            maxLength: 32
                            x-kubernetes-int-or-string: true
                            x-kubernetes-validations:
                            - message: "not an amount of CPU: write processors, such as 2 or 0.5, or thousandths of one, such as 250m"
                              rule: >-
                                isQuantity(string(self)) && (quantity(string(self)).compareTo(quantity('0')) >=
                                0 && quantity(string(self)).compareTo(quantity('10k')) <= 0)
                          memory:
                            description: Memory, for example 512Mi or 2Gi.
                            maxLength: 32
                            x-kubernetes-int-or-string: true
                            x-kubernetes-validations:
                            - message: "not an amount of memory that anything could run with: write its unit as in 512Mi or 2Gi (512m is half a byte, 512 is 512 bytes, and 512MB isn't understood)"
                              rule: >-
                                isQuantity(string(self)) && (quantity(string(self)).compareTo(quantity('0')) ==
                                0 || quantity(string(self)).compareTo(quantity('1Mi')) >= 0)
                        type: object
                    type: object
                  secondPerson:
                    description: "Request kinds that need two-person approval: a request that a staff member submits waits until another user approves it. Applies at the desk, and at the gateway to callers with the verb identify. Does not apply where a law forbids identity verification, such as opt-outs in California."
                    items:
                      description: What people ask for.
                      enum:
                      - deletion
                      - access
                      - correction
                      - opt-out
                      type: string
                    maxItems: 4
                    type: array
                    x-kubernetes-list-type: set
                  signIn:
                    description: "How people sign in. Absent: only by kubectl domicile desk, with a ServiceAccount of this namespace."
                    properties:
                      caFrom:
                        description: "Certificate authority (PEM) of the provider. Absent: the public ones."
                        properties:
                          secretKeyRef:
                            description: A key of a Secret in the workflow's namespace.
                            properties:
                              key:
                                description: Key within the Secret's data.
                                maxLength: 253
                                minLength: 1
                                pattern: ^[-._a-zA-Z0-9]+$
                                type: string
                              name:
                                description: Name of the Secret.
                                maxLength: 253
                                minLength: 1
                                pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                                type: string
                            required:
                            - key
                            - name
                            type: object
                        required:
                        - secretKeyRef
                        type: object
                      clientId:
                        description: What the provider calls the desk.
                        maxLength: 256
                        minLength: 1
                        type: string
                        x-kubernetes-validations:
                        - message: "there are signs in it that could not be read, since the file isn't UTF-8: save it as UTF-8 (\"ANSI\" isn't), and apply it again"
                          rule: "!self.contains('\\uFFFD')"
                      clientSecretFrom:
                        description: The secret by which the provider knows the desk.
                        properties:
                          secretKeyRef:
                            description: A key of a Secret in the workflow's namespace.
                            properties:
                              key:
                                description: Key within the Secret's data.
                                maxLength: 253
                                minLength: 1
                                pattern: ^[-._a-zA-Z0-9]+$
                                type: string
                              name:
                                description: Name of the Secret.
                                maxLength: 253
                                minLength: 1
                                pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                                type: string
                            required:
                            - key
                            - name
                            type: object
                        required:
                        - secretKeyRef
                        type: object
                      emailVerification:
                        description: Whether an identity provider must confirm that it verified an email address.
                        enum:
                        - Required
                        - Optional
                        type: string
                      groups:
                        description: "The groups that give rights at the desk, as the provider names them. Of a person's groups all others are left out. Absent: people have rights by their own names alone."
                        items:
                          maxLength: 128
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: "there are signs in it that could not be read, since the file isn't UTF-8: save it as UTF-8 (\"ANSI\" isn't), and apply it again"
                            rule: "!self.contains('\\uFFFD')"
                        maxItems: 16
                        type: array
                        x-kubernetes-list-type: set
                      groupsClaim:
                        default: groups
                        description: The claim with a person's groups.
                        maxLength: 256
                        minLength: 1
                        type: string
                        x-kubernetes-validations:
                        - message: "there are signs in it that could not be read, since the file isn't UTF-8: save it as UTF-8 (\"ANSI\" isn't), and apply it again"
                          rule: "!self.contains('\\uFFFD')"
                      issuer:
                        description: "The provider's address, as it writes it itself in its tokens. Give it the desk's url and /signed-in as the address to return to: https://privacy.example.com/signed-in."
                        maxLength: 1024
                        pattern: ^https://[^\s/@?#]+(/[^\s?#]*)?$
                        type: string
                        x-kubernetes-validations:
                        - message: "there are signs in it that could not be read, since the file isn't UTF-8: save it as UTF-8 (\"ANSI\" isn't), and apply it again"
                          rule: "!self.contains('\\uFFFD')"
                      prefix:
                        default: "desk:"
                        description: "What stands before names of people and groups in RoleBindings: ada@example.com is the User desk:ada@example.com there. If the API server knows the same provider, give its prefix."
                        maxLength: 128
                        minLength: 1
                        type: string
                        x-kubernetes-validations:
                        - message: "names that begin with system: are Kubernetes' own, and the provider could make anybody an administrator: choose another prefix, such as desk:"
                          rule: "!self.startsWith('system:') && !'system:'.startsWith(self)"
                        - message: "there are signs in it that could not be read, since the file isn't UTF-8: save it as UTF-8 (\"ANSI\" isn't), and apply it again"
                          rule: "!self.contains('\\uFFFD')"
                      scopes:
                        description: >-
                          The OAuth scopes to request in addition to openid. Add offline_access if the
                          provider issues refresh tokens only with that scope. Defaults to email, profile
                          and, if groups is set, groups, as far as the provider advertises them.
                        items:
                          maxLength: 256
                          minLength: 1
                          pattern: ^[!#-\[\]-~]+$
                          type: string
                        maxItems: 16
                        type: array
                        x-kubernetes-list-type: set
                      userClaim:
                        default: email
                        description: >-
                          The claim that identifies a user in RoleBindings and in the audit log. Users
                          must not be able to change its value. For Microsoft Entra ID, use oid.
                        maxLength: 256
                        minLength: 1
                        type: string
                        x-kubernetes-validations:
                        - message: "there are signs in it that could not be read, since the file isn't UTF-8: save it as UTF-8 (\"ANSI\" isn't), and apply it again"
                          rule: "!self.contains('\\uFFFD')"
                    required:
                    - clientId
                    - clientSecretFrom
                    - issuer
                    type: object
                  tolerations:
                    description: "Taints in spite of which the desk may run on a node. Residency is not among them: where the policy forbids it, nothing is tolerated."
                    items:
                      description: A taint in spite of which pods may run on a node, as in a pod's own tolerations.
                      properties:
                        effect:
                          description: What a taint does to pods that don't tolerate it.
                          enum:
                          - NoSchedule
                          - PreferNoSchedule
                          - NoExecute
                          type: string
                        key:
                          description: "Key of the taint. Absent, with the operator Exists: any."
                          maxLength: 317
                          minLength: 1
                          pattern: ^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?$
                          type: string
                        operator:
                          description: "Equal: the taint has this value. Exists: whatever its value is. Absent: Equal."
                          enum:
                          - Equal
                          - Exists
                          type: string
                        tolerationSeconds:
                          description: "How many seconds a pod stays on a node that gets the taint while it runs there. Absent: for good."
                          format: int64
                          maximum: 31536000
                          minimum: 0
                          type: integer
                        value:
                          description: Value of the taint.
                          maxLength: 63
                          pattern: ^(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?$
                          type: string
                      type: object
                      x-kubernetes-validations:
                      - message: "a toleration without a key is one of every taint: give it the operator Exists, or a key"
                        rule: has(self.key) || (has(self.operator) && self.operator == 'Exists')
                      - message: "the operator Exists takes no value: remove value, or use the operator Equal"
                        rule: "!has(self.value) || !has(self.operator) || self.operator == 'Equal'"
                      - message: "tolerationSeconds says when a pod is evicted: it needs the effect NoExecute"
                        rule: "!has(self.tolerationSeconds) || (has(self.effect) && self.effect == 'NoExecute')"
                    maxItems: 16
                    type: array
                    x-kubernetes-list-type: atomic
                  url:
                    description: "The address at which people open the desk: https:// and a host of its own, such as https://privacy.example.com. An Ingress may stand before it. Absent: the desk is reached by kubectl domicile desk alone."
                    maxLength: 268
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: "the desk needs a host of its own, and no path: write https:// and the host in lower case, as in https://privacy.example.com"
                      rule: self.matches('^https://[a-z0-9]([-a-z0-9.]*[a-z0-9])?(:[1-9][0-9]{0,4})?/?$')
                    - message: "there are signs in it that could not be read, since the file isn't UTF-8: save it as UTF-8 (\"ANSI\" isn't), and apply it again"
                      rule: "!self.contains('\\uFFFD')"
                type: object
                x-kubernetes-validations:
                - fieldPath: .url
                  message: "signIn needs url, since the identity provider sends browsers back there: say in url at which address people open the desk"
                  rule: "!has(self.signIn) || has(self.url)"
              gateway:
                default:
                  replicas:
                    max: 6
                    min: 2
                description: >-
                  The gateway, which takes requests in over HTTP and answers only when they are
                  durable.
                properties:
                  priorityClassName:
                    description: "PriorityClass of gateways: who stays, and who is scheduled first, where there isn't room for all."
                    maxLength: 253
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: "there are signs in it that could not be read, since the file isn't UTF-8: save it as UTF-8 (\"ANSI\" isn't), and apply it again"
                      rule: "!self.contains('\\uFFFD')"
                  replicas:
                    default:
                      max: 6
                      min: 2
                    description: Between how many replicas it is scaled, by its own load.
                    properties:
                      max:
                        default: 6
                        description: The most replicas.
                        format: int32
                        maximum: 100
                        minimum: 1
                        type: integer
                      min:
                        default: 2
                        description: The fewest replicas. With 1, no requests are taken in while its node is down.
                        format: int32
                        maximum: 100
                        minimum: 1
                        type: integer
                    type: object
                    x-kubernetes-validations:
                    - message: "min is greater than max: raise max, or lower min"
                      rule: self.min <= self.max
                  resources:
                    description: What each replica may use.
                    properties:
                      limits:
                        description: >-
                          What can't be exceeded. Set the memory limit equal to its request, or a busy
                          node may kill the pod for its memory at any time.
                        properties:
                          cpu:
                            description: "CPU: processors, for example 2, or thousandths of one, for example 250m."
                            maxLength: 32
                            x-kubernetes-int-or-string: true
                            x-kubernetes-validations:
                            - message: "not an amount of CPU: write processors, such as 2 or 0.5, or thousandths of one, such as 250m"
                              rule: >-
                                isQuantity(string(self)) && (quantity(string(self)).compareTo(quantity('0')) >=
                                0 && quantity(string(self)).compareTo(quantity('10k')) <= 0)
                          memory:
                            description: Memory, for example 512Mi or 2Gi.
                            maxLength: 32
                            x-kubernetes-int-or-string: true
                            x-kubernetes-validations:
                            - message: "not an amount of memory that anything could run with: write its unit as in 512Mi or 2Gi (512m is half a byte, 512 is 512 bytes, and 512MB isn't understood)"
                              rule: >-
                                isQuantity(string(self)) && (quantity(string(self)).compareTo(quantity('0')) ==
                                0 || quantity(string(self)).compareTo(quantity('1Mi')) >= 0)
                        type: object
                      requests:
                        description: What the scheduler sets aside.
                        properties:
                          cpu:
                            description: "CPU: processors, for example 2, or thousandths of one, for example 250m."
                            maxLength: 32
                            x-kubernetes-int-or-string: true
                            x-kubernetes-validations:
                            - message: "not an amount of CPU: write processors, such as 2 or 0.5, or thousandths of one, such as 250m"
                              rule: >-
                                isQuantity(string(self)) && (quantity(string(self)).compareTo(quantity('0')) >=
                                0 && quantity(string(self)).compareTo(quantity('10k')) <= 0)
                          memory:
                            description: Memory, for example 512Mi or 2Gi.
                            maxLength: 32
                            x-kubernetes-int-or-string: true
                            x-kubernetes-validations:
                            - message: "not an amount of memory that anything could run with: write its unit as in 512Mi or 2Gi (512m is half a byte, 512 is 512 bytes, and 512MB isn't understood)"
                              rule: >-
                                isQuantity(string(self)) && (quantity(string(self)).compareTo(quantity('0')) ==
                                0 || quantity(string(self)).compareTo(quantity('1Mi')) >= 0)
                        type: object
                    type: object
                  tolerations:
                    description: "Taints in spite of which gateways may run on a node. Residency is not among them: where the policy forbids it, nothing is tolerated."
                    items:
                      description: A taint in spite of which pods may run on a node, as in a pod's own tolerations.
                      properties:
                        effect:
                          description: What a taint does to pods that don't tolerate it.
                          enum:
                          - NoSchedule
                          - PreferNoSchedule
                          - NoExecute
                          type: string
                        key:
                          description: "Key of the taint. Absent, with the operator Exists: any."
                          maxLength: 317
                          minLength: 1
                          pattern: ^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?$
                          type: string
                        operator:
                          description: "Equal: the taint has this value. Exists: whatever its value is. Absent: Equal."
                          enum:
                          - Equal
                          - Exists
                          type: string
                        tolerationSeconds:
                          description: "How many seconds a pod stays on a node that gets the taint while it runs there. Absent: for good."
                          format: int64
                          maximum: 31536000
                          minimum: 0
                          type: integer
                        value:
                          description: Value of the taint.
                          maxLength: 63
                          pattern: ^(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?$
                          type: string
                      type: object
                      x-kubernetes-validations:
                      - message: "a toleration without a key is one of every taint: give it the operator Exists, or a key"
                        rule: has(self.key) || (has(self.operator) && self.operator == 'Exists')
                      - message: "the operator Exists takes no value: remove value, or use the operator Equal"
                        rule: "!has(self.value) || !has(self.operator) || self.operator == 'Equal'"
                      - message: "tolerationSeconds says when a pod is evicted: it needs the effect NoExecute"
                        rule: "!has(self.tolerationSeconds) || (has(self.effect) && self.effect == 'NoExecute')"
                    maxItems: 16
                    type: array
                    x-kubernetes-list-type: atomic
                type: object
              identifiers:
                description: "Names of what a request identifies a person by, such as customerId or email; targets use them in where and as placeholders: {customerId}. Names only, never values."
                items:
                  maxLength: 32
                  minLength: 1
                  pattern: ^[a-z][A-Za-z0-9]*$
                  type: string
                maxItems: 16
                minItems: 1
                type: array
                x-kubernetes-list-type: set
              imagePullSecrets:
                description: "Secrets in the workflow's namespace with which gateways, workers and the desk pull their image, the operator's own. None: those that the store of ledgerRef names in postgres.imagePullSecrets."
                items:
                  description: A Secret in the same namespace.
                  properties:
                    name:
                      description: Name of the Secret.
                      maxLength: 253
                      minLength: 1
                      pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                      type: string
                  required:
                  - name
                  type: object
                maxItems: 8
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
              ledgerRef:
                description: "The PrivacyDataStore, in the same namespace, that keeps the requests: they are replicated, fail over and stay in their regions as that store's data does. It can't be changed, since the requests lie there."
                properties:
                  name:
                    description: Name of the object.
                    maxLength: 63
                    minLength: 1
                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                    type: string
                required:
                - name
                type: object
                x-kubernetes-validations:
                - message: "ledgerRef can't be changed, since the requests lie in that store: make another RightsWorkflow, and delete this one when its requests are closed"
                  rule: self == oldSelf
              nobodyFound:
                default:
                  lists: Close
                  requests: Review
                description: "What becomes of a request under which no target had anything of a person: it may be a stranger's, or written otherwise than in your systems."
                properties:
                  lists:
                    default: Close
                    description: "Of those from registries and of those filed in bulk, where most people are strangers. Absent: Close."
                    enum:
                    - Review
                    - Close
                    type: string
                  requests:
                    default: Review
                    description: "Of those that people file, one by one. Absent: Review."
                    enum:
                    - Review
                    - Close
                    type: string
                type: object
              promptnessSeconds:
                default: 10
                description: "How many seconds a request should take, since people expect \"delete me\" to happen now. It never replaces the legal deadlines. For work that no deadline asks for yet, a worker is started only if everybody is done sooner by more than this, and in any case by more than its start costs, which is about a minute: a larger number keeps bursts to fewer workers."
                format: int32
                maximum: 86400
                minimum: 1
                type: integer
              regimes:
                description: >-
                  Under which laws requests are answered. Of several that apply to one request,
                  the earliest deadline and the widest deletion hold.
                items:
                  description: >-
                    A law, or a group of laws with the same clocks, whose deadlines and duties are
                    built in.
                  enum:
                  - us-ca-ccpa
                  - us-ca-delete-act
                  - eu-gdpr
                  - uk-gdpr
                  - us-va
                  - us-co
                  - br-lgpd
                  - kr-pipa
                  - us-ct
                  - us-de
                  - us-fl
                  - us-ia
                  - us-in
                  - us-ky
                  - us-md
                  - us-mn
                  - us-mt
                  - us-ne
                  - us-nh
                  - us-nj
                  - us-nv-health
                  - us-or
                  - us-ri
                  - us-tn
                  - us-tx
                  - us-ut
                  - us-wa-health
                  - ar-ley25326
                  - ca-pipeda
                  - ca-qc
                  - ch-fadp
                  - cl-ley21719
                  - co-ley1581
                  - nz-privacy
                  - sa-pdpl
                  - th-pdpa
                  - tr-kvkk
                  - tw-pdpa
                  type: string
                maxItems: 64
                minItems: 1
                type: array
                x-kubernetes-list-type: set
              residencyPolicyRef:
                description: >-
                  The ResidencyPolicy that says in which regions gateways and the desk (Gateway)
                  and workers (Worker) may run.
                properties:
                  name:
                    description: Name of the object.
                    maxLength: 63
                    minLength: 1
                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                    type: string
                required:
                - name
                type: object
              retention:
                default:
                  closedRequestsMonths: 24
                description: How long records are kept.
                properties:
                  closedRequestsMonths:
                    default: 24
                    description: "How many months the record of a closed request is kept: its dates, nature, outcome and proof. The keyed hash that keeps erased data from coming back with a restored backup is kept for good."
                    format: int32
                    maximum: 120
                    minimum: 1
                    type: integer
                type: object
              targets:
                description: >-
                  Every system that holds the person's data. A request is finished only when it
                  is done in all of them.
                items:
                  description: One system that holds personal data, and how a person is erased from it.
                  properties:
                    kafka:
                      description: How to erase from Kafka topics. For type Kafka.
                      properties:
                        brokers:
                          description: Brokers to begin with, as HOST:PORT.
                          items:
                            maxLength: 259
                            minLength: 3
                            pattern: ^[A-Za-z0-9]([-A-Za-z0-9.]*[A-Za-z0-9])?:[0-9]{1,5}$
                            type: string
                          maxItems: 16
                          minItems: 1
                          type: array
                          x-kubernetes-list-type: set
                        caFrom:
                          description: "Certificate authority (PEM) of the brokers. Absent: TLS isn't used."
                          properties:
                            secretKeyRef:
                              description: A key of a Secret in the workflow's namespace.
                              properties:
                                key:
                                  description: Key within the Secret's data.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[-._a-zA-Z0-9]+$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                                  type: string
                              required:
                              - key
                              - name
                              type: object
                          required:
                          - secretKeyRef
                          type: object
                        sasl:
                          description: "How to log in. Absent: without."
                          properties:
                            mechanism:
                              description: The mechanism that the brokers ask for.
                              enum:
                              - ScramSha512
                              - ScramSha256
                              - Plain
                              type: string
                            passwordFrom:
                              description: The user's password.
                              properties:
                                secretKeyRef:
                                  description: A key of a Secret in the workflow's namespace.
                                  properties:
                                    key:
                                      description: Key within the Secret's data.
                                      maxLength: 253
                                      minLength: 1
                                      pattern: ^[-._a-zA-Z0-9]+$
                                      type: string
                                    name:
                                      description: Name of the Secret.
                                      maxLength: 253
                                      minLength: 1
                                      pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                                      type: string
                                  required:
                                  - key
                                  - name
                                  type: object
                              required:
                              - secretKeyRef
                              type: object
                            usernameFrom:
                              description: The user's name.
                              properties:
                                secretKeyRef:
                                  description: A key of a Secret in the workflow's namespace.
                                  properties:
                                    key:
                                      description: Key within the Secret's data.
                                      maxLength: 253
                                      minLength: 1
                                      pattern: ^[-._a-zA-Z0-9]+$
                                      type: string
                                    name:
                                      description: Name of the Secret.
                                      maxLength: 253
                                      minLength: 1
                                      pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                                      type: string
                                  required:
                                  - key
                                  - name
                                  type: object
                              required:
                              - secretKeyRef
                              type: object
                          required:
                          - mechanism
                          - passwordFrom
                          - usernameFrom
                          type: object
                        topics:
                          description: Which records are a person's.
                          items:
                            description: Which records of a topic are a person's.
                            properties:
                              erasedBy:
                                description: "Tombstone: a record without value for the key, after which the topic's cleaner removes the older ones; the topic must be compacted. Retention: nothing is sent; the bytes leave with the topic's retention."
                                enum:
                                - Tombstone
                                - Retention
                                type: string
                              key:
                                description: "Key of the person's records, with a placeholder, such as \"customer-{customerId}\". A brace of the key's own is written twice: {{\"id\":{customerId}}}. For Tombstone."
                                maxLength: 256
                                minLength: 3
                                type: string
                                x-kubernetes-validations:
                                - message: "a key has one to four placeholders such as {customerId}, since it would be everybody's without; write any other brace twice: {{\"id\":{customerId}}}"
                                  rule: >-
                                    self.matches('^([^{}]|[{][{]|[}][}])*([{][a-z][A-Za-z0-9]*[}]([^{}]|[{][{]|[}][}])*){1,4}$')
                                - message: put a separator between two placeholders, or two people may share a key
                                  rule: "!self.matches('[{][a-z][A-Za-z0-9]*[}][{][^{]')"
                                - message: "there are signs in it that could not be read, since the file isn't UTF-8: save it as UTF-8 (\"ANSI\" isn't), and apply it again"
                                  rule: "!self.contains('\\uFFFD')"
                              name:
                                description: Name of the topic.
                                maxLength: 249
                                minLength: 1
                                pattern: ^[-A-Za-z0-9._]+$
                                type: string
                            required:
                            - erasedBy
                            - name
                            type: object
                            x-kubernetes-validations:
                            - message: >-
                                a topic erased by Tombstone needs the key of the person's records, and one
                                erased by Retention has none
                              rule: has(self.key) == (self.erasedBy == 'Tombstone')
                          maxItems: 32
                          minItems: 1
                          type: array
                          x-kubernetes-list-map-keys:
                          - name
                          x-kubernetes-list-type: map
                      required:
                      - brokers
                      - topics
                      type: object
                    mongodb:
                      description: How to erase from MongoDB. For type MongoDB.
                      properties:
                        caFrom:
                          description: "Certificate authority (PEM) of the server. Absent: the public ones."
                          properties:
                            secretKeyRef:
                              description: A key of a Secret in the workflow's namespace.
                              properties:
                                key:
                                  description: Key within the Secret's data.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[-._a-zA-Z0-9]+$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                                  type: string
                              required:
                              - key
                              - name
                              type: object
                          required:
                          - secretKeyRef
                          type: object
                        erase:
                          description: What is a person's.
                          items:
                            description: Which documents of a collection are a person's.
                            properties:
                              clearFields:
                                description: "Fields to remove instead of deleting the documents, where the documents must be kept. Absent: the documents are deleted."
                                items:
                                  maxLength: 255
                                  minLength: 1
                                  pattern: >-
                                    ^[ -#%-\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}][
                                    -\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]*([.][ -#%-\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}][
                                    -\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]*)*$
                                  type: string
                                maxItems: 64
                                type: array
                                x-kubernetes-list-type: set
                              collection:
                                description: Name of the collection.
                                maxLength: 255
                                minLength: 1
                                pattern: ^[ -#%-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+$
                                type: string
                              only:
                                additionalProperties:
                                  maxLength: 64
                                  x-kubernetes-int-or-string: true
                                description: "Field to value: only documents that have it there. Where a collection has several kinds of documents, this says which kind is people's: {type: customer}."
                                maxProperties: 4
                                minProperties: 1
                                type: object
                                x-kubernetes-validations:
                                - message: >-
                                    a field's name has no '$' at its beginning; those of fields within others are
                                    parted by single dots
                                  rule: >-
                                    self.all(c,
                                    c.matches('^[^.$[:cntrl:]][^.[:cntrl:]]*([.][^.$[:cntrl:]][^.[:cntrl:]]*)*$'))
                              takeOut:
                                description: "A list of several people's, such as members: the person's elements are taken out of it, and the document stays with the others. Absent: the document is deleted, or clearFields are removed."
                                maxLength: 255
                                minLength: 1
                                pattern: >-
                                  ^[ -#%-\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}][
                                  -\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]*([.][ -#%-\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}][
                                  -\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]*)*$
                                type: string
                              where:
                                additionalProperties:
                                  maxLength: 32
                                  minLength: 1
                                  pattern: ^[a-z][A-Za-z0-9]*$
                                  type: string
                                description: "Field to identifier: the documents in which every field given equals the person's identifier. Give at least one, or every document would match."
                                maxProperties: 4
                                minProperties: 1
                                type: object
                                x-kubernetes-validations:
                                - message: >-
                                    a field's name has no '$' at its beginning; those of fields within others are
                                    parted by single dots
                                  rule: >-
                                    self.all(c,
                                    c.matches('^[^.$[:cntrl:]][^.[:cntrl:]]*([.][^.$[:cntrl:]][^.[:cntrl:]]*)*$'))
                            required:
                            - collection
                            - where
                            type: object
                            x-kubernetes-validations:
                            - message: "takeOut names a list, and where a field in it that tells whose an element is: takeOut: members with where: {members.email: email}"
                              rule: "!has(self.takeOut) || self.where.exists(f, f == self.takeOut || f.startsWith(self.takeOut + '.'))"
                            - message: "takeOut and clearFields are two rules: list the collection twice, the one with takeOut last"
                              rule: "!has(self.takeOut) || !has(self.clearFields)"
                          maxItems: 64
                          minItems: 1
                          type: array
                          x-kubernetes-list-type: atomic
                        urlFrom:
                          description: "Connection URL: mongodb://USER:PASSWORD@HOST/DATABASE."
                          properties:
                            secretKeyRef:
                              description: A key of a Secret in the workflow's namespace.
                              properties:
                                key:
                                  description: Key within the Secret's data.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[-._a-zA-Z0-9]+$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                                  type: string
                              required:
                              - key
                              - name
                              type: object
                          required:
                          - secretKeyRef
                          type: object
                      required:
                      - erase
                      - urlFrom
                      type: object
                    mysql:
                      description: How to erase from MySQL or MariaDB. For type MySQL.
                      properties:
                        caFrom:
                          description: "Certificate authority (PEM) of the server. Absent: the public ones."
                          properties:
                            secretKeyRef:
                              description: A key of a Secret in the workflow's namespace.
                              properties:
                                key:
                                  description: Key within the Secret's data.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[-._a-zA-Z0-9]+$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                                  type: string
                              required:
                              - key
                              - name
                              type: object
                          required:
                          - secretKeyRef
                          type: object
                        erase:
                          description: >-
                            What is a person's. Where tables refer to each other, name each that holds
                            personal data.
                          items:
                            description: Which rows of a table are a person's.
                            properties:
                              clearColumns:
                                description: "Columns to set to NULL instead of deleting the rows, where the rows must be kept, such as orders for the tax office. Absent: the rows are deleted."
                                items:
                                  maxLength: 64
                                  minLength: 1
                                  pattern: ^[ -~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+$
                                  type: string
                                maxItems: 64
                                type: array
                                x-kubernetes-list-type: set
                              clearWith:
                                additionalProperties:
                                  maxLength: 64
                                  type: string
                                  x-kubernetes-validations:
                                  - message: "there are signs in it that could not be read, since the file isn't UTF-8: save it as UTF-8 (\"ANSI\" isn't), and apply it again"
                                    rule: "!self.contains('\\uFFFD')"
                                description: "What to write into columns of clearColumns instead of NULL, where they may not be NULL: {name: erased}. Where values may not be the same twice, {random} stands for another text in every row: {email: \"erased-{random}\"}."
                                maxProperties: 24
                                minProperties: 1
                                type: object
                              compare:
                                description: "How columns of where are compared. Absent: with the identifier as it is written, without spaces around it, and in either Unicode form; numbers and UUIDs by their value."
                                items:
                                  description: How a column is compared with an identifier.
                                  properties:
                                    column:
                                      description: A column of where.
                                      maxLength: 64
                                      minLength: 1
                                      pattern: ^[ -~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+$
                                      type: string
                                    countryCode:
                                      description: "The country whose numbers are written without one, such as \"49\": then 0151 234 is +49 151 234. Absent: only numbers with their country are compared with such."
                                      maxLength: 3
                                      minLength: 1
                                      pattern: ^[1-9][0-9]{0,2}$
                                      type: string
                                    like:
                                      description: What its values are.
                                      enum:
                                      - Exact
                                      - Text
                                      - AnyCase
                                      - Code
                                      - Telephone
                                      type: string
                                  required:
                                  - column
                                  - like
                                  type: object
                                  x-kubernetes-validations:
                                  - message: "countryCode is for columns that are compared as Telephone: remove it, or correct like"
                                    rule: "!has(self.countryCode) || self.like == 'Telephone'"
                                maxItems: 4
                                type: array
                                x-kubernetes-list-map-keys:
                                - column
                                x-kubernetes-list-type: map
                              follow:
                                additionalProperties:
                                  maxLength: 140
                                  minLength: 1
                                  pattern: >-
                                    ^([ !#-\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+|"([
                                    !#-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]|"")+")([.]([ !#-\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+|"([
                                    !#-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]|"")+"))?$
                                  type: string
                                description: "Column to table: rows that belong to a person's rows of another table, such as the tickets of their bookings: {booking_id: booking}. That table must be listed, too, and the column must refer to it."
                                maxProperties: 4
                                minProperties: 1
                                type: object
                              only:
                                additionalProperties:
                                  maxLength: 64
                                  x-kubernetes-int-or-string: true
                                description: "Column to value: only rows that have it there. Where a table has numbers of several kinds of things, this says which kind people are: {item_type: User}."
                                maxProperties: 4
                                minProperties: 1
                                type: object
                                x-kubernetes-validations:
                                - message: a column's name has 1 to 64 characters
                                  rule: self.all(c, c.matches('^[^[:cntrl:]]{1,64}$'))
                              referencedBy:
                                additionalProperties:
                                  maxLength: 140
                                  minLength: 1
                                  pattern: >-
                                    ^([ !#-\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+|"([
                                    !#-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]|"")+")([.]([ !#-\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+|"([
                                    !#-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]|"")+"))?$
                                  type: string
                                description: "Column to table: the rows that the data subject's rows of another table refer to, such as a customer's address: {address_id: customer}. The column belongs to that table, which must be listed and have a foreign key to this one. A row is kept while a row of another data subject refers to it."
                                maxProperties: 4
                                minProperties: 1
                                type: object
                              table:
                                description: "Name of the table, with its schema or database if that isn't the default: orders, or shop.orders. It is taken literally, upper and lower case included. A name with a dot or a quote in it stands in double quotes: 'shop.\"eu.orders\"'. In PostgreSQL, * in an unquoted schema name matches any text, so that tenant_*.orders applies to every tenant's schema."
                                maxLength: 140
                                minLength: 1
                                pattern: >-
                                  ^([ !#-\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+|"([
                                  !#-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]|"")+")([.]([ !#-\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+|"([
                                  !#-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]|"")+"))?$
                                type: string
                              where:
                                additionalProperties:
                                  maxLength: 32
                                  minLength: 1
                                  pattern: ^[a-z][A-Za-z0-9]*$
                                  type: string
                                description: "Column to identifier: the rows in which every column given equals the person's identifier. Give at least one, or follow, or every row would match."
                                maxProperties: 4
                                minProperties: 1
                                type: object
                                x-kubernetes-validations:
                                - message: a column's name has 1 to 64 characters
                                  rule: self.all(c, c.matches('^[^[:cntrl:]]{1,64}$'))
                            required:
                            - table
                            type: object
                            x-kubernetes-validations:
                            - messageExpression: "'table ' + self.table + ' needs where, follow or referencedBy, since every row would match without: say by which columns rows are a person\\'s'"
                              rule: has(self.where) || has(self.follow) || has(self.referencedBy)
                            - messageExpression: "'table ' + self.table + ' has a column in clearWith that clearColumns doesn\\'t list: add it there'"
                              rule: "!has(self.clearWith) || (has(self.clearColumns) && self.clearWith.all(c, c in self.clearColumns))"
                            - messageExpression: "'table ' + self.table + ' has a column in compare that where doesn\\'t list: correct its name, or add it to where'"
                              rule: "!has(self.compare) || (has(self.where) && self.compare.all(c, c.column in self.where))"
                          maxItems: 64
                          minItems: 1
                          type: array
                          x-kubernetes-list-type: atomic
                        urlFrom:
                          description: "Connection URL: mysql://USER:PASSWORD@HOST/DATABASE."
                          properties:
                            secretKeyRef:
                              description: A key of a Secret in the workflow's namespace.
                              properties:
                                key:
                                  description: Key within the Secret's data.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[-._a-zA-Z0-9]+$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                                  type: string
                              required:
                              - key
                              - name
                              type: object
                          required:
                          - secretKeyRef
                          type: object
                      required:
                      - erase
                      - urlFrom
                      type: object
                    name:
                      description: Name of the target in proofs, metrics and messages.
                      maxLength: 63
                      minLength: 1
                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                      type: string
                    nats:
                      description: How to erase from a NATS JetStream stream. For type NATS.
                      properties:
                        stream:
                          description: Name of the stream.
                          maxLength: 255
                          minLength: 1
                          pattern: ^[-A-Za-z0-9_]+$
                          type: string
                        subjects:
                          description: >-
                            Subjects with a placeholder, such as "orders.{customerId}.>"; '*' stands for
                            one token, '>' for the rest.
                          items:
                            maxLength: 256
                            minLength: 3
                            type: string
                            x-kubernetes-validations:
                            - message: "there are signs in it that could not be read, since the file isn't UTF-8: save it as UTF-8 (\"ANSI\" isn't), and apply it again"
                              rule: "!self.contains('\\uFFFD')"
                          maxItems: 32
                          minItems: 1
                          type: array
                          x-kubernetes-list-type: set
                          x-kubernetes-validations:
                          - message: >-
                              a subject has one to four placeholders such as {customerId}, since it would
                              match everybody without, and no blanks or other braces
                            rule: self.all(k, k.matches(r'^[^{}\s]*([{][a-z][A-Za-z0-9]*[}][^{}\s]*){1,4}$'))
                          - message: put a separator between two placeholders, or two people may share a subject
                            rule: self.all(k, !k.contains('}{'))
                        urlFrom:
                          description: "Connection URL: nats://USER:PASSWORD@HOST, or tls:// for TLS."
                          properties:
                            secretKeyRef:
                              description: A key of a Secret in the workflow's namespace.
                              properties:
                                key:
                                  description: Key within the Secret's data.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[-._a-zA-Z0-9]+$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                                  type: string
                              required:
                              - key
                              - name
                              type: object
                          required:
                          - secretKeyRef
                          type: object
                      required:
                      - stream
                      - subjects
                      - urlFrom
                      type: object
                    opensearch:
                      description: How to erase from OpenSearch or Elasticsearch. For type OpenSearch.
                      properties:
                        caFrom:
                          description: "Certificate authority (PEM) of the server. Absent: the public ones."
                          properties:
                            secretKeyRef:
                              description: A key of a Secret in the workflow's namespace.
                              properties:
                                key:
                                  description: Key within the Secret's data.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[-._a-zA-Z0-9]+$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                                  type: string
                              required:
                              - key
                              - name
                              type: object
                          required:
                          - secretKeyRef
                          type: object
                        erase:
                          description: What is a person's.
                          items:
                            description: Which documents of an index are a person's.
                            properties:
                              index:
                                description: Name of the index, alias or data stream, or a pattern with '*' such as orders-*.
                                maxLength: 255
                                minLength: 1
                                pattern: >-
                                  ^[!$-*.0-9;=@\[\]^`a-{}~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}][!$-+\-.0-9;=@\[\]-{}~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]*$
                                type: string
                              only:
                                additionalProperties:
                                  maxLength: 64
                                  x-kubernetes-int-or-string: true
                                description: "Field to value: only documents that have it there. Where an index has several kinds of documents, this says which kind is people's: {type: customer}."
                                maxProperties: 4
                                minProperties: 1
                                type: object
                                x-kubernetes-validations:
                                - message: a field's name has 1 to 255 characters
                                  rule: self.all(c, c.matches('^[^[:cntrl:]]{1,255}$'))
                              takeOut:
                                description: "A list of several people's, such as members: the person's elements are taken out of it, and the document stays with the others. Absent: the document is deleted."
                                maxLength: 255
                                minLength: 1
                                pattern: >-
                                  ^[ -\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+([.][
                                  -\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+)*$
                                type: string
                              where:
                                additionalProperties:
                                  maxLength: 32
                                  minLength: 1
                                  pattern: ^[a-z][A-Za-z0-9]*$
                                  type: string
                                description: "Field to identifier: the documents in which every field given is exactly the person's identifier. The fields must be of type keyword or a number. Give at least one, or every document would match."
                                maxProperties: 4
                                minProperties: 1
                                type: object
                                x-kubernetes-validations:
                                - message: a field's name has 1 to 255 characters
                                  rule: self.all(c, c.matches('^[^[:cntrl:]]{1,255}$'))
                            required:
                            - index
                            - where
                            type: object
                            x-kubernetes-validations:
                            - message: "takeOut names a list, and where a field in it that tells whose an element is: takeOut: members with where: {members.email: email}"
                              rule: "!has(self.takeOut) || self.where.exists(f, f == self.takeOut || f.startsWith(self.takeOut + '.'))"
                          maxItems: 64
                          minItems: 1
                          type: array
                          x-kubernetes-list-type: atomic
                        urlFrom:
                          description: "Connection URL: https://USER:PASSWORD@HOST:9200."
                          properties:
                            secretKeyRef:
                              description: A key of a Secret in the workflow's namespace.
                              properties:
                                key:
                                  description: Key within the Secret's data.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[-._a-zA-Z0-9]+$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                                  type: string
                              required:
                              - key
                              - name
                              type: object
                          required:
                          - secretKeyRef
                          type: object
                      required:
                      - erase
                      - urlFrom
                      type: object
                    postgresql:
                      description: How to erase from PostgreSQL. For type PostgreSQL.
                      properties:
                        erase:
                          description: >-
                            What is a person's. Where tables refer to each other, name each that holds
                            personal data.
                          items:
                            description: Which rows of a table are a person's.
                            properties:
                              clearColumns:
                                description: "Columns to set to NULL instead of deleting the rows, where the rows must be kept, such as orders for the tax office. Absent: the rows are deleted."
                                items:
                                  maxLength: 64
                                  minLength: 1
                                  pattern: ^[ -~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+$
                                  type: string
                                maxItems: 64
                                type: array
                                x-kubernetes-list-type: set
                              clearWith:
                                additionalProperties:
                                  maxLength: 64
                                  type: string
                                  x-kubernetes-validations:
                                  - message: "there are signs in it that could not be read, since the file isn't UTF-8: save it as UTF-8 (\"ANSI\" isn't), and apply it again"
                                    rule: "!self.contains('\\uFFFD')"
                                description: "What to write into columns of clearColumns instead of NULL, where they may not be NULL: {name: erased}. Where values may not be the same twice, {random} stands for another text in every row: {email: \"erased-{random}\"}."
                                maxProperties: 24
                                minProperties: 1
                                type: object
                              compare:
                                description: "How columns of where are compared. Absent: with the identifier as it is written, without spaces around it, and in either Unicode form; numbers and UUIDs by their value."
                                items:
                                  description: How a column is compared with an identifier.
                                  properties:
                                    column:
                                      description: A column of where.
                                      maxLength: 64
                                      minLength: 1
                                      pattern: ^[ -~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+$
                                      type: string
                                    countryCode:
                                      description: "The country whose numbers are written without one, such as \"49\": then 0151 234 is +49 151 234. Absent: only numbers with their country are compared with such."
                                      maxLength: 3
                                      minLength: 1
                                      pattern: ^[1-9][0-9]{0,2}$
                                      type: string
                                    like:
                                      description: What its values are.
                                      enum:
                                      - Exact
                                      - Text
                                      - AnyCase
                                      - Code
                                      - Telephone
                                      type: string
                                  required:
                                  - column
                                  - like
                                  type: object
                                  x-kubernetes-validations:
                                  - message: "countryCode is for columns that are compared as Telephone: remove it, or correct like"
                                    rule: "!has(self.countryCode) || self.like == 'Telephone'"
                                maxItems: 4
                                type: array
                                x-kubernetes-list-map-keys:
                                - column
                                x-kubernetes-list-type: map
                              follow:
                                additionalProperties:
                                  maxLength: 140
                                  minLength: 1
                                  pattern: >-
                                    ^([ !#-\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+|"([
                                    !#-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]|"")+")([.]([ !#-\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+|"([
                                    !#-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]|"")+"))?$
                                  type: string
                                description: "Column to table: rows that belong to a person's rows of another table, such as the tickets of their bookings: {booking_id: booking}. That table must be listed, too, and the column must refer to it."
                                maxProperties: 4
                                minProperties: 1
                                type: object
                              only:
                                additionalProperties:
                                  maxLength: 64
                                  x-kubernetes-int-or-string: true
                                description: "Column to value: only rows that have it there. Where a table has numbers of several kinds of things, this says which kind people are: {item_type: User}."
                                maxProperties: 4
                                minProperties: 1
                                type: object
                                x-kubernetes-validations:
                                - message: a column's name has 1 to 64 characters
                                  rule: self.all(c, c.matches('^[^[:cntrl:]]{1,64}$'))
                              referencedBy:
                                additionalProperties:
                                  maxLength: 140
                                  minLength: 1
                                  pattern: >-
                                    ^([ !#-\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+|"([
                                    !#-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]|"")+")([.]([ !#-\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+|"([
                                    !#-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]|"")+"))?$
                                  type: string
                                description: "Column to table: the rows that the data subject's rows of another table refer to, such as a customer's address: {address_id: customer}. The column belongs to that table, which must be listed and have a foreign key to this one. A row is kept while a row of another data subject refers to it."
                                maxProperties: 4
                                minProperties: 1
                                type: object
                              table:
                                description: "Name of the table, with its schema or database if that isn't the default: orders, or shop.orders. It is taken literally, upper and lower case included. A name with a dot or a quote in it stands in double quotes: 'shop.\"eu.orders\"'. In PostgreSQL, * in an unquoted schema name matches any text, so that tenant_*.orders applies to every tenant's schema."
                                maxLength: 140
                                minLength: 1
                                pattern: >-
                                  ^([ !#-\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+|"([
                                  !#-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]|"")+")([.]([ !#-\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+|"([
                                  !#-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]|"")+"))?$
                                type: string
                              where:
                                additionalProperties:
                                  maxLength: 32
                                  minLength: 1
                                  pattern: ^[a-z][A-Za-z0-9]*$
                                  type: string
                                description: "Column to identifier: the rows in which every column given equals the person's identifier. Give at least one, or follow, or every row would match."
                                maxProperties: 4
                                minProperties: 1
                                type: object
                                x-kubernetes-validations:
                                - message: a column's name has 1 to 64 characters
                                  rule: self.all(c, c.matches('^[^[:cntrl:]]{1,64}$'))
                            required:
                            - table
                            type: object
                            x-kubernetes-validations:
                            - messageExpression: "'table ' + self.table + ' needs where, follow or referencedBy, since every row would match without: say by which columns rows are a person\\'s'"
                              rule: has(self.where) || has(self.follow) || has(self.referencedBy)
                            - messageExpression: "'table ' + self.table + ' has a column in clearWith that clearColumns doesn\\'t list: add it there'"
                              rule: "!has(self.clearWith) || (has(self.clearColumns) && self.clearWith.all(c, c in self.clearColumns))"
                            - messageExpression: "'table ' + self.table + ' has a column in compare that where doesn\\'t list: correct its name, or add it to where'"
                              rule: "!has(self.compare) || (has(self.where) && self.compare.all(c, c.column in self.where))"
                          maxItems: 64
                          minItems: 1
                          type: array
                          x-kubernetes-list-type: atomic
                        storeRef:
                          description: >-
                            A PrivacyDataStore in the same namespace. The target's regions follow from it,
                            and credentials are Domicile's own.
                          properties:
                            name:
                              description: Name of the object.
                              maxLength: 63
                              minLength: 1
                              pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                              type: string
                          required:
                          - name
                          type: object
                        urlFrom:
                          description: >-
                            Connection URL (postgresql://USER:PASSWORD@HOST/DATABASE) of a PostgreSQL that
                            isn't a PrivacyDataStore.
                          properties:
                            secretKeyRef:
                              description: A key of a Secret in the workflow's namespace.
                              properties:
                                key:
                                  description: Key within the Secret's data.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[-._a-zA-Z0-9]+$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                                  type: string
                              required:
                              - key
                              - name
                              type: object
                          required:
                          - secretKeyRef
                          type: object
                      required:
                      - erase
                      type: object
                      x-kubernetes-validations:
                      - message: "say where the database is in one way: storeRef for a PrivacyDataStore of this namespace, or urlFrom for any other PostgreSQL"
                        rule: has(self.storeRef) != has(self.urlFrom)
                    redis:
                      description: How to erase from Redis or Valkey. For type Redis.
                      properties:
                        keys:
                          description: "Keys with a placeholder, such as \"profile:{customerId}\", and '*' for any characters, such as \"session:{customerId}:*\". A brace of the key's own is written twice: \"{{user:{customerId}}}:cart\"."
                          items:
                            maxLength: 256
                            minLength: 3
                            type: string
                            x-kubernetes-validations:
                            - message: "there are signs in it that could not be read, since the file isn't UTF-8: save it as UTF-8 (\"ANSI\" isn't), and apply it again"
                              rule: "!self.contains('\\uFFFD')"
                          maxItems: 32
                          minItems: 1
                          type: array
                          x-kubernetes-list-type: set
                          x-kubernetes-validations:
                          - message: "a key has one to four placeholders such as {customerId}, since it would match everybody without, and none of '?', '[', ']' and '\\'; write any other brace twice: {{user:{customerId}}}:cart"
                            rule: >-
                              self.all(k,
                              k.matches(r'^([^{}?\[\]\\]|[{][{]|[}][}])*([{][a-z][A-Za-z0-9]*[}]([^{}?\[\]\\]|[{][{]|[}][}])*){1,4}$'))
                          - message: "put a separator between a placeholder and '*' or another placeholder: \"session:{customerId}*\" for 12 would also erase the sessions of 123, \"session:{customerId}:*\" doesn't"
                            rule: self.all(k, !k.matches('[*][{][^{]|[{][a-z][A-Za-z0-9]*[}]([*]|[{][^{])'))
                        urlFrom:
                          description: "Connection URL: redis://USER:PASSWORD@HOST, or rediss:// for TLS."
                          properties:
                            secretKeyRef:
                              description: A key of a Secret in the workflow's namespace.
                              properties:
                                key:
                                  description: Key within the Secret's data.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[-._a-zA-Z0-9]+$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                                  type: string
                              required:
                              - key
                              - name
                              type: object
                          required:
                          - secretKeyRef
                          type: object
                      required:
                      - keys
                      - urlFrom
                      type: object
                    region:
                      description: >-
                        The Region that the system is in. Needed wherever it doesn't follow from a
                        storeRef.
                      maxLength: 63
                      minLength: 1
                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                      type: string
                    residueDays:
                      description: >-
                        How many days erased data may live on in backups and snapshots that the target
                        makes of itself. The proof then says until when bytes may remain, instead of
                        saying that they are gone.
                      format: int32
                      maximum: 3660
                      minimum: 1
                      type: integer
                    s3:
                      description: How to erase from an S3-compatible object store. For type S3.
                      properties:
                        accessKeyIdFrom:
                          description: The access key's id.
                          properties:
                            secretKeyRef:
                              description: A key of a Secret in the workflow's namespace.
                              properties:
                                key:
                                  description: Key within the Secret's data.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[-._a-zA-Z0-9]+$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                                  type: string
                              required:
                              - key
                              - name
                              type: object
                          required:
                          - secretKeyRef
                          type: object
                        bucket:
                          description: Name of the bucket.
                          maxLength: 63
                          minLength: 3
                          pattern: ^[a-z0-9][-a-z0-9.]*[a-z0-9]$
                          type: string
                        caFrom:
                          description: "Certificate authority (PEM) of the store. Absent: the public ones."
                          properties:
                            secretKeyRef:
                              description: A key of a Secret in the workflow's namespace.
                              properties:
                                key:
                                  description: Key within the Secret's data.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[-._a-zA-Z0-9]+$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                                  type: string
                              required:
                              - key
                              - name
                              type: object
                          required:
                          - secretKeyRef
                          type: object
                        endpoint:
                          description: "URL of the store. Absent: Amazon S3 in signingRegion."
                          maxLength: 512
                          pattern: ^https?://[^\s/@?#]+/?$
                          type: string
                          x-kubernetes-validations:
                          - message: "there are signs in it that could not be read, since the file isn't UTF-8: save it as UTF-8 (\"ANSI\" isn't), and apply it again"
                            rule: "!self.contains('\\uFFFD')"
                        objects:
                          description: "Full names of the person's objects, with a placeholder: \"avatars/{customerId}.png\"."
                          items:
                            maxLength: 256
                            minLength: 3
                            type: string
                            x-kubernetes-validations:
                            - message: "there are signs in it that could not be read, since the file isn't UTF-8: save it as UTF-8 (\"ANSI\" isn't), and apply it again"
                              rule: "!self.contains('\\uFFFD')"
                          maxItems: 32
                          type: array
                          x-kubernetes-list-type: set
                          x-kubernetes-validations:
                          - message: >-
                              an object has one to four placeholders such as {customerId}, since it would be
                              everybody's without, and no other braces
                            rule: self.all(k, k.matches('^[^{}]*([{][a-z][A-Za-z0-9]*[}][^{}]*){1,4}$'))
                          - message: put a separator between two placeholders, or two people may share an object
                            rule: self.all(k, !k.contains('}{'))
                        prefixes:
                          description: "Prefixes of the person's objects, with a placeholder and a separator at the end: \"uploads/{customerId}/\"."
                          items:
                            maxLength: 256
                            minLength: 3
                            type: string
                            x-kubernetes-validations:
                            - message: "there are signs in it that could not be read, since the file isn't UTF-8: save it as UTF-8 (\"ANSI\" isn't), and apply it again"
                              rule: "!self.contains('\\uFFFD')"
                          maxItems: 32
                          type: array
                          x-kubernetes-list-type: set
                          x-kubernetes-validations:
                          - message: >-
                              a prefix has one to four placeholders such as {customerId}, since it would be
                              everybody's without, and no other braces
                            rule: self.all(k, k.matches('^[^{}]*([{][a-z][A-Za-z0-9]*[}][^{}]*){1,4}$'))
                          - message: "end a prefix with a separator, and put one between two placeholders: \"uploads/{customerId}\" for 12 would also erase the uploads of 123, \"uploads/{customerId}/\" doesn't"
                            rule: self.all(k, !k.endsWith('}') && !k.contains('}{'))
                        secretAccessKeyFrom:
                          description: The access key's secret.
                          properties:
                            secretKeyRef:
                              description: A key of a Secret in the workflow's namespace.
                              properties:
                                key:
                                  description: Key within the Secret's data.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[-._a-zA-Z0-9]+$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                                  type: string
                              required:
                              - key
                              - name
                              type: object
                          required:
                          - secretKeyRef
                          type: object
                        signingRegion:
                          description: "What the store itself calls its region, for signatures. Absent: us-east-1."
                          maxLength: 63
                          minLength: 1
                          pattern: ^[-a-z0-9]+$
                          type: string
                      required:
                      - accessKeyIdFrom
                      - bucket
                      - secretAccessKeyFrom
                      type: object
                      x-kubernetes-validations:
                      - message: "say which objects are a person's: give prefixes, objects, or both"
                        rule: >-
                          (has(self.prefixes) && size(self.prefixes) > 0) || (has(self.objects) &&
                          size(self.objects) > 0)
                    settleSeconds:
                      description: "How many seconds after the erasure the target is read once more, to catch what a late writer put back (a cache filled from a read that began before the erasure). Absent or 0: it is read back once only."
                      format: int32
                      maximum: 86400
                      minimum: 0
                      type: integer
                    type:
                      description: Which kind of system it is. Give the block of that type, and no other.
                      enum:
                      - PostgreSQL
                      - Redis
                      - OpenSearch
                      - NATS
                      - Kafka
                      - S3
                      - Webhook
                      - MySQL
                      - MongoDB
                      type: string
                    webhook:
                      description: How to have another service erase. For type Webhook.
                      properties:
                        caFrom:
                          description: "Certificate authority (PEM) of the service. Absent: the public ones."
                          properties:
                            secretKeyRef:
                              description: A key of a Secret in the workflow's namespace.
                              properties:
                                key:
                                  description: Key within the Secret's data.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[-._a-zA-Z0-9]+$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                                  type: string
                              required:
                              - key
                              - name
                              type: object
                          required:
                          - secretKeyRef
                          type: object
                        eraseURL:
                          description: >-
                            URL that is asked by POST to erase. Identifiers are sent in the body, never in
                            the URL.
                          maxLength: 1024
                          pattern: ^https://[^\s/@?#]+(/[^\s?#]*)?$
                          type: string
                          x-kubernetes-validations:
                          - message: "there are signs in it that could not be read, since the file isn't UTF-8: save it as UTF-8 (\"ANSI\" isn't), and apply it again"
                            rule: "!self.contains('\\uFFFD')"
                        exportURL:
                          description: "URL that is asked by POST for everything that the service has of a person. Absent: requests for access fail at this target."
                          maxLength: 1024
                          pattern: ^https://[^\s/@?#]+(/[^\s?#]*)?$
                          type: string
                          x-kubernetes-validations:
                          - message: "there are signs in it that could not be read, since the file isn't UTF-8: save it as UTF-8 (\"ANSI\" isn't), and apply it again"
                            rule: "!self.contains('\\uFFFD')"
                        identifiers:
                          description: "Which identifiers are sent: those that the service needs, and no others."
                          items:
                            maxLength: 32
                            minLength: 1
                            pattern: ^[a-z][A-Za-z0-9]*$
                            type: string
                          maxItems: 16
                          minItems: 1
                          type: array
                          x-kubernetes-list-type: set
                        probeURL:
                          description: >-
                            URL that is asked by POST whether the person is gone. A request isn't finished
                            before it says so.
                          maxLength: 1024
                          pattern: ^https://[^\s/@?#]+(/[^\s?#]*)?$
                          type: string
                          x-kubernetes-validations:
                          - message: "there are signs in it that could not be read, since the file isn't UTF-8: save it as UTF-8 (\"ANSI\" isn't), and apply it again"
                            rule: "!self.contains('\\uFFFD')"
                        signingKeyFrom:
                          description: "Key by which requests are signed (HMAC-SHA-256), so that the service can tell who asks: whsec_ and at least 24 random bytes in base64, as for Standard Webhooks. While it is changed, one on each line."
                          properties:
                            secretKeyRef:
                              description: A key of a Secret in the workflow's namespace.
                              properties:
                                key:
                                  description: Key within the Secret's data.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[-._a-zA-Z0-9]+$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                                  type: string
                              required:
                              - key
                              - name
                              type: object
                          required:
                          - secretKeyRef
                          type: object
                        timeoutSeconds:
                          description: "Seconds after which a call without an answer counts as failed, and is tried again. Absent: 10."
                          format: int32
                          maximum: 300
                          minimum: 1
                          type: integer
                      required:
                      - eraseURL
                      - identifiers
                      - probeURL
                      - signingKeyFrom
                      type: object
                    withhold:
                      description: >-
                        Columns and fields to keep out of the exports of access requests, each as
                        TABLE.COLUMN or COLLECTION.FIELD, such as customer.password_hash. Further names select
                        a nested field, and * matches any one name. "*" by itself withholds all data of
                        the target and discloses only a count. Erasure is not affected.
                      items:
                        maxLength: 320
                        minLength: 1
                        pattern: >-
                          ^([*]|([^."\x{FFFD}]+|"([^"\x{FFFD}]|"")+")([.]([^."\x{FFFD}]+|"([^"\x{FFFD}]|"")+"))+)$
                        type: string
                        x-kubernetes-validations:
                        - message: "there are signs in it that could not be read, since the file isn't UTF-8: save it as UTF-8 (\"ANSI\" isn't), and apply it again"
                          rule: "!self.contains('\\uFFFD')"
                      maxItems: 256
                      type: array
                      x-kubernetes-list-type: set
                  required:
                  - name
                  - type
                  type: object
                  x-kubernetes-validations:
                  - messageExpression: "'target ' + self.name + ' is of type ' + self.type + ': give it the block ' + self.type.lowerAscii() + ' and the block of no other type'"
                    rule: >-
                      has(self.postgresql) == (self.type == 'PostgreSQL') && has(self.redis) ==
                      (self.type == 'Redis') && has(self.opensearch) == (self.type == 'OpenSearch') &&
                      has(self.nats) == (self.type == 'NATS') && has(self.kafka) == (self.type == 'Kafka')
                      && has(self.s3) == (self.type == 'S3') && has(self.webhook) == (self.type ==
                      'Webhook') && has(self.mysql) == (self.type == 'MySQL') && has(self.mongodb) ==
                      (self.type == 'MongoDB')
                  - messageExpression: "'target ' + self.name + (has(self.region) ? ' takes its regions from its store: remove region, or use urlFrom instead of storeRef' : ' needs a region, so that only workers of that region touch it: name the Region that the system is in')"
                    rule: has(self.region) != (has(self.postgresql) && has(self.postgresql.storeRef))
                maxItems: 64
                minItems: 1
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
              workers:
                description: The workers, which carry requests to the targets.
                properties:
                  pools:
                    description: >-
                      The workers of each region. Workers touch only targets of their own region, so
                      every region of a target needs a pool, and the policy must permit it for Worker.
                    items:
                      description: The workers of one region.
                      properties:
                        max:
                          description: >-
                            The most workers. If the deadlines need more, the condition DeadlinesFeasible
                            says so at once.
                          format: int32
                          maximum: 1000
                          minimum: 1
                          type: integer
                        min:
                          description: "The fewest workers. Absent: 1. With 0, there are none while there is nothing to do."
                          format: int32
                          maximum: 1000
                          minimum: 0
                          type: integer
                        region:
                          description: Name of a Region object.
                          maxLength: 63
                          minLength: 1
                          pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                          type: string
                        resources:
                          description: What each worker may use.
                          properties:
                            limits:
                              description: >-
                                What can't be exceeded. Set the memory limit equal to its request, or a busy
                                node may kill the pod for its memory at any time.
                              properties:
                                cpu:
                                  description: "CPU: processors, for example 2, or thousandths of one, for example 250m."
                                  maxLength: 32
                                  x-kubernetes-int-or-string: true
                                  x-kubernetes-validations:
                                  - message: "not an amount of CPU: write processors, such as 2 or 0.5, or thousandths of one, such as 250m"
                                    rule: >-
                                      isQuantity(string(self)) && (quantity(string(self)).compareTo(quantity('0')) >=
                                      0 && quantity(string(self)).compareTo(quantity('10k')) <= 0)
                                memory:
                                  description: Memory, for example 512Mi or 2Gi.
                                  maxLength: 32
                                  x-kubernetes-int-or-string: true
                                  x-kubernetes-validations:
                                  - message: "not an amount of memory that anything could run with: write its unit as in 512Mi or 2Gi (512m is half a byte, 512 is 512 bytes, and 512MB isn't understood)"
                                    rule: >-
                                      isQuantity(string(self)) && (quantity(string(self)).compareTo(quantity('0')) ==
                                      0 || quantity(string(self)).compareTo(quantity('1Mi')) >= 0)
                              type: object
                            requests:
                              description: What the scheduler sets aside.
                              properties:
                                cpu:
                                  description: "CPU: processors, for example 2, or thousandths of one, for example 250m."
                                  maxLength: 32
                                  x-kubernetes-int-or-string: true
                                  x-kubernetes-validations:
                                  - message: "not an amount of CPU: write processors, such as 2 or 0.5, or thousandths of one, such as 250m"
                                    rule: >-
                                      isQuantity(string(self)) && (quantity(string(self)).compareTo(quantity('0')) >=
                                      0 && quantity(string(self)).compareTo(quantity('10k')) <= 0)
                                memory:
                                  description: Memory, for example 512Mi or 2Gi.
                                  maxLength: 32
                                  x-kubernetes-int-or-string: true
                                  x-kubernetes-validations:
                                  - message: "not an amount of memory that anything could run with: write its unit as in 512Mi or 2Gi (512m is half a byte, 512 is 512 bytes, and 512MB isn't understood)"
                                    rule: >-
                                      isQuantity(string(self)) && (quantity(string(self)).compareTo(quantity('0')) ==
                                      0 || quantity(string(self)).compareTo(quantity('1Mi')) >= 0)
                              type: object
                          type: object
                      required:
                      - max
                      - region
                      type: object
                      x-kubernetes-validations:
                      - messageExpression: "'in pool ' + self.region + ', min is greater than max: raise max, or lower min'"
                        rule: "!has(self.min) || self.min <= self.max"
                    maxItems: 16
                    minItems: 1
                    type: array
                    x-kubernetes-list-map-keys:
                    - region
                    x-kubernetes-list-type: map
                  priorityClassName:
                    description: "PriorityClass of workers: who stays, and who is scheduled first, where there isn't room for all."
                    maxLength: 253
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: "there are signs in it that could not be read, since the file isn't UTF-8: save it as UTF-8 (\"ANSI\" isn't), and apply it again"
                      rule: "!self.contains('\\uFFFD')"
                  scaling:
                    default: Enforce
                    description: "Enforce: the number of workers is set to what the deadlines need. Recommend: that number is only reported in the status, and something else sets the replicas."
                    enum:
                    - Enforce
                    - Recommend
                    type: string
                  tolerations:
                    description: "Taints in spite of which workers may run on a node. Residency is not among them: where the policy forbids it, nothing is tolerated."
                    items:
                      description: A taint in spite of which pods may run on a node, as in a pod's own tolerations.
                      properties:
                        effect:
                          description: What a taint does to pods that don't tolerate it.
                          enum:
                          - NoSchedule
                          - PreferNoSchedule
                          - NoExecute
                          type: string
                        key:
                          description: "Key of the taint. Absent, with the operator Exists: any."
                          maxLength: 317
                          minLength: 1
                          pattern: ^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?$
                          type: string
                        operator:
                          description: "Equal: the taint has this value. Exists: whatever its value is. Absent: Equal."
                          enum:
                          - Equal
                          - Exists
                          type: string
                        tolerationSeconds:
                          description: "How many seconds a pod stays on a node that gets the taint while it runs there. Absent: for good."
                          format: int64
                          maximum: 31536000
                          minimum: 0
                          type: integer
                        value:
                          description: Value of the taint.
                          maxLength: 63
                          pattern: ^(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?$
                          type: string
                      type: object
                      x-kubernetes-validations:
                      - message: "a toleration without a key is one of every taint: give it the operator Exists, or a key"
                        rule: has(self.key) || (has(self.operator) && self.operator == 'Exists')
                      - message: "the operator Exists takes no value: remove value, or use the operator Equal"
                        rule: "!has(self.value) || !has(self.operator) || self.operator == 'Equal'"
                      - message: "tolerationSeconds says when a pod is evicted: it needs the effect NoExecute"
                        rule: "!has(self.tolerationSeconds) || (has(self.effect) && self.effect == 'NoExecute')"
                    maxItems: 16
                    type: array
                    x-kubernetes-list-type: atomic
                required:
                - pools
                type: object
            required:
            - identifiers
            - ledgerRef
            - regimes
            - residencyPolicyRef
            - targets
            - workers
            type: object
            x-kubernetes-validations:
            - fieldPath: .targets
              message: "a where of a PostgreSQL or MySQL target uses an identifier that spec.identifiers doesn't list: correct the name, or add it to spec.identifiers"
              rule: >-
                self.targets.all(t, (!has(t.postgresql) || t.postgresql.erase.all(e,
                !has(e.where) || e.where.all(c, e.where[c] in self.identifiers))) && (!has(t.mysql) ||
                t.mysql.erase.all(e, !has(e.where) || e.where.all(c, e.where[c] in
                self.identifiers))))
            - fieldPath: .targets
              message: "a where of an OpenSearch or MongoDB target uses an identifier that spec.identifiers doesn't list: correct the name, or add it to spec.identifiers"
              rule: >-
                self.targets.all(t, (!has(t.opensearch) || t.opensearch.erase.all(e,
                e.where.all(c, e.where[c] in self.identifiers))) && (!has(t.mongodb) ||
                t.mongodb.erase.all(e, e.where.all(c, e.where[c] in self.identifiers))))
            - fieldPath: .targets
              message: "a key of a Redis target has a placeholder that spec.identifiers doesn't list: correct it, or add it to spec.identifiers"
              rule: >-
                self.targets.all(t, !has(t.redis) || t.redis.keys.all(k, k.replace('{{',
                '').replace('}}', '').split('{', 5).all(p, !p.contains('}') || p.split('}', 2)[0] in
                self.identifiers)))
            - fieldPath: .targets
              message: "a subject of a NATS target has a placeholder that spec.identifiers doesn't list: correct it, or add it to spec.identifiers"
              rule: >-
                self.targets.all(t, !has(t.nats) || t.nats.subjects.all(k, k.split('{',
                5).all(p, !p.contains('}') || p.split('}', 2)[0] in self.identifiers)))
            - fieldPath: .targets
              message: "a key of a Kafka target has a placeholder that spec.identifiers doesn't list: correct it, or add it to spec.identifiers"
              rule: >-
                self.targets.all(t, !has(t.kafka) || t.kafka.topics.all(k, !has(k.key) ||
                k.key.replace('{{', '').replace('}}', '').split('{', 5).all(p, !p.contains('}') ||
                p.split('}', 2)[0] in self.identifiers)))
            - fieldPath: .targets
              message: "a prefix or object of an S3 target has a placeholder that spec.identifiers doesn't list: correct it, or add it to spec.identifiers"
              rule: >-
                self.targets.all(t, !has(t.s3) || ((!has(t.s3.prefixes) || t.s3.prefixes.all(k,
                k.split('{', 5).all(p, !p.contains('}') || p.split('}', 2)[0] in
                self.identifiers))) && (!has(t.s3.objects) || t.s3.objects.all(k, k.split('{', 5).all(p,
                !p.contains('}') || p.split('}', 2)[0] in self.identifiers)))))
            - fieldPath: .targets
              message: "a Webhook target is to be sent an identifier that spec.identifiers doesn't list: correct the name, or add it to spec.identifiers"
              rule: >-
                self.targets.all(t, !has(t.webhook) || t.webhook.identifiers.all(i, i in
                self.identifiers))
            - fieldPath: .workers.pools
              message: "a target is in a region without workers, and workers touch only targets of their own region: add a pool for that region to spec.workers.pools"
              rule: >-
                self.targets.all(t, !has(t.region) || self.workers.pools.exists(p, p.region ==
                t.region))
            - fieldPath: .retention.closedRequestsMonths
              message: "regime us-ca-ccpa asks for records of requests for at least 24 months (11 CCR 7101): set spec.retention.closedRequestsMonths to 24 or more"
              rule: "!('us-ca-ccpa' in self.regimes) || self.retention.closedRequestsMonths >= 24"
          status:
            description: "What was seen of a workflow: numbers and times, nothing of a person."
            properties:
              backlog:
                description: What is still to be done, when the ledger was last read.
                properties:
                  nearestDeadline:
                    description: "The earliest legal deadline of an open request. Absent: nothing is open."
                    format: date-time
                    type: string
                  open:
                    default: 0
                    description: How many requests are not finished.
                    format: int64
                    minimum: 0
                    type: integer
                  projectedLate:
                    default: 0
                    description: >-
                      How many open requests will miss their legal deadline with the workers
                      permitted, as things are.
                    format: int64
                    minimum: 0
                    type: integer
                type: object
              conditions:
                description: >-
                  Ready (all as specified), Reconciling, Stalled (a person must act), Resident
                  (gateways, workers and the desk are where the policy permits), Respected (no
                  changed rule forbids a pod where it is), TargetsReady (nothing is known that keeps
                  requests from ending at a target), RulesComplete (nothing of a person is seen where
                  no rule looks, but for what spec.acceptedOmissions names), Reviewed (no request
                  waits for a person to look at it), KeysPresent (open requests can be read),
                  DeadlinesFeasible (every deadline holds with the workers permitted), Scaled (regions
                  have as many workers as the deadlines need), BacklogKnown (the ledger could be read).
                items:
                  properties:
                    lastTransitionTime:
                      description: When the status last changed.
                      format: date-time
                      type: string
                    message:
                      description: Why, and what to do, in words.
                      maxLength: 32768
                      type: string
                    observedGeneration:
                      description: The generation that this condition speaks of.
                      format: int64
                      minimum: 0
                      type: integer
                    reason:
                      description: Why, as one word for machines.
                      maxLength: 1024
                      minLength: 1
                      pattern: ^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$
                      type: string
                    status:
                      description: Whether it holds.
                      enum:
                      - "True"
                      - "False"
                      - Unknown
                      type: string
                    type:
                      description: What the condition speaks of.
                      maxLength: 316
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                maxItems: 16
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              observedGeneration:
                description: The generation that this status speaks of.
                format: int64
                minimum: 0
                type: integer
              pools:
                description: The workers of each region.
                items:
                  description: The workers of one region, as they are.
                  properties:
                    desired:
                      description: How many workers the deadlines need, within min and max.
                      format: int32
                      minimum: 0
                      type: integer
                    needed:
                      description: "How many workers the deadlines need, whatever min and max say. Absent: it isn't known at present."
                      format: int32
                      minimum: 0
                      type: integer
                    ready:
                      description: How many workers are ready.
                      format: int32
                      minimum: 0
                      type: integer
                    reason:
                      description: Why so many are needed, as of when that number changed.
                      maxLength: 1024
                      type: string
                    region:
                      description: Name of the Region.
                      maxLength: 63
                      minLength: 1
                      type: string
                  required:
                  - region
                  type: object
                maxItems: 32
                type: array
                x-kubernetes-list-map-keys:
                - region
                x-kubernetes-list-type: map
            type: object
        required:
        - spec
        title: RightsWorkflow
        type: object
        x-kubernetes-validations:
        - message: "a RightsWorkflow's name becomes part of the names of Deployments and Services: begin with a letter and use at most 40 lower-case letters, digits and '-'"
          rule: self.metadata.name.matches('^[a-z]([-a-z0-9]{0,38}[a-z0-9])?$')
    served: true
    storage: true
    subresources:
      status: {}
