# Generated from src/api by `make generate`. Do not edit.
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
    - description: Whether the gateway, workers and desk are ready and match the spec
      jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - description: Number of open requests
      jsonPath: .status.backlog.open
      name: Open
      type: integer
    - description: Number of requests projected to miss their legal deadline
      jsonPath: .status.backlog.projectedLate
      name: Late
      type: integer
    - description: Earliest legal deadline of any open request
      jsonPath: .status.backlog.nearestDeadline
      name: Next deadline
      type: string
    - description: Whether all deadlines can be met within the worker pool limits
      jsonPath: .status.conditions[?(@.type=="DeadlinesFeasible")].status
      name: Feasible
      type: string
    - description: Name of the PrivacyDataStore that hosts the ledger
      jsonPath: .spec.ledgerRef.name
      name: Ledger
      priority: 1
      type: string
    - description: Name of the ResidencyPolicy
      jsonPath: .spec.residencyPolicyRef.name
      name: Policy
      priority: 1
      type: string
    - description: Message of the Ready condition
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
          RightsWorkflow receives privacy requests from data subjects and tracks their
          deadlines. It executes erasure and access requests in every system that holds the
          subject's data, and closes them only with evidence of completion. It applies
          opt-outs and corrections in the systems that are configured for them. Requests are
          stored in a ledger database in a PrivacyDataStore, never in this object.
        properties:
          spec:
            description: "Desired state of the workflow: the systems that hold personal data, the rules for finding a data subject in each, and the components that process requests."
            properties:
              acceptedOmissions:
                description: >-
                  Omissions that you have reviewed and accepted. An omission is a place that may
                  hold personal data and is not covered by a target's rules. The workflow's
                  `RulesComplete` condition lists the omissions that were found. Privacy requests do not
                  complete until every omission is either covered by a rule or listed here. Accepted
                  omissions are recorded in the evidence of each request.
                items:
                  description: >-
                    A place that is not covered by a target's rules, and the justification for
                    accepting that.
                  properties:
                    because:
                      description: >-
                        Free-text justification for accepting the omission. It is recorded in the
                        evidence of each privacy request. Required unless `reason` is `NoPersonalData`. Do not
                        include personal data.
                      maxLength: 500
                      minLength: 1
                      type: string
                      x-kubernetes-validations:
                      - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                        rule: "!self.contains('\\uFFFD')"
                    omission:
                      description: >-
                        Name of the omission, such as `audit.orders_history`. Copy it from the message
                        of the `RulesComplete` condition, where it appears in backticks after the word
                        "omission".
                      maxLength: 500
                      minLength: 1
                      type: string
                      x-kubernetes-validations:
                      - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                        rule: "!self.contains('\\uFFFD')"
                    reason:
                      description: "Reason for accepting the omission. `NoPersonalData` (or `NobodyInIt`): the omitted table or other location holds no personal data of the data subjects who submit privacy requests. `ErasedSeparately` (or `ErasedOtherwise`): the data is erased by other means, such as a job or expiry. `Retained` (or `KeptKnowingly`): the data is retained deliberately."
                      enum:
                      - NobodyInIt
                      - ErasedOtherwise
                      - KeptKnowingly
                      - NoPersonalData
                      - ErasedSeparately
                      - Retained
                      type: string
                    target:
                      description: Name of the target that has the omission.
                      maxLength: 63
                      minLength: 1
                      type: string
                      x-kubernetes-validations:
                      - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                        rule: "!self.contains('\\uFFFD')"
                  required:
                  - omission
                  - reason
                  - target
                  type: object
                  x-kubernetes-validations:
                  - fieldPath: .because
                    message: "the field 'because' is required unless reason is NoPersonalData: explain why the personal data may be kept or how it is erased. The text is recorded in the evidence of each request"
                    rule: self.reason in ['NoPersonalData', 'NobodyInIt'] || has(self.because)
                maxItems: 256
                type: array
                x-kubernetes-list-map-keys:
                - target
                - omission
                x-kubernetes-list-type: map
              desk:
                description: >-
                  Settings for the desk, a web console for the staff who handle privacy requests.
                  If unset, no desk is deployed.
                properties:
                  certificateFrom:
                    description: >-
                      TLS certificate for the host name in `url`. If unset, the desk uses a
                      certificate from the workflow's own CA, as the gateways do. An Ingress can verify that
                      certificate with the CA in the ConfigMap `WORKFLOW-gateway-ca`.
                    properties:
                      secretRef:
                        description: >-
                          Reference to a Secret in the workflow's namespace that has the keys `tls.crt`
                          and `tls.key`, such as one that cert-manager issues.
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
                  identifierLabels:
                    additionalProperties:
                      maxLength: 63
                      minLength: 1
                      type: string
                      x-kubernetes-validations:
                      - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                        rule: "!self.contains('\\uFFFD')"
                    description: "Map from a name in `spec.identifiers` to the label that the desk displays for it, such as `{customerId: Customer number}`. A label has 1 to 63 characters and affects only the display. Entries for names that are not in `spec.identifiers` are ignored. If an identifier has no entry, its label is derived from its name: `customerId` is displayed as \"Customer ID\"."
                    maxProperties: 16
                    type: object
                  lettersFrom:
                    description: >-
                      Custom or translated templates for the letters to data subjects. If unset, the
                      desk uses its built-in English templates.
                    properties:
                      configMapRef:
                        description: >-
                          Reference to a ConfigMap in the workflow's namespace that has one key per
                          letter and language, such as `receipt.de`.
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
                    description: >-
                      Name of the PriorityClass for the desk pods, which determines their scheduling
                      and preemption priority.
                    maxLength: 253
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                      rule: "!self.contains('\\uFFFD')"
                  replicas:
                    default: 2
                    description: >-
                      Number of desk replicas. With a single replica, the desk is unavailable while
                      its node is down. Defaults to 2.
                    format: int32
                    maximum: 10
                    minimum: 1
                    type: integer
                  resources:
                    description: CPU and memory requests and limits for each desk pod.
                    properties:
                      limits:
                        description: >-
                          Maximum CPU and memory that each pod can use. Set the memory limit equal to the
                          memory request; otherwise, a node under memory pressure can kill the pod at any
                          time.
                        properties:
                          cpu:
                            description: CPU quantity in cores, such as `2`, or in millicores, such as `250m`.
                            maxLength: 32
                            x-kubernetes-int-or-string: true
                            x-kubernetes-validations:
                            - message: "invalid CPU quantity: use cores, such as 2 or 0.5, or millicores, such as 250m (at most 10000 cores)"
                              rule: >-
                                isQuantity(string(self)) && ([quantity(string(self))].all(q,
                                q.compareTo(quantity('0')) >= 0 && q.compareTo(quantity('10k')) <= 0))
                          memory:
                            description: Memory quantity, such as `512Mi` or `2Gi`.
                            maxLength: 32
                            x-kubernetes-int-or-string: true
                            x-kubernetes-validations:
                            - message: "memory must be a valid quantity of at least 1Mi: include the unit, as in 512Mi or 2Gi (512m means half a byte, 512 means 512 bytes, and MB is not a valid unit)"
                              rule: >-
                                isQuantity(string(self)) && ([quantity(string(self))].all(q,
                                q.compareTo(quantity('0')) == 0 || q.compareTo(quantity('1Mi')) >= 0))
                        type: object
                      requests:
                        description: CPU and memory that the scheduler reserves for each pod.
                        properties:
                          cpu:
                            description: CPU quantity in cores, such as `2`, or in millicores, such as `250m`.
                            maxLength: 32
                            x-kubernetes-int-or-string: true
                            x-kubernetes-validations:
                            - message: "invalid CPU quantity: use cores, such as 2 or 0.5, or millicores, such as 250m (at most 10000 cores)"
                              rule: >-
                                isQuantity(string(self)) && ([quantity(string(self))].all(q,
                                q.compareTo(quantity('0')) >= 0 && q.compareTo(quantity('10k')) <= 0))
                          memory:
                            description: Memory quantity, such as `512Mi` or `2Gi`.
                            maxLength: 32
                            x-kubernetes-int-or-string: true
                            x-kubernetes-validations:
                            - message: "memory must be a valid quantity of at least 1Mi: include the unit, as in 512Mi or 2Gi (512m means half a byte, 512 means 512 bytes, and MB is not a valid unit)"
                              rule: >-
                                isQuantity(string(self)) && ([quantity(string(self))].all(q,
                                q.compareTo(quantity('0')) == 0 || q.compareTo(quantity('1Mi')) >= 0))
                        type: object
                    type: object
                  secondPerson:
                    description: >-
                      Kinds of privacy request that need two-person approval. If a staff member
                      submits such a request, it waits until another user approves it. This applies to
                      requests submitted in the desk, and to requests that staff (callers with the RBAC verb
                      `identify`) submit through the requests API. No approval is needed where the law
                      forbids verifying the requester's identity, as for opt-outs in California.
                    items:
                      description: Kind of privacy request.
                      enum:
                      - deletion
                      - access
                      - correction
                      - opt-out
                      type: string
                    maxItems: 4
                    type: array
                    x-kubernetes-list-type: set
                  service:
                    description: Settings for the desk's Service, `WORKFLOW-desk`.
                    properties:
                      annotations:
                        additionalProperties:
                          maxLength: 1024
                          type: string
                          x-kubernetes-validations:
                          - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                            rule: "!self.contains('\\uFFFD')"
                        description: >-
                          Annotations to add to the Service, for example to configure an ingress
                          controller. An annotation that you remove here remains on the Service until you remove it
                          there too.
                        maxProperties: 16
                        type: object
                        x-kubernetes-validations:
                        - message: "invalid annotation key: use a name with an optional DNS prefix, for example example.com/internal"
                          rule: >-
                            self.all(k,
                            k.matches('^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?$') && size(k) <= 316)
                      appProtocol:
                        description: >-
                          Value of `appProtocol` for the Service's port, such as `https` or `HTTPS`. Some
                          Gateway API implementations need it to connect with TLS, and they differ in the
                          spelling that they accept. If unset, the port has no `appProtocol`.
                        maxLength: 316
                        minLength: 1
                        pattern: ^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?$
                        type: string
                    type: object
                  signIn:
                    description: >-
                      Single sign-on through an OpenID Connect (OIDC) identity provider. If unset,
                      users can sign in only through `kubectl domicile desk`, with a ServiceAccount in
                      the workflow's namespace.
                    properties:
                      caFrom:
                        description: >-
                          Reference to the Secret that holds the PEM-encoded CA certificate for verifying
                          the identity provider. If unset, the public root CAs are trusted.
                        properties:
                          secretKeyRef:
                            description: Reference to a key of a Secret in the same namespace.
                            properties:
                              key:
                                description: Key in the Secret under which the value is stored.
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
                        description: OAuth client ID of the desk at the identity provider.
                        maxLength: 256
                        minLength: 1
                        type: string
                        x-kubernetes-validations:
                        - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                          rule: "!self.contains('\\uFFFD')"
                      clientSecretFrom:
                        description: Reference to the Secret that holds the desk's OAuth client secret.
                        properties:
                          secretKeyRef:
                            description: Reference to a key of a Secret in the same namespace.
                            properties:
                              key:
                                description: Key in the Secret under which the value is stored.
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
                        description: >-
                          Whether users need a verified email address to sign in. Applies only if
                          `userClaim` is `email`. With `Required`, the token must confirm the address in the claim
                          `email_verified` or `xms_edov`. `Optional` also accepts tokens that have neither
                          claim; use it only if users cannot change their address at the identity
                          provider. An address that the provider reports as unverified is always rejected. Defaults
                          to `Required`.
                        enum:
                        - Required
                        - Optional
                        type: string
                      groups:
                        description: >-
                          Names of the identity provider's groups to which RoleBindings can grant desk
                          permissions. The desk ignores a user's membership in any other group. If unset,
                          permissions can be granted only to individual users.
                        items:
                          maxLength: 128
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                            rule: "!self.contains('\\uFFFD')"
                        maxItems: 16
                        type: array
                        x-kubernetes-list-type: set
                      groupsClaim:
                        default: groups
                        description: Token claim that lists a user's groups. Defaults to `groups`.
                        maxLength: 256
                        minLength: 1
                        type: string
                        x-kubernetes-validations:
                        - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                          rule: "!self.contains('\\uFFFD')"
                      issuer:
                        description: >-
                          Issuer URL of the identity provider, exactly as it appears in the `iss` claim
                          of its tokens. At the provider, register the desk's `url` followed by `/signed-in`
                          as the redirect URI, for example `https://privacy.example.com/signed-in`.
                        maxLength: 1024
                        pattern: ^https://[^\s/@?#]+(/[^\s?#]*)?$
                        type: string
                        x-kubernetes-validations:
                        - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                          rule: "!self.contains('\\uFFFD')"
                      prefix:
                        default: "desk:"
                        description: >-
                          Prefix that is added to user and group names for RBAC. For example, with
                          `desk:`, the user `ada@example.com` is `desk:ada@example.com` in RoleBindings. If the
                          Kubernetes API server uses the same identity provider, set this to the API
                          server's prefix. Defaults to `desk:`.
                        maxLength: 128
                        minLength: 1
                        type: string
                        x-kubernetes-validations:
                        - message: "this prefix could produce user or group names that start with 'system:'. Kubernetes reserves those names, and the identity provider could use them to grant administrator access: use a different prefix, such as 'desk:'"
                          rule: "!self.startsWith('system:') && !'system:'.startsWith(self)"
                        - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                          rule: "!self.contains('\\uFFFD')"
                      scopes:
                        description: >-
                          OAuth scopes to request in addition to `openid`. Add `offline_access` if the
                          provider issues refresh tokens only with that scope. If unset, the desk requests
                          `email` and `profile`. It also requests the scope `groups` if `signIn.groups` is
                          set. A default scope that the provider does not advertise is left out.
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
                          Token claim that identifies a user in RoleBindings and in the audit log. Users
                          must not be able to change its value. For Microsoft Entra ID, use `oid`. Defaults
                          to `email`.
                        maxLength: 256
                        minLength: 1
                        type: string
                        x-kubernetes-validations:
                        - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                          rule: "!self.contains('\\uFFFD')"
                    required:
                    - clientId
                    - clientSecretFrom
                    - issuer
                    type: object
                  tolerations:
                    description: Tolerations for the desk pods. They never override the residency policy.
                    items:
                      description: >-
                        A toleration that allows pods to be scheduled on nodes with a matching taint,
                        as in a pod's `spec.tolerations`.
                      properties:
                        effect:
                          description: "Taint effect to match: `NoSchedule`, `PreferNoSchedule` or `NoExecute`. If unset, the toleration matches all effects."
                          enum:
                          - NoSchedule
                          - PreferNoSchedule
                          - NoExecute
                          type: string
                        key:
                          description: >-
                            Taint key to match. If unset, `operator` must be `Exists`, and the toleration
                            matches all taint keys.
                          maxLength: 317
                          minLength: 1
                          pattern: ^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?$
                          type: string
                        operator:
                          description: >-
                            How the taint's value is matched. `Equal` requires it to equal `value`;
                            `Exists` matches any value. Defaults to `Equal`.
                          enum:
                          - Equal
                          - Exists
                          type: string
                        tolerationSeconds:
                          description: >-
                            Time in seconds that a running pod stays on a node after a matching taint is
                            added. Requires the effect `NoExecute`. If unset, the taint never evicts the pod.
                          format: int64
                          maximum: 31536000
                          minimum: 0
                          type: integer
                        value:
                          description: Taint value to match. Must be unset if `operator` is `Exists`.
                          maxLength: 63
                          pattern: ^(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?$
                          type: string
                      type: object
                      x-kubernetes-validations:
                      - message: "a toleration without a key must use the operator Exists, which matches every taint: set a key, or set operator to Exists"
                        rule: has(self.key) || (has(self.operator) && self.operator == 'Exists')
                      - message: "value must be unset when operator is Exists: remove value, or set operator to Equal"
                        rule: "!has(self.value) || !has(self.operator) || self.operator == 'Equal'"
                      - message: "tolerationSeconds applies only to evictions: set effect to NoExecute, or remove tolerationSeconds"
                        rule: "!has(self.tolerationSeconds) || (has(self.effect) && self.effect == 'NoExecute')"
                    maxItems: 16
                    type: array
                    x-kubernetes-list-type: atomic
                  url:
                    description: >-
                      External URL of the desk, such as `https://privacy.example.com`. It must use
                      HTTPS, have no path, and have a host name that serves only the desk. The host name
                      can point to an Ingress. Required for `signIn`. If unset, the desk is reachable
                      only through `kubectl domicile desk`.
                    maxLength: 268
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: >-
                        url must be an HTTPS URL with a dedicated lowercase host name and no path, such
                        as https://privacy.example.com
                      rule: self.matches('^https://[a-z0-9]([-a-z0-9.]*[a-z0-9])?(:[1-9][0-9]{0,4})?/?$')
                    - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                      rule: "!self.contains('\\uFFFD')"
                type: object
                x-kubernetes-validations:
                - fieldPath: .url
                  message: "signIn requires url, because the identity provider redirects browsers to it: set spec.desk.url to the external URL of the desk"
                  rule: "!has(self.signIn) || has(self.url)"
              formerIdentifiers:
                description: >-
                  Names that you have removed from `identifiers`. Legal holds, opt-outs and open
                  requests refer to identifiers by name, so keep each entry for as long as the
                  workflow exists. If a name is removed without an entry, lookups report that they are
                  incomplete, and a hold with that name stops all erasures at its targets.
                items:
                  description: An identifier that was renamed or removed.
                  properties:
                    name:
                      description: The name that the identifier had.
                      maxLength: 32
                      minLength: 1
                      pattern: ^[a-z][A-Za-z0-9]*$
                      type: string
                    renamedTo:
                      description: >-
                        The identifier's current name. If unset, you confirm that holds and opt-outs no
                        longer apply by this identifier.
                      maxLength: 32
                      minLength: 1
                      pattern: ^[a-z][A-Za-z0-9]*$
                      type: string
                  required:
                  - name
                  type: object
                maxItems: 32
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
              gateway:
                default:
                  replicas:
                    max: 6
                    min: 2
                description: >-
                  Settings for the gateway, the HTTP API that receives privacy requests. It
                  acknowledges a request only after the request is durably stored.
                properties:
                  priorityClassName:
                    description: >-
                      Name of the PriorityClass for the gateway pods, which determines their
                      scheduling and preemption priority.
                    maxLength: 253
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                      rule: "!self.contains('\\uFFFD')"
                  replicas:
                    default:
                      max: 6
                      min: 2
                    description: >-
                      Minimum and maximum number of gateway replicas. The gateway is autoscaled
                      within this range based on its load.
                    properties:
                      max:
                        default: 6
                        description: Maximum number of gateway replicas. Defaults to 6.
                        format: int32
                        maximum: 100
                        minimum: 1
                        type: integer
                      min:
                        default: 2
                        description: >-
                          Minimum number of gateway replicas. With a single replica, no privacy requests
                          are accepted while its node is down. Defaults to 2.
                        format: int32
                        maximum: 100
                        minimum: 1
                        type: integer
                    type: object
                    x-kubernetes-validations:
                    - message: "min is greater than max: increase max, or decrease min"
                      rule: self.min <= self.max
                  resources:
                    description: CPU and memory requests and limits for each gateway pod.
                    properties:
                      limits:
                        description: >-
                          Maximum CPU and memory that each pod can use. Set the memory limit equal to the
                          memory request; otherwise, a node under memory pressure can kill the pod at any
                          time.
                        properties:
                          cpu:
                            description: CPU quantity in cores, such as `2`, or in millicores, such as `250m`.
                            maxLength: 32
                            x-kubernetes-int-or-string: true
                            x-kubernetes-validations:
                            - message: "invalid CPU quantity: use cores, such as 2 or 0.5, or millicores, such as 250m (at most 10000 cores)"
                              rule: >-
                                isQuantity(string(self)) && ([quantity(string(self))].all(q,
                                q.compareTo(quantity('0')) >= 0 && q.compareTo(quantity('10k')) <= 0))
                          memory:
                            description: Memory quantity, such as `512Mi` or `2Gi`.
                            maxLength: 32
                            x-kubernetes-int-or-string: true
                            x-kubernetes-validations:
                            - message: "memory must be a valid quantity of at least 1Mi: include the unit, as in 512Mi or 2Gi (512m means half a byte, 512 means 512 bytes, and MB is not a valid unit)"
                              rule: >-
                                isQuantity(string(self)) && ([quantity(string(self))].all(q,
                                q.compareTo(quantity('0')) == 0 || q.compareTo(quantity('1Mi')) >= 0))
                        type: object
                      requests:
                        description: CPU and memory that the scheduler reserves for each pod.
                        properties:
                          cpu:
                            description: CPU quantity in cores, such as `2`, or in millicores, such as `250m`.
                            maxLength: 32
                            x-kubernetes-int-or-string: true
                            x-kubernetes-validations:
                            - message: "invalid CPU quantity: use cores, such as 2 or 0.5, or millicores, such as 250m (at most 10000 cores)"
                              rule: >-
                                isQuantity(string(self)) && ([quantity(string(self))].all(q,
                                q.compareTo(quantity('0')) >= 0 && q.compareTo(quantity('10k')) <= 0))
                          memory:
                            description: Memory quantity, such as `512Mi` or `2Gi`.
                            maxLength: 32
                            x-kubernetes-int-or-string: true
                            x-kubernetes-validations:
                            - message: "memory must be a valid quantity of at least 1Mi: include the unit, as in 512Mi or 2Gi (512m means half a byte, 512 means 512 bytes, and MB is not a valid unit)"
                              rule: >-
                                isQuantity(string(self)) && ([quantity(string(self))].all(q,
                                q.compareTo(quantity('0')) == 0 || q.compareTo(quantity('1Mi')) >= 0))
                        type: object
                    type: object
                  service:
                    description: Settings for the gateway's Service, `WORKFLOW-gateway`.
                    properties:
                      annotations:
                        additionalProperties:
                          maxLength: 1024
                          type: string
                          x-kubernetes-validations:
                          - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                            rule: "!self.contains('\\uFFFD')"
                        description: >-
                          Annotations to add to the Service, for example to configure an ingress
                          controller. An annotation that you remove here remains on the Service until you remove it
                          there too.
                        maxProperties: 16
                        type: object
                        x-kubernetes-validations:
                        - message: "invalid annotation key: use a name with an optional DNS prefix, for example example.com/internal"
                          rule: >-
                            self.all(k,
                            k.matches('^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?$') && size(k) <= 316)
                      appProtocol:
                        description: >-
                          Value of `appProtocol` for the Service's port, such as `https` or `HTTPS`. Some
                          Gateway API implementations need it to connect with TLS, and they differ in the
                          spelling that they accept. If unset, the port has no `appProtocol`.
                        maxLength: 316
                        minLength: 1
                        pattern: ^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?$
                        type: string
                    type: object
                  sharedAudience:
                    description: >-
                      Ignored. The gateway and the desk accept only tokens with the audience
                      `domicile.dev/NAMESPACE/WORKFLOW`.
                    type: boolean
                  tolerations:
                    description: Tolerations for the gateway pods. They never override the residency policy.
                    items:
                      description: >-
                        A toleration that allows pods to be scheduled on nodes with a matching taint,
                        as in a pod's `spec.tolerations`.
                      properties:
                        effect:
                          description: "Taint effect to match: `NoSchedule`, `PreferNoSchedule` or `NoExecute`. If unset, the toleration matches all effects."
                          enum:
                          - NoSchedule
                          - PreferNoSchedule
                          - NoExecute
                          type: string
                        key:
                          description: >-
                            Taint key to match. If unset, `operator` must be `Exists`, and the toleration
                            matches all taint keys.
                          maxLength: 317
                          minLength: 1
                          pattern: ^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?$
                          type: string
                        operator:
                          description: >-
                            How the taint's value is matched. `Equal` requires it to equal `value`;
                            `Exists` matches any value. Defaults to `Equal`.
                          enum:
                          - Equal
                          - Exists
                          type: string
                        tolerationSeconds:
                          description: >-
                            Time in seconds that a running pod stays on a node after a matching taint is
                            added. Requires the effect `NoExecute`. If unset, the taint never evicts the pod.
                          format: int64
                          maximum: 31536000
                          minimum: 0
                          type: integer
                        value:
                          description: Taint value to match. Must be unset if `operator` is `Exists`.
                          maxLength: 63
                          pattern: ^(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?$
                          type: string
                      type: object
                      x-kubernetes-validations:
                      - message: "a toleration without a key must use the operator Exists, which matches every taint: set a key, or set operator to Exists"
                        rule: has(self.key) || (has(self.operator) && self.operator == 'Exists')
                      - message: "value must be unset when operator is Exists: remove value, or set operator to Equal"
                        rule: "!has(self.value) || !has(self.operator) || self.operator == 'Equal'"
                      - message: "tolerationSeconds applies only to evictions: set effect to NoExecute, or remove tolerationSeconds"
                        rule: "!has(self.tolerationSeconds) || (has(self.effect) && self.effect == 'NoExecute')"
                    maxItems: 16
                    type: array
                    x-kubernetes-list-type: atomic
                type: object
              identifiers:
                description: >-
                  Names of the identifiers that a privacy request can use to specify its data
                  subject, such as `customerId` or `email`. Target rules refer to them in `where` and
                  in placeholders such as `{customerId}`. List names only, never values.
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
                description: >-
                  Image pull Secrets for the gateway, worker and desk pods, which all run the
                  operator's image. The Secrets must be in the workflow's namespace. Defaults to
                  `spec.postgres.imagePullSecrets` of the store in `ledgerRef`.
                items:
                  description: Reference to a Secret in the same namespace.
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
                description: >-
                  Reference to the PrivacyDataStore, in the same namespace, that hosts the ledger
                  (the database of privacy requests). The ledger has the same replication,
                  failover and data residency as the rest of that store. The reference cannot be changed.
                properties:
                  name:
                    description: Name of the referenced object.
                    maxLength: 63
                    minLength: 1
                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                    type: string
                required:
                - name
                type: object
                x-kubernetes-validations:
                - message: "spec.ledgerRef cannot be changed, because the workflow's requests are stored there: a workflow with another ledger would have none of its requests, legal holds and opt-outs"
                  rule: self == oldSelf
              mail:
                description: >-
                  SMTP relay through which workers send acknowledgments and responses to data
                  subjects. If unset, Domicile sends no mail.
                properties:
                  caFrom:
                    description: >-
                      Reference to the Secret that holds the PEM-encoded CA certificate for verifying
                      the relay. If unset, the public root CAs are trusted.
                    properties:
                      secretKeyRef:
                        description: Reference to a key of a Secret in the same namespace.
                        properties:
                          key:
                            description: Key in the Secret under which the value is stored.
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
                  emailIdentifier:
                    description: >-
                      Name of the identifier, from `spec.identifiers`, that holds the data subject's
                      email address. Defaults to `email`.
                    maxLength: 32
                    minLength: 1
                    pattern: ^[a-z][A-Za-z0-9]*$
                    type: string
                  from:
                    description: >-
                      Sender of the mail, as `privacy@example.com` or `Example Privacy
                      <privacy@example.com>`. Replies go to this address.
                    maxLength: 320
                    minLength: 3
                    type: string
                    x-kubernetes-validations:
                    - message: "invalid sender: use one ASCII address, as in privacy@example.com or Example Privacy <privacy@example.com>"
                      rule: >-
                        self.matches('^([^<>@[:cntrl:]]*<[!-;=?A-~]+@[-.A-Za-z0-9]+>|[!-;=?A-~]+@[-.A-Za-z0-9]+)$')
                    - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                      rule: "!self.contains('\\uFFFD')"
                  headers:
                    description: Headers to add to each email, for the options of a relay.
                    items:
                      description: A header of an email.
                      properties:
                        name:
                          description: >-
                            Name of the header. It must start with `X-`, so that it cannot replace a
                            standard header, and must not be `X-SMTPAPI`.
                          maxLength: 64
                          pattern: ^[Xx]-[-A-Za-z0-9]+$
                          type: string
                        value:
                          description: Value of the header, in printable ASCII.
                          maxLength: 900
                          minLength: 1
                          pattern: ^[ -~]+$
                          type: string
                      required:
                      - name
                      - value
                      type: object
                    maxItems: 16
                    type: array
                    x-kubernetes-list-map-keys:
                    - name
                    x-kubernetes-list-type: map
                  language:
                    description: >-
                      Language tag of the letter templates in `spec.desk.lettersFrom` to use, such as
                      `de`. Defaults to `en`.
                    maxLength: 35
                    minLength: 2
                    pattern: ^[a-z]{2,3}(-[A-Za-z0-9]+)*$
                    type: string
                  oauth:
                    description: >-
                      OAuth client whose tokens authenticate to the relay (XOAUTH2), as Microsoft 365
                      requires. The mailbox is the user in the relay's URL, or else the address in
                      `from`. The URL must have no password, and `extensions` must be unset.
                    properties:
                      caFrom:
                        description: >-
                          Reference to the Secret that holds the PEM-encoded CA certificate for verifying
                          the authorization server. If unset, the public root CAs are trusted.
                        properties:
                          secretKeyRef:
                            description: Reference to a key of a Secret in the same namespace.
                            properties:
                              key:
                                description: Key in the Secret under which the value is stored.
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
                        description: Client ID.
                        maxLength: 256
                        minLength: 1
                        pattern: ^[ -~]+$
                        type: string
                      clientSecretFrom:
                        description: Reference to the Secret that holds the client secret.
                        properties:
                          secretKeyRef:
                            description: Reference to a key of a Secret in the same namespace.
                            properties:
                              key:
                                description: Key in the Secret under which the value is stored.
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
                      extensions:
                        description: >-
                          SASL extensions to send with the token, each as `NAME=VALUE`. Confluent Cloud
                          requires `logicalCluster` and `identityPoolId`.
                        items:
                          maxLength: 256
                          pattern: ^[A-Za-z]+=[ -~]+$
                          type: string
                        maxItems: 8
                        type: array
                        x-kubernetes-list-type: set
                      scope:
                        description: >-
                          Scopes to request, separated by spaces. If unset, the authorization server's
                          default applies.
                        maxLength: 1024
                        minLength: 1
                        pattern: ^[ -~]+$
                        type: string
                      tokenURL:
                        description: HTTPS URL of the authorization server's token endpoint.
                        maxLength: 1024
                        pattern: ^https://[^\s/@?#]+(/[^\s#]*)?$
                        type: string
                        x-kubernetes-validations:
                        - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                          rule: "!self.contains('\\uFFFD')"
                    required:
                    - clientId
                    - clientSecretFrom
                    - tokenURL
                    type: object
                  region:
                    description: >-
                      Name of the Region whose workers send the mail. It needs a pool in
                      `spec.workers.pools` with `min` of at least 1. Only these workers mount the relay's
                      credentials.
                    maxLength: 63
                    minLength: 1
                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                    type: string
                  sendgrid:
                    description: >-
                      Settings for mail that SendGrid delivers. If set, the gateway accepts
                      SendGrid's reports of dropped and bounced letters.
                    properties:
                      verificationKey:
                        description: "Public key of the signed Event Webhook, as SendGrid displays it: a Base64-encoded ECDSA P-256 key that starts with `MFkw`."
                        maxLength: 124
                        pattern: ^MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAE[A-Za-z0-9+/]{86}==$
                        type: string
                    required:
                    - verificationKey
                    type: object
                  urlFrom:
                    description: "Reference to the Secret that holds the relay's URL: `smtp://USER:PASSWORD@HOST` for STARTTLS (port 587 by default), or `smtps://` for implicit TLS (port 465). Workers never send mail without verified TLS."
                    properties:
                      secretKeyRef:
                        description: Reference to a key of a Secret in the same namespace.
                        properties:
                          key:
                            description: Key in the Secret under which the value is stored.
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
                - from
                - region
                - urlFrom
                type: object
              nobodyFound:
                default:
                  lists: Close
                  requests: Review
                description: >-
                  What happens to privacy requests that match no data in any target. This occurs
                  if your systems do not know the data subject, or spell an identifier differently.
                properties:
                  lists:
                    default: Close
                    description: >-
                      What happens to a privacy request that matches no data, if it came from a bulk
                      import or a public deletion registry (such as California's DROP). Such lists
                      often name people who are not in your systems. `Review` keeps the request open in the
                      state `in-review` until a user closes or retries it. `Close` closes it in the
                      state `nobody-found`. Defaults to `Close`.
                    enum:
                    - Review
                    - Close
                    type: string
                  requests:
                    default: Review
                    description: >-
                      What happens to an individually submitted privacy request that matches no data.
                      `Review` keeps it open in the state `in-review` until a user closes or retries
                      it. `Close` closes it in the state `nobody-found`. Defaults to `Review`.
                    enum:
                    - Review
                    - Close
                    type: string
                type: object
              portal:
                description: >-
                  Settings for the portal, on which data subjects submit requests, opt out and
                  download their exports. Requires `mail`. If unset, the workflow has no public
                  pages, and staff deliver exports themselves.
                properties:
                  autoApprove:
                    description: >-
                      Kinds of request that start without approval by staff. Only `deletion` and
                      `access` are accepted here. A verified mailbox is then the only proof of the
                      requester's identity. Staff still release each export.
                    items:
                      description: Kind of privacy request.
                      enum:
                      - deletion
                      - access
                      - correction
                      - opt-out
                      type: string
                    maxItems: 4
                    type: array
                    x-kubernetes-list-type: set
                    x-kubernetes-validations:
                    - message: autoApprove can list only deletion and access
                      rule: self.all(k, k in ['deletion', 'access'])
                  certificateFrom:
                    description: >-
                      TLS certificate for the host name in `url`. If unset, the portal uses a
                      certificate from the workflow's own CA, which an Ingress can verify with the CA in the
                      ConfigMap `WORKFLOW-gateway-ca`.
                    properties:
                      secretRef:
                        description: >-
                          Reference to a Secret in the workflow's namespace that has the keys `tls.crt`
                          and `tls.key`, such as one that cert-manager issues.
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
                  codesPerHour:
                    default: 1000
                    description: >-
                      Maximum number of codes per hour for new requests. Codes for downloads, and
                      opt-outs, each have a limit of the same size. Defaults to 1,000.
                    format: int32
                    maximum: 100000
                    minimum: 1
                    type: integer
                  otherMethods:
                    description: >-
                      The other ways to make a request, such as `Call 1-800-555-0100.` Every page
                      shows this text, also while the gateway is unavailable.
                    maxLength: 1000
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: "otherMethods is blank: state a phone number or an address"
                      rule: self.trim() != ''
                    - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                      rule: "!self.contains('\\uFFFD')"
                  priorityClassName:
                    description: >-
                      Name of the PriorityClass for the portal pods, which determines their
                      scheduling and preemption priority.
                    maxLength: 253
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                      rule: "!self.contains('\\uFFFD')"
                  replicas:
                    default: 2
                    description: >-
                      Number of portal replicas. With 0, your own website serves the pages at `url`
                      and calls the gateway. Defaults to 2.
                    format: int32
                    maximum: 10
                    minimum: 0
                    type: integer
                  resources:
                    description: CPU and memory requests and limits for each portal pod.
                    properties:
                      limits:
                        description: >-
                          Maximum CPU and memory that each pod can use. Set the memory limit equal to the
                          memory request; otherwise, a node under memory pressure can kill the pod at any
                          time.
                        properties:
                          cpu:
                            description: CPU quantity in cores, such as `2`, or in millicores, such as `250m`.
                            maxLength: 32
                            x-kubernetes-int-or-string: true
                            x-kubernetes-validations:
                            - message: "invalid CPU quantity: use cores, such as 2 or 0.5, or millicores, such as 250m (at most 10000 cores)"
                              rule: >-
                                isQuantity(string(self)) && ([quantity(string(self))].all(q,
                                q.compareTo(quantity('0')) >= 0 && q.compareTo(quantity('10k')) <= 0))
                          memory:
                            description: Memory quantity, such as `512Mi` or `2Gi`.
                            maxLength: 32
                            x-kubernetes-int-or-string: true
                            x-kubernetes-validations:
                            - message: "memory must be a valid quantity of at least 1Mi: include the unit, as in 512Mi or 2Gi (512m means half a byte, 512 means 512 bytes, and MB is not a valid unit)"
                              rule: >-
                                isQuantity(string(self)) && ([quantity(string(self))].all(q,
                                q.compareTo(quantity('0')) == 0 || q.compareTo(quantity('1Mi')) >= 0))
                        type: object
                      requests:
                        description: CPU and memory that the scheduler reserves for each pod.
                        properties:
                          cpu:
                            description: CPU quantity in cores, such as `2`, or in millicores, such as `250m`.
                            maxLength: 32
                            x-kubernetes-int-or-string: true
                            x-kubernetes-validations:
                            - message: "invalid CPU quantity: use cores, such as 2 or 0.5, or millicores, such as 250m (at most 10000 cores)"
                              rule: >-
                                isQuantity(string(self)) && ([quantity(string(self))].all(q,
                                q.compareTo(quantity('0')) >= 0 && q.compareTo(quantity('10k')) <= 0))
                          memory:
                            description: Memory quantity, such as `512Mi` or `2Gi`.
                            maxLength: 32
                            x-kubernetes-int-or-string: true
                            x-kubernetes-validations:
                            - message: "memory must be a valid quantity of at least 1Mi: include the unit, as in 512Mi or 2Gi (512m means half a byte, 512 means 512 bytes, and MB is not a valid unit)"
                              rule: >-
                                isQuantity(string(self)) && ([quantity(string(self))].all(q,
                                q.compareTo(quantity('0')) == 0 || q.compareTo(quantity('1Mi')) >= 0))
                        type: object
                    type: object
                  service:
                    description: Settings for the portal's Service, `WORKFLOW-portal`.
                    properties:
                      annotations:
                        additionalProperties:
                          maxLength: 1024
                          type: string
                          x-kubernetes-validations:
                          - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                            rule: "!self.contains('\\uFFFD')"
                        description: >-
                          Annotations to add to the Service, for example to configure an ingress
                          controller. An annotation that you remove here remains on the Service until you remove it
                          there too.
                        maxProperties: 16
                        type: object
                        x-kubernetes-validations:
                        - message: "invalid annotation key: use a name with an optional DNS prefix, for example example.com/internal"
                          rule: >-
                            self.all(k,
                            k.matches('^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?$') && size(k) <= 316)
                      appProtocol:
                        description: >-
                          Value of `appProtocol` for the Service's port, such as `https` or `HTTPS`. Some
                          Gateway API implementations need it to connect with TLS, and they differ in the
                          spelling that they accept. If unset, the port has no `appProtocol`.
                        maxLength: 316
                        minLength: 1
                        pattern: ^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?$
                        type: string
                    type: object
                  textsFrom:
                    description: >-
                      Translations, logo and stylesheet. If unset, the portal has its built-in
                      English texts.
                    properties:
                      configMapRef:
                        description: >-
                          Reference to a ConfigMap in the workflow's namespace with any of the keys
                          `texts.LANGUAGE`, `logo.svg`, `logo.png` and `style.css`.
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
                  tolerations:
                    description: Tolerations for the portal pods. They never override the residency policy.
                    items:
                      description: >-
                        A toleration that allows pods to be scheduled on nodes with a matching taint,
                        as in a pod's `spec.tolerations`.
                      properties:
                        effect:
                          description: "Taint effect to match: `NoSchedule`, `PreferNoSchedule` or `NoExecute`. If unset, the toleration matches all effects."
                          enum:
                          - NoSchedule
                          - PreferNoSchedule
                          - NoExecute
                          type: string
                        key:
                          description: >-
                            Taint key to match. If unset, `operator` must be `Exists`, and the toleration
                            matches all taint keys.
                          maxLength: 317
                          minLength: 1
                          pattern: ^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?$
                          type: string
                        operator:
                          description: >-
                            How the taint's value is matched. `Equal` requires it to equal `value`;
                            `Exists` matches any value. Defaults to `Equal`.
                          enum:
                          - Equal
                          - Exists
                          type: string
                        tolerationSeconds:
                          description: >-
                            Time in seconds that a running pod stays on a node after a matching taint is
                            added. Requires the effect `NoExecute`. If unset, the taint never evicts the pod.
                          format: int64
                          maximum: 31536000
                          minimum: 0
                          type: integer
                        value:
                          description: Taint value to match. Must be unset if `operator` is `Exists`.
                          maxLength: 63
                          pattern: ^(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?$
                          type: string
                      type: object
                      x-kubernetes-validations:
                      - message: "a toleration without a key must use the operator Exists, which matches every taint: set a key, or set operator to Exists"
                        rule: has(self.key) || (has(self.operator) && self.operator == 'Exists')
                      - message: "value must be unset when operator is Exists: remove value, or set operator to Equal"
                        rule: "!has(self.value) || !has(self.operator) || self.operator == 'Equal'"
                      - message: "tolerationSeconds applies only to evictions: set effect to NoExecute, or remove tolerationSeconds"
                        rule: "!has(self.tolerationSeconds) || (has(self.effect) && self.effect == 'NoExecute')"
                    maxItems: 16
                    type: array
                    x-kubernetes-list-type: atomic
                  trustedProxies:
                    description: >-
                      CIDR ranges of the proxies in front of the portal, such as the Ingress
                      controller's pods. Only their `X-Forwarded-For` header is trusted. Without them, all
                      visitors share the proxy's limit of 60 forms an hour.
                    items:
                      maxLength: 43
                      type: string
                      x-kubernetes-validations:
                      - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                        rule: "!self.contains('\\uFFFD')"
                    maxItems: 64
                    type: array
                    x-kubernetes-list-type: set
                    x-kubernetes-validations:
                    - message: "an entry is not a CIDR range: write it like 10.0.0.0/8, or 10.1.2.3/32 for one address"
                      rule: self.all(r, r.matches('^[0-9a-fA-F:.]+/[0-9]+$'))
                  url:
                    description: >-
                      External HTTPS URL of the portal, such as `https://rights.example.com`. Emails
                      link to it. It needs a host name of its own, and can have a path only if
                      `replicas` is 0.
                    maxLength: 268
                    pattern: >-
                      ^https://[a-z0-9]([-a-z0-9.]*[a-z0-9])?(:[1-9][0-9]{0,4})?(/[-._~A-Za-z0-9]+)*/?$
                    type: string
                required:
                - otherMethods
                - url
                type: object
                x-kubernetes-validations:
                - fieldPath: .url
                  message: "url has a path: remove it, or set replicas to 0 if your own website serves the pages"
                  rule: self.replicas == 0 || self.url.matches('^https://[^/]+/?$')
              promptnessSeconds:
                default: 10
                description: >-
                  Threshold in seconds for adding a worker when no deadline is at risk. For
                  example, with 300, the operator adds a worker only if that clears the backlog more
                  than 5 minutes sooner. The time saved must also exceed the overhead of starting and
                  stopping a worker (initially 45 seconds). A higher value handles bursts with
                  fewer workers. Workers that are needed to meet a legal deadline are added regardless
                  of this value. Defaults to 10.
                format: int32
                maximum: 86400
                minimum: 1
                type: integer
              regimes:
                description: >-
                  Privacy laws under which the workflow handles privacy requests, such as
                  `eu-gdpr` or `us-ca-ccpa`. If several laws apply to a request, Domicile uses the
                  earliest deadline and the broadest erasure scope. See docs/reference/privacy-laws.md for
                  the deadlines of each law.
                items:
                  description: A privacy law whose deadlines and obligations are built into Domicile.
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
                  - us-al
                  - us-la
                  - us-ok
                  type: string
                maxItems: 64
                minItems: 1
                type: array
                x-kubernetes-list-type: set
              residencyPolicyRef:
                description: >-
                  Reference to the ResidencyPolicy that defines the regions in which the
                  workflow's pods may run. Gateways and the desk run only where the policy permits
                  `Gateway`, and workers only where it permits `Worker`.
                properties:
                  name:
                    description: Name of the referenced object.
                    maxLength: 63
                    minLength: 1
                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                    type: string
                required:
                - name
                type: object
              resolve:
                description: "Identity resolution: a query that finds the identifiers that the targets need, such as a customer ID, from one that the data subject knows, such as an email address. If unset, each privacy request must carry all identifiers that the targets need."
                properties:
                  compare:
                    description: >-
                      Comparison modes for the columns in `where`, as in an erasure rule. Use
                      `CaseInsensitive` for email addresses. Must be unset for a Webhook target.
                    items:
                      description: Comparison mode for one column in `where`.
                      properties:
                        column:
                          description: Name of the column, which must be listed in `where`.
                          maxLength: 64
                          minLength: 1
                          pattern: ^[ -~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+$
                          type: string
                        countryCode:
                          description: >-
                            Country calling code to assume for phone numbers in national format. For
                            example, with `"49"`, 0151 234 matches +49 151 234. Only for the mode `Telephone`. If
                            unset, a number in national format does not match one in international format.
                          maxLength: 3
                          minLength: 1
                          pattern: ^[1-9][0-9]{0,2}$
                          type: string
                        like:
                          description: >-
                            How the column is compared with the identifier. `Exact` compares character by
                            character. `Text` trims whitespace from the identifier and treats equivalent
                            Unicode forms (NFC and NFD) as equal. `CaseInsensitive` (or `AnyCase`), for email
                            addresses, works like `Text` but also ignores letter case and trims the column value.
                            `Code`, for customer or card numbers, works like `CaseInsensitive` but also
                            ignores spaces and hyphens within the value. `Telephone` compares only the digits of
                            phone numbers.
                          enum:
                          - Exact
                          - Text
                          - AnyCase
                          - Code
                          - Telephone
                          - CaseInsensitive
                          type: string
                      required:
                      - column
                      - like
                      type: object
                      x-kubernetes-validations:
                      - message: "countryCode applies only to the comparison mode Telephone: remove countryCode, or set 'like' to Telephone"
                        rule: "!has(self.countryCode) || self.like == 'Telephone'"
                    maxItems: 4
                    type: array
                    x-kubernetes-list-map-keys:
                    - column
                    x-kubernetes-list-type: map
                  displayColumns:
                    description: >-
                      Columns of `table` that staff see when they select among matching accounts,
                      such as `[name, last_login]`. The values are cut to 100 characters, and are never
                      used as identifiers. Must be unset for a Webhook target.
                    items:
                      maxLength: 64
                      minLength: 1
                      pattern: ^[ -~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+$
                      type: string
                    maxItems: 4
                    type: array
                    x-kubernetes-list-type: set
                  ifNoAccount:
                    description: Handling of a request whose lookup finds no account.
                    enum:
                    - Proceed
                    - Review
                    type: string
                  table:
                    description: >-
                      Name of the table that lists the accounts, such as `customer` or
                      `shop.customer`. Required for a PostgreSQL or MySQL target, and must be unset for a Webhook
                      target.
                    maxLength: 140
                    minLength: 1
                    pattern: >-
                      ^([ !#-\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+|"([
                      !#-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]|"")+")([.]([ !#-\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+|"([
                      !#-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]|"")+"))?$
                    type: string
                  target:
                    description: "Name of the target to query: a PostgreSQL or MySQL target, or a Webhook target with `resolveURL`."
                    maxLength: 63
                    minLength: 1
                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                    type: string
                  where:
                    additionalProperties:
                      maxLength: 32
                      minLength: 1
                      pattern: ^[a-z][A-Za-z0-9]*$
                      type: string
                    description: "Map from column name to the identifier to search by, such as `{email: email}`. For a Webhook target, the keys are the field names that the service receives."
                    maxProperties: 4
                    minProperties: 1
                    type: object
                  yields:
                    additionalProperties:
                      maxLength: 64
                      minLength: 1
                      pattern: ^[ -~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+$
                      type: string
                    description: "Map from identifier name to the column that holds its value, such as `{customerId: id}`. For a Webhook target, the values are the field names that the service returns. Privacy requests may omit these identifiers."
                    maxProperties: 8
                    minProperties: 1
                    type: object
                required:
                - target
                - where
                - yields
                type: object
              retention:
                default:
                  closedRequestsMonths: 24
                description: Retention period for the records of closed privacy requests.
                properties:
                  closedRequestsMonths:
                    default: 24
                    description: >-
                      Number of months to keep the record of a closed privacy request (its dates,
                      kind, outcome and evidence). Must be at least 24 if `spec.regimes` includes
                      `us-ca-ccpa`. A keyed hash of each erased data subject's identifiers is kept
                      indefinitely. Defaults to 24.
                    format: int32
                    maximum: 120
                    minimum: 1
                    type: integer
                type: object
              targets:
                description: >-
                  Systems that hold personal data, each with the rules for finding and erasing a
                  data subject. A privacy request completes only after it has completed in every
                  target.
                items:
                  description: >-
                    A system that holds personal data, and the rules for finding and erasing a data
                    subject in it.
                  properties:
                    azureBlob:
                      description: >-
                        Connection settings and blob name patterns for an Azure Blob Storage container.
                        Required for type `AzureBlob`.
                      properties:
                        account:
                          description: Name of the storage account.
                          maxLength: 24
                          minLength: 3
                          pattern: ^[a-z0-9]+$
                          type: string
                        caFrom:
                          description: >-
                            Reference to the Secret that holds the PEM-encoded CA certificate for verifying
                            the endpoint. If unset, the public root CAs are trusted.
                          properties:
                            secretKeyRef:
                              description: Reference to a key of a Secret in the same namespace.
                              properties:
                                key:
                                  description: Key in the Secret under which the value is stored.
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
                        container:
                          description: Name of the blob container.
                          maxLength: 63
                          minLength: 3
                          pattern: ^[a-z0-9]+(-[a-z0-9]+)*$
                          type: string
                        endpoint:
                          description: >-
                            Endpoint URL of the Blob service. Defaults to
                            `https://ACCOUNT.blob.core.windows.net`.
                          maxLength: 512
                          pattern: ^https?://[^\s/@?#]+/?$
                          type: string
                          x-kubernetes-validations:
                          - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                            rule: "!self.contains('\\uFFFD')"
                        objects:
                          description: >-
                            Patterns for the full keys of a data subject's objects, such as
                            `avatars/{customerId}.png`. Each needs one to four identifier placeholders. Set `prefixes`,
                            `objects`, or both.
                          items:
                            maxLength: 256
                            minLength: 3
                            type: string
                            x-kubernetes-validations:
                            - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                              rule: "!self.contains('\\uFFFD')"
                          maxItems: 32
                          type: array
                          x-kubernetes-list-type: set
                          x-kubernetes-validations:
                          - message: >-
                              an object key must have one to four placeholders, such as {customerId}, so that
                              it matches only one data subject. It must not contain other braces
                            rule: self.all(k, k.matches(r'^[^{}]*(\{\w+}[^{}]*){1,4}$'))
                          - message: >-
                              put a separator between adjacent placeholders; otherwise, two data subjects
                              could map to the same object key
                            rule: self.all(k, !k.contains('}{'))
                        prefixes:
                          description: >-
                            Patterns for the key prefixes of a data subject's objects, such as
                            `uploads/{customerId}/`. Each needs one to four identifier placeholders and must end with a
                            separator such as `/`. Set `prefixes`, `objects`, or both.
                          items:
                            maxLength: 256
                            minLength: 3
                            type: string
                            x-kubernetes-validations:
                            - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                              rule: "!self.contains('\\uFFFD')"
                          maxItems: 32
                          type: array
                          x-kubernetes-list-type: set
                          x-kubernetes-validations:
                          - message: >-
                              a prefix must have one to four placeholders, such as {customerId}, so that it
                              matches only one data subject. It must not contain other braces
                            rule: self.all(k, k.matches(r'^[^{}]*(\{\w+}[^{}]*){1,4}$'))
                          - message: "end a prefix with a separator such as '/', and also put a separator between adjacent placeholders: for customer 12, \"uploads/{customerId}\" would also erase the uploads of customer 123, so use \"uploads/{customerId}/\""
                            rule: self.all(k, !k.endsWith('}') && !k.contains('}{'))
                        resourceGroup:
                          description: Name of the storage account's resource group.
                          maxLength: 90
                          minLength: 1
                          pattern: ^[-\p{L}\p{N}_.()]*[-\p{L}\p{N}_()]$
                          type: string
                        servicePrincipal:
                          description: >-
                            Microsoft Entra application to authenticate as. Required unless
                            `workloadIdentity` is true.
                          properties:
                            clientId:
                              description: Application (client) ID.
                              maxLength: 36
                              pattern: ^[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}$
                              type: string
                            clientSecretFrom:
                              description: Reference to the Secret that holds the client secret.
                              properties:
                                secretKeyRef:
                                  description: Reference to a key of a Secret in the same namespace.
                                  properties:
                                    key:
                                      description: Key in the Secret under which the value is stored.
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
                            tenantId:
                              description: ID of the Microsoft Entra tenant.
                              maxLength: 36
                              pattern: ^[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}$
                              type: string
                          required:
                          - clientId
                          - clientSecretFrom
                          - tenantId
                          type: object
                        subscriptionId:
                          description: >-
                            ID of the storage account's subscription. Domicile reads the account's region,
                            replication and retention settings from Azure Resource Manager.
                          maxLength: 36
                          pattern: ^[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}$
                          type: string
                        workloadIdentity:
                          description: >-
                            Whether to authenticate as the pod's ServiceAccount, with Microsoft Entra
                            Workload ID.
                          type: boolean
                      required:
                      - account
                      - container
                      - resourceGroup
                      - subscriptionId
                      type: object
                      x-kubernetes-validations:
                      - message: "the target must select the data subject's objects: set prefixes, objects, or both"
                        rule: >-
                          (has(self.prefixes) && size(self.prefixes) > 0) || (has(self.objects) &&
                          size(self.objects) > 0)
                      - message: "set either workloadIdentity: true or servicePrincipal"
                        rule: >-
                          (has(self.workloadIdentity) && self.workloadIdentity) !=
                          has(self.servicePrincipal)
                    cluster:
                      description: >-
                        Name of the Kubernetes cluster whose workers access the target, if the ledger
                        is in a multi-cluster store. Only that cluster needs the target's Secrets or
                        store. Required for a store that exists in only one cluster. Defaults to the clusters
                        that run the worker pools of the target's regions.
                      maxLength: 63
                      minLength: 1
                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                      type: string
                    disclose:
                      description: >-
                        Columns and fields to export although their names suggest a password, token,
                        government ID or account number, such as `customer.iban`. Entries have the same
                        form as in `withhold`, which takes precedence, but `*` by itself has no effect.
                      items:
                        maxLength: 320
                        minLength: 1
                        pattern: >-
                          ^([*]|([^."\x{FFFD}]+|"([^"\x{FFFD}]|"")+")([.]([^."\x{FFFD}]+|"([^"\x{FFFD}]|"")+"))+)$
                        type: string
                      maxItems: 256
                      type: array
                      x-kubernetes-list-type: set
                    gcs:
                      description: >-
                        Connection settings and object name patterns for a Google Cloud Storage bucket.
                        Required for type `GCS`.
                      properties:
                        bucket:
                          description: Name of the bucket.
                          maxLength: 222
                          minLength: 3
                          pattern: ^[a-z0-9][-a-z0-9_.]*[a-z0-9]$
                          type: string
                        caFrom:
                          description: >-
                            Reference to the Secret that holds the PEM-encoded CA certificate for verifying
                            the endpoint. If unset, the public root CAs are trusted.
                          properties:
                            secretKeyRef:
                              description: Reference to a key of a Secret in the same namespace.
                              properties:
                                key:
                                  description: Key in the Secret under which the value is stored.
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
                          description: >-
                            Endpoint URL of the JSON API, for example a regional or Private Service Connect
                            endpoint. Defaults to `https://storage.googleapis.com`.
                          maxLength: 512
                          pattern: ^https?://[^\s/@?#]+/?$
                          type: string
                          x-kubernetes-validations:
                          - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                            rule: "!self.contains('\\uFFFD')"
                        objects:
                          description: >-
                            Patterns for the full keys of a data subject's objects, such as
                            `avatars/{customerId}.png`. Each needs one to four identifier placeholders. Set `prefixes`,
                            `objects`, or both.
                          items:
                            maxLength: 256
                            minLength: 3
                            type: string
                            x-kubernetes-validations:
                            - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                              rule: "!self.contains('\\uFFFD')"
                          maxItems: 32
                          type: array
                          x-kubernetes-list-type: set
                          x-kubernetes-validations:
                          - message: >-
                              an object key must have one to four placeholders, such as {customerId}, so that
                              it matches only one data subject. It must not contain other braces
                            rule: self.all(k, k.matches(r'^[^{}]*(\{\w+}[^{}]*){1,4}$'))
                          - message: >-
                              put a separator between adjacent placeholders; otherwise, two data subjects
                              could map to the same object key
                            rule: self.all(k, !k.contains('}{'))
                        prefixes:
                          description: >-
                            Patterns for the key prefixes of a data subject's objects, such as
                            `uploads/{customerId}/`. Each needs one to four identifier placeholders and must end with a
                            separator such as `/`. Set `prefixes`, `objects`, or both.
                          items:
                            maxLength: 256
                            minLength: 3
                            type: string
                            x-kubernetes-validations:
                            - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                              rule: "!self.contains('\\uFFFD')"
                          maxItems: 32
                          type: array
                          x-kubernetes-list-type: set
                          x-kubernetes-validations:
                          - message: >-
                              a prefix must have one to four placeholders, such as {customerId}, so that it
                              matches only one data subject. It must not contain other braces
                            rule: self.all(k, k.matches(r'^[^{}]*(\{\w+}[^{}]*){1,4}$'))
                          - message: "end a prefix with a separator such as '/', and also put a separator between adjacent placeholders: for customer 12, \"uploads/{customerId}\" would also erase the uploads of customer 123, so use \"uploads/{customerId}/\""
                            rule: self.all(k, !k.endsWith('}') && !k.contains('}{'))
                        serviceAccountKeyFrom:
                          description: >-
                            Reference to the Secret that holds the JSON key of a Google Cloud service
                            account. Required unless `workloadIdentity` is true.
                          properties:
                            secretKeyRef:
                              description: Reference to a key of a Secret in the same namespace.
                              properties:
                                key:
                                  description: Key in the Secret under which the value is stored.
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
                        workloadIdentity:
                          description: >-
                            Whether to authenticate as the pod's ServiceAccount, with Workload Identity
                            Federation.
                          type: boolean
                      required:
                      - bucket
                      type: object
                      x-kubernetes-validations:
                      - message: "the target must select the data subject's objects: set prefixes, objects, or both"
                        rule: >-
                          (has(self.prefixes) && size(self.prefixes) > 0) || (has(self.objects) &&
                          size(self.objects) > 0)
                      - message: "set either workloadIdentity: true or serviceAccountKeyFrom"
                        rule: >-
                          (has(self.workloadIdentity) && self.workloadIdentity) !=
                          has(self.serviceAccountKeyFrom)
                    kafka:
                      description: >-
                        Connection settings and erasure rules for Kafka topics. Required for type
                        `Kafka`.
                      properties:
                        awsIam:
                          description: IAM authentication for Amazon MSK.
                          properties:
                            accessKeyIdFrom:
                              description: >-
                                Reference to the Secret that holds the access key ID. Required unless
                                `workloadIdentity` is true.
                              properties:
                                secretKeyRef:
                                  description: Reference to a key of a Secret in the same namespace.
                                  properties:
                                    key:
                                      description: Key in the Secret under which the value is stored.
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
                            region:
                              description: AWS region of the service, such as `eu-central-1`.
                              maxLength: 63
                              minLength: 1
                              pattern: ^[-a-z0-9]+$
                              type: string
                            secretAccessKeyFrom:
                              description: >-
                                Reference to the Secret that holds the secret access key. Required unless
                                `workloadIdentity` is true.
                              properties:
                                secretKeyRef:
                                  description: Reference to a key of a Secret in the same namespace.
                                  properties:
                                    key:
                                      description: Key in the Secret under which the value is stored.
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
                            sessionTokenFrom:
                              description: >-
                                Reference to the Secret that holds the session token of a temporary access key.
                                Domicile does not renew the token, so update the Secret before the token expires.
                              properties:
                                secretKeyRef:
                                  description: Reference to a key of a Secret in the same namespace.
                                  properties:
                                    key:
                                      description: Key in the Secret under which the value is stored.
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
                            workloadIdentity:
                              description: >-
                                Whether to authenticate with the IAM role of the pod's ServiceAccount (IRSA or
                                EKS Pod Identity) instead of an access key.
                              type: boolean
                          required:
                          - region
                          type: object
                          x-kubernetes-validations:
                          - message: "set either workloadIdentity: true, or both accessKeyIdFrom and secretAccessKeyFrom"
                            rule: "(has(self.workloadIdentity) && self.workloadIdentity) ? !has(self.accessKeyIdFrom) && !has(self.secretAccessKeyFrom) && !has(self.sessionTokenFrom) : has(self.accessKeyIdFrom) && has(self.secretAccessKeyFrom)"
                        brokers:
                          description: Bootstrap brokers, each as `HOST:PORT`.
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
                          description: >-
                            Reference to the Secret that holds the PEM-encoded CA certificate for verifying
                            the brokers. If unset, TLS connections trust the public root CAs.
                          properties:
                            secretKeyRef:
                              description: Reference to a key of a Secret in the same namespace.
                              properties:
                                key:
                                  description: Key in the Secret under which the value is stored.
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
                        clientCertificate:
                          description: TLS client certificate that workers present to the brokers.
                          properties:
                            certificateFrom:
                              description: >-
                                Reference to the Secret that holds the PEM-encoded certificate, followed by any
                                intermediate certificates.
                              properties:
                                secretKeyRef:
                                  description: Reference to a key of a Secret in the same namespace.
                                  properties:
                                    key:
                                      description: Key in the Secret under which the value is stored.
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
                            keyFrom:
                              description: Reference to the Secret that holds the unencrypted, PEM-encoded private key.
                              properties:
                                secretKeyRef:
                                  description: Reference to a key of a Secret in the same namespace.
                                  properties:
                                    key:
                                      description: Key in the Secret under which the value is stored.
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
                          - certificateFrom
                          - keyFrom
                          type: object
                        oauth:
                          description: >-
                            SASL OAUTHBEARER authentication, with tokens from an OAuth 2.0 authorization
                            server.
                          properties:
                            caFrom:
                              description: >-
                                Reference to the Secret that holds the PEM-encoded CA certificate for verifying
                                the authorization server. If unset, the public root CAs are trusted.
                              properties:
                                secretKeyRef:
                                  description: Reference to a key of a Secret in the same namespace.
                                  properties:
                                    key:
                                      description: Key in the Secret under which the value is stored.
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
                              description: Client ID.
                              maxLength: 256
                              minLength: 1
                              pattern: ^[ -~]+$
                              type: string
                            clientSecretFrom:
                              description: Reference to the Secret that holds the client secret.
                              properties:
                                secretKeyRef:
                                  description: Reference to a key of a Secret in the same namespace.
                                  properties:
                                    key:
                                      description: Key in the Secret under which the value is stored.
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
                            extensions:
                              description: >-
                                SASL extensions to send with the token, each as `NAME=VALUE`. Confluent Cloud
                                requires `logicalCluster` and `identityPoolId`.
                              items:
                                maxLength: 256
                                pattern: ^[A-Za-z]+=[ -~]+$
                                type: string
                              maxItems: 8
                              type: array
                              x-kubernetes-list-type: set
                            scope:
                              description: >-
                                Scopes to request, separated by spaces. If unset, the authorization server's
                                default applies.
                              maxLength: 1024
                              minLength: 1
                              pattern: ^[ -~]+$
                              type: string
                            tokenURL:
                              description: HTTPS URL of the authorization server's token endpoint.
                              maxLength: 1024
                              pattern: ^https://[^\s/@?#]+(/[^\s#]*)?$
                              type: string
                              x-kubernetes-validations:
                              - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                                rule: "!self.contains('\\uFFFD')"
                          required:
                          - clientId
                          - clientSecretFrom
                          - tokenURL
                          type: object
                        sasl:
                          description: SASL authentication with a username and password.
                          properties:
                            mechanism:
                              description: "SASL mechanism that the brokers require: `ScramSha512`, `ScramSha256` or `Plain`."
                              enum:
                              - ScramSha512
                              - ScramSha256
                              - Plain
                              type: string
                            passwordFrom:
                              description: Reference to the Secret that holds the SASL password.
                              properties:
                                secretKeyRef:
                                  description: Reference to a key of a Secret in the same namespace.
                                  properties:
                                    key:
                                      description: Key in the Secret under which the value is stored.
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
                              description: Reference to the Secret that holds the SASL username.
                              properties:
                                secretKeyRef:
                                  description: Reference to a key of a Secret in the same namespace.
                                  properties:
                                    key:
                                      description: Key in the Secret under which the value is stored.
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
                        tls:
                          description: >-
                            Whether to connect with TLS. Defaults to true. `false` has no effect if
                            `caFrom`, `clientCertificate`, `oauth` or `awsIam` is set.
                          type: boolean
                        topics:
                          description: Topics that hold personal data, each with its erasure method.
                          items:
                            description: >-
                              A Kafka topic that holds personal data, and the method by which its records are
                              erased.
                            properties:
                              erasedBy:
                                description: >-
                                  Erasure method for the topic. `Tombstone` writes a record with a null value for
                                  the data subject's key, after which log compaction removes the earlier records;
                                  the topic must be compacted. `Retention` writes nothing and relies on the topic's
                                  retention to expire the records.
                                enum:
                                - Tombstone
                                - Retention
                                type: string
                              key:
                                description: >-
                                  Pattern for the key of a data subject's records, with one to four identifier
                                  placeholders, such as `customer-{customerId}`. To include a literal brace, write it
                                  twice, as in `{{"id":{customerId}}}`. Required for `Tombstone`, and must be
                                  unset for `Retention`.
                                maxLength: 256
                                minLength: 3
                                type: string
                                x-kubernetes-validations:
                                - message: >-
                                    a key must have one to four placeholders, such as {customerId}, so that it
                                    matches only one data subject. To include a literal brace, write it twice, as in
                                    {{"id":{customerId}}}
                                  rule: self.matches(r'^([^{}]|\{\{|}})*(\{\w+}([^{}]|\{\{|}})*){1,4}$')
                                - message: >-
                                    put a separator between adjacent placeholders; otherwise, two data subjects
                                    could map to the same key
                                  rule: "!self.matches(r'\\{\\w+}\\{[^{]')"
                                - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                                  rule: "!self.contains('\\uFFFD')"
                              name:
                                description: Name of the Kafka topic.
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
                                key is required when erasedBy is Tombstone, and must be unset when erasedBy is
                                Retention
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
                      x-kubernetes-validations:
                      - message: "a Kafka target uses one SASL mechanism: set only one of sasl, oauth and awsIam"
                        rule: "[has(self.sasl), has(self.oauth), has(self.awsIam)].filter(set, set).size() <= 1"
                    manual:
                      description: >-
                        Settings for a vendor or system without an API, whose tasks staff complete.
                        Required for type `Manual`.
                      properties:
                        identifiers:
                          description: >-
                            Names of the identifiers, from `spec.identifiers`, that staff need to find a
                            data subject in this system.
                          items:
                            maxLength: 32
                            minLength: 1
                            pattern: ^[a-z][A-Za-z0-9]*$
                            type: string
                          maxItems: 16
                          minItems: 1
                          type: array
                          x-kubernetes-list-type: set
                        instructions:
                          description: >-
                            Instructions that are shown with each task, as plain text. Do not include
                            credentials or personal data.
                          maxLength: 2000
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                            rule: "!self.contains('\\uFFFD')"
                        kinds:
                          description: Kinds of privacy requests that create a task for this target.
                          items:
                            description: Kind of privacy request.
                            enum:
                            - deletion
                            - access
                            - correction
                            - opt-out
                            type: string
                          maxItems: 4
                          minItems: 1
                          type: array
                          x-kubernetes-list-type: set
                        owner:
                          description: >-
                            Team or mailbox that is responsible for the tasks, such as
                            `support-ops@example.com`.
                          maxLength: 254
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                            rule: "!self.contains('\\uFFFD')"
                      required:
                      - identifiers
                      - kinds
                      type: object
                    mongodb:
                      description: >-
                        Connection settings and erasure rules for a MongoDB database. Required for type
                        `MongoDB`.
                      properties:
                        caFrom:
                          description: >-
                            Reference to the Secret that holds the PEM-encoded CA certificate for verifying
                            the server. If unset, the public root CAs are trusted.
                          properties:
                            secretKeyRef:
                              description: Reference to a key of a Secret in the same namespace.
                              properties:
                                key:
                                  description: Key in the Secret under which the value is stored.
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
                        clientCertificate:
                          description: >-
                            TLS client certificate that workers present to the server. If the URL has no
                            password, workers authenticate as the certificate's subject (`MONGODB-X509`).
                          properties:
                            certificateFrom:
                              description: >-
                                Reference to the Secret that holds the PEM-encoded certificate, followed by any
                                intermediate certificates.
                              properties:
                                secretKeyRef:
                                  description: Reference to a key of a Secret in the same namespace.
                                  properties:
                                    key:
                                      description: Key in the Secret under which the value is stored.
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
                            keyFrom:
                              description: Reference to the Secret that holds the unencrypted, PEM-encoded private key.
                              properties:
                                secretKeyRef:
                                  description: Reference to a key of a Secret in the same namespace.
                                  properties:
                                    key:
                                      description: Key in the Secret under which the value is stored.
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
                          - certificateFrom
                          - keyFrom
                          type: object
                        erase:
                          description: >-
                            Rules that select a data subject's documents. List every collection that holds
                            personal data.
                          items:
                            description: >-
                              A rule that selects a data subject's documents in a collection and defines how
                              they are erased.
                            properties:
                              clearFields:
                                description: >-
                                  Fields to remove instead of deleting the selected documents. Use this for
                                  documents that must be retained. Cannot be combined with `takeOut`. If neither
                                  `clearFields` nor `takeOut` is set, the documents are deleted.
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
                                description: Name of the MongoDB collection.
                                maxLength: 255
                                minLength: 1
                                pattern: ^[ -#%-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+$
                                type: string
                              only:
                                additionalProperties:
                                  maxLength: 64
                                  x-kubernetes-int-or-string: true
                                description: "Map from field name to a constant value. The rule selects only documents that have all these values. Use it for a collection that holds several types of documents, as in `{type: customer}`."
                                maxProperties: 4
                                minProperties: 1
                                type: object
                                x-kubernetes-validations:
                                - message: >-
                                    a field name must not start with '$' or contain control characters, and nested
                                    field names must be separated by single dots
                                  rule: >-
                                    self.all(c,
                                    c.matches('^[^.$[:cntrl:]][^.[:cntrl:]]*([.][^.$[:cntrl:]][^.[:cntrl:]]*)*$'))
                              takeOut:
                                description: >-
                                  Name of an array field that several data subjects share, such as `members`.
                                  Only the data subject's elements are removed from the array, and the document is
                                  kept. The rule's `where` must name this array or one of its subfields, such as
                                  `members.email`. Cannot be combined with `clearFields`. If neither `takeOut` nor
                                  `clearFields` is set, the whole document is deleted.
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
                                description: "Map from field name to identifier name, such as `{author._id: customerId}`. The rule selects the documents in which every listed field equals the data subject's identifier. At least one entry is required."
                                maxProperties: 4
                                minProperties: 1
                                type: object
                                x-kubernetes-validations:
                                - message: >-
                                    a field name must not start with '$' or contain control characters, and nested
                                    field names must be separated by single dots
                                  rule: >-
                                    self.all(c,
                                    c.matches('^[^.$[:cntrl:]][^.[:cntrl:]]*([.][^.$[:cntrl:]][^.[:cntrl:]]*)*$'))
                            required:
                            - collection
                            - where
                            type: object
                            x-kubernetes-validations:
                            - message: "'where' must match on the array in takeOut or on one of its subfields, for example takeOut: members with where: {members.email: email}"
                              rule: "!has(self.takeOut) || self.where.exists(f, (f + '.').indexOf(self.takeOut) == 0 && (f + '.').charAt(size(self.takeOut)) == '.')"
                            - message: "takeOut and clearFields cannot be combined in one rule: list the collection twice, with the takeOut rule last"
                              rule: "!has(self.takeOut) || !has(self.clearFields)"
                          maxItems: 64
                          minItems: 1
                          type: array
                          x-kubernetes-list-type: atomic
                        urlFrom:
                          description: "Reference to the Secret that holds the connection URL: `mongodb://USER:PASSWORD@HOST/DATABASE`."
                          properties:
                            secretKeyRef:
                              description: Reference to a key of a Secret in the same namespace.
                              properties:
                                key:
                                  description: Key in the Secret under which the value is stored.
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
                      description: >-
                        Connection settings and erasure rules for a MySQL or MariaDB database. Required
                        for type `MySQL`.
                      properties:
                        awsIam:
                          description: >-
                            IAM database authentication for Amazon RDS and Aurora. The URL must then have a
                            user and no password.
                          properties:
                            accessKeyIdFrom:
                              description: >-
                                Reference to the Secret that holds the access key ID. Required unless
                                `workloadIdentity` is true.
                              properties:
                                secretKeyRef:
                                  description: Reference to a key of a Secret in the same namespace.
                                  properties:
                                    key:
                                      description: Key in the Secret under which the value is stored.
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
                            region:
                              description: AWS region of the service, such as `eu-central-1`.
                              maxLength: 63
                              minLength: 1
                              pattern: ^[-a-z0-9]+$
                              type: string
                            secretAccessKeyFrom:
                              description: >-
                                Reference to the Secret that holds the secret access key. Required unless
                                `workloadIdentity` is true.
                              properties:
                                secretKeyRef:
                                  description: Reference to a key of a Secret in the same namespace.
                                  properties:
                                    key:
                                      description: Key in the Secret under which the value is stored.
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
                            sessionTokenFrom:
                              description: >-
                                Reference to the Secret that holds the session token of a temporary access key.
                                Domicile does not renew the token, so update the Secret before the token expires.
                              properties:
                                secretKeyRef:
                                  description: Reference to a key of a Secret in the same namespace.
                                  properties:
                                    key:
                                      description: Key in the Secret under which the value is stored.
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
                            workloadIdentity:
                              description: >-
                                Whether to authenticate with the IAM role of the pod's ServiceAccount (IRSA or
                                EKS Pod Identity) instead of an access key.
                              type: boolean
                          required:
                          - region
                          type: object
                          x-kubernetes-validations:
                          - message: "set either workloadIdentity: true, or both accessKeyIdFrom and secretAccessKeyFrom"
                            rule: "(has(self.workloadIdentity) && self.workloadIdentity) ? !has(self.accessKeyIdFrom) && !has(self.secretAccessKeyFrom) && !has(self.sessionTokenFrom) : has(self.accessKeyIdFrom) && has(self.secretAccessKeyFrom)"
                        caFrom:
                          description: >-
                            Reference to the Secret that holds the PEM-encoded CA certificate for verifying
                            the server. If unset, the public root CAs are trusted.
                          properties:
                            secretKeyRef:
                              description: Reference to a key of a Secret in the same namespace.
                              properties:
                                key:
                                  description: Key in the Secret under which the value is stored.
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
                        contentScan:
                          description: >-
                            Enables the content scan, which reads all tables to verify the rules and past
                            erasures.
                          properties:
                            schedule:
                              description: >-
                                Cron schedule in UTC, such as `0 2 * * 0` for Sundays at 02:00. If unset, scans
                                run only on demand (`kubectl domicile scan`).
                              maxLength: 64
                              minLength: 6
                              pattern: ^[ -~]+$
                              type: string
                            signedUpAt:
                              additionalProperties:
                                maxLength: 64
                                minLength: 1
                                pattern: ^[ -~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+$
                                type: string
                              description: "Map from a table of accounts or subscriptions to its column with the time of sign-up, such as `{users: created_at}`. A data subject with a row that was created after their erasure has signed up again, and is not reported."
                              maxProperties: 16
                              type: object
                            urlFrom:
                              description: >-
                                Reference to the Secret that holds the URL of a read-only login, preferably on
                                a replica in the target's region. Defaults to the target's `urlFrom`. Must be
                                unset for a store, where Domicile creates the role and selects a standby.
                              properties:
                                secretKeyRef:
                                  description: Reference to a key of a Secret in the same namespace.
                                  properties:
                                    key:
                                      description: Key in the Secret under which the value is stored.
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
                          type: object
                        dataMap:
                          description: >-
                            Statements about the tables, columns and foreign keys that the rules do not
                            erase. Anything that is neither covered by a rule nor declared here is an omission,
                            for which requests wait. `kubectl domicile discover --update` drafts the list.
                          items:
                            description: A statement about data that no rule erases.
                            properties:
                              because:
                                description: >-
                                  Justification, which appears in the evidence. Required for `Retained` (the
                                  legal basis) and `ErasedSeparately` (how and when). Do not include personal data.
                                maxLength: 500
                                minLength: 1
                                pattern: ^[^\x{FFFD}]*$
                                type: string
                              columns:
                                description: "Columns that the entry is about: those that remain in anonymized rows, and foreign keys that no rule follows. If unset, the entry is about the rows that no rule selects."
                                items:
                                  maxLength: 64
                                  minLength: 1
                                  pattern: ^[ -~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+$
                                  type: string
                                maxItems: 1600
                                minItems: 1
                                type: array
                                x-kubernetes-list-type: set
                              subjectData:
                                description: "Whether data of the workflow's data subjects remains here after an erasure. `None`: it does not. `Retained`: it is kept deliberately. `ErasedSeparately`: a job or an expiry erases it. `Possible`: it may remain, and nothing erases it. With any value but `None`, the outcome of each request names the place."
                                enum:
                                - None
                                - Retained
                                - ErasedSeparately
                                - Possible
                                type: string
                              table:
                                description: >-
                                  Name of the table, written as in an erasure rule. `*` in an unquoted name
                                  matches any text, as in `lookup_*`. The table need not exist yet.
                                maxLength: 140
                                minLength: 1
                                pattern: >-
                                  ^([ !#-\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+|"([
                                  !#-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]|"")+")([.]([ !#-\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+|"([
                                  !#-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]|"")+"))?$
                                type: string
                            required:
                            - subjectData
                            - table
                            type: object
                          maxItems: 256
                          type: array
                          x-kubernetes-list-type: atomic
                        erase:
                          description: >-
                            Rules that select a data subject's rows. List every table that holds personal
                            data, including tables that are linked by foreign keys. Required unless
                            `rulesFrom` is set.
                          items:
                            description: >-
                              A rule that selects a data subject's rows in one table and defines how they are
                              erased.
                            properties:
                              clearColumns:
                                description: >-
                                  Columns to set to NULL instead of deleting the selected rows. Use this for rows
                                  that must be retained, such as orders kept for tax purposes. If unset, the rows
                                  are deleted.
                                items:
                                  maxLength: 64
                                  minLength: 1
                                  pattern: ^[ -~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+$
                                  type: string
                                maxItems: 64
                                nullable: true
                                type: array
                                x-kubernetes-list-type: set
                              clearWith:
                                additionalProperties:
                                  maxLength: 64
                                  pattern: ^[^\x{FFFD}]*$
                                  type: string
                                description: "Replacement values for columns in `clearColumns` that cannot be NULL, such as `{name: erased}`. For unique columns, the placeholder `{random}` generates a different value for each row, as in `{email: \"erased-{random}\"}`."
                                maxProperties: 24
                                minProperties: 1
                                type: object
                              compare:
                                description: >-
                                  Comparison modes for the columns in `where`. A column that is not listed uses
                                  the mode `Text`. That mode trims whitespace from the identifier, treats equivalent
                                  Unicode forms (NFC and NFD) as equal, and compares numbers and UUIDs by value.
                                items:
                                  description: Comparison mode for one column in `where`.
                                  properties:
                                    column:
                                      description: Name of the column, which must be listed in `where`.
                                      maxLength: 64
                                      minLength: 1
                                      pattern: ^[ -~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+$
                                      type: string
                                    countryCode:
                                      description: >-
                                        Country calling code to assume for phone numbers in national format. For
                                        example, with `"49"`, 0151 234 matches +49 151 234. Only for the mode `Telephone`. If
                                        unset, a number in national format does not match one in international format.
                                      maxLength: 3
                                      minLength: 1
                                      pattern: ^[1-9][0-9]{0,2}$
                                      type: string
                                    like:
                                      description: >-
                                        How the column is compared with the identifier. `Exact` compares character by
                                        character. `Text` trims whitespace from the identifier and treats equivalent
                                        Unicode forms (NFC and NFD) as equal. `CaseInsensitive` (or `AnyCase`), for email
                                        addresses, works like `Text` but also ignores letter case and trims the column value.
                                        `Code`, for customer or card numbers, works like `CaseInsensitive` but also
                                        ignores spaces and hyphens within the value. `Telephone` compares only the digits of
                                        phone numbers.
                                      enum:
                                      - Exact
                                      - Text
                                      - AnyCase
                                      - Code
                                      - Telephone
                                      - CaseInsensitive
                                      type: string
                                  required:
                                  - column
                                  - like
                                  type: object
                                  x-kubernetes-validations:
                                  - message: "countryCode applies only to the comparison mode Telephone: remove countryCode, or set 'like' to Telephone"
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
                                description: "Selects the child rows of a data subject's rows in a parent table. Each entry maps a column of this rule's table to the parent table that the column references. For example, in a rule for `ticket`, `{booking_id: booking}` selects the tickets that belong to the data subject's bookings. The parent table must also be listed in `erase`."
                                maxProperties: 4
                                minProperties: 1
                                type: object
                              ignoreOtherReferences:
                                description: >-
                                  Whether a row counts as shared only while another data subject refers to it
                                  from the table in `referencedBy`. For example, a paper is anonymized with its last
                                  author, although reviews refer to it. Requires `clearColumns`.
                                type: boolean
                              jsonPath:
                                description: >-
                                  Field to compare, if the only column in `where` or `follow` holds JSON. Dots
                                  separate nested fields, as in `customer.id`.
                                maxLength: 200
                                minLength: 1
                                pattern: ^[A-Za-z_][A-Za-z0-9_-]*(\.[A-Za-z_][A-Za-z0-9_-]*)*$
                                type: string
                              keyPattern:
                                description: >-
                                  Text around the parent's key in the only column of `follow`, as in
                                  `gid://shop/User/{key}`. A final `/*` matches any path or none, and must have the first `/`
                                  after the key.
                                maxLength: 200
                                minLength: 5
                                pattern: ^[^{}*[:cntrl:]]*[{]key[}]([^{}*[:cntrl:]]*|[^{}*/[:cntrl:]]*/[*])$
                                type: string
                                x-kubernetes-validations:
                                - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                                  rule: "!self.contains('\\uFFFD')"
                              keyScope:
                                description: >-
                                  Columns within which `parentKey` is unique, such as `tenant_id`. Both tables
                                  must have them, and `follow` compares them too.
                                items:
                                  maxLength: 64
                                  minLength: 1
                                  pattern: ^[ -~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+$
                                  type: string
                                maxItems: 3
                                type: array
                                x-kubernetes-list-type: set
                              only:
                                additionalProperties:
                                  maxLength: 64
                                  x-kubernetes-int-or-string: true
                                description: "Map from column name to a constant value. The rule selects only rows that have all these values. Use it for polymorphic tables whose ID column refers to several entity types, as in `{item_type: User}`."
                                maxProperties: 4
                                minProperties: 1
                                nullable: true
                                type: object
                                x-kubernetes-validations:
                                - message: a column name must have 1 to 64 characters and no control characters
                                  rule: self.all(c, c.matches('^[^[:cntrl:]]{1,64}$'))
                              parentKey:
                                description: >-
                                  Column of the parent table whose values the column in `follow` or
                                  `referencedBy` holds, if no foreign key declares that. It must have a unique index, of its own
                                  or with `keyScope`. For `follow`, it defaults to the primary key.
                                maxLength: 64
                                minLength: 1
                                pattern: ^[ -~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+$
                                type: string
                              referencedBy:
                                additionalProperties:
                                  maxLength: 140
                                  minLength: 1
                                  pattern: >-
                                    ^([ !#-\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+|"([
                                    !#-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]|"")+")([.]([ !#-\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+|"([
                                    !#-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]|"")+"))?$
                                  type: string
                                description: "Selects rows that a data subject's rows in another table point to. Each entry maps a foreign key column to the table that contains the column. For example, in a rule for `address`, `{address_id: customer}` selects the address that `customer.address_id` points to. The other table (`customer`) must also be listed in `erase`. Without a foreign key, set `parentKey`. A selected row is not erased while another data subject's row still points to it."
                                maxProperties: 4
                                minProperties: 1
                                type: object
                              table:
                                description: "Name of the table, qualified with its schema or database unless that is the default: `orders` or `shop.orders`. Names are case-sensitive. Double-quote a name that contains a dot or a quote, as in `shop.\"eu.orders\"`. In PostgreSQL, `*` in an unquoted schema name matches any text, so `tenant_*.orders` applies to every tenant's schema."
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
                                description: "Map from column name to identifier name, such as `{customer_id: customerId}`. The rule selects the rows in which every listed column equals the data subject's identifier. At least one of `where`, `follow` and `referencedBy` is required."
                                maxProperties: 4
                                minProperties: 1
                                type: object
                                x-kubernetes-validations:
                                - message: a column name must have 1 to 64 characters and no control characters
                                  rule: self.all(c, c.matches('^[^[:cntrl:]]{1,64}$'))
                            required:
                            - table
                            type: object
                            x-kubernetes-validations:
                            - messageExpression: "'the rule for table ' + self.table + ' would match every row: set where, follow or referencedBy to select the rows of one data subject'"
                              rule: has(self.where) || has(self.follow) || has(self.referencedBy)
                            - messageExpression: "'table ' + self.table + ' has a column in clearWith that is not listed in clearColumns: add it to clearColumns'"
                              rule: "!has(self.clearWith) || (has(self.clearColumns) && size(self.clearColumns.filter(c, c in self.clearWith)) == size(self.clearWith))"
                            - messageExpression: "'table ' + self.table + ' has a column in compare that is not listed in where: correct the name, or add it to where'"
                              rule: "!has(self.compare) || (has(self.where) && self.compare.all(c, c.column in self.where))"
                          maxItems: 64
                          minItems: 1
                          type: array
                          x-kubernetes-list-type: atomic
                        optOut:
                          description: >-
                            Rules that record an opt-out in a data subject's rows. If unset, opt-outs skip
                            this target.
                          items:
                            description: A rule that records an opt-out in a data subject's rows of one table.
                            properties:
                              compare:
                                description: >-
                                  Comparison modes for the columns in `where`. A column that is not listed is
                                  compared at least as leniently as in the table's erasure rules.
                                items:
                                  description: Comparison mode for one column in `where`.
                                  properties:
                                    column:
                                      description: Name of the column, which must be listed in `where`.
                                      maxLength: 64
                                      minLength: 1
                                      pattern: ^[ -~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+$
                                      type: string
                                    countryCode:
                                      description: >-
                                        Country calling code to assume for phone numbers in national format. For
                                        example, with `"49"`, 0151 234 matches +49 151 234. Only for the mode `Telephone`. If
                                        unset, a number in national format does not match one in international format.
                                      maxLength: 3
                                      minLength: 1
                                      pattern: ^[1-9][0-9]{0,2}$
                                      type: string
                                    like:
                                      description: >-
                                        How the column is compared with the identifier. `Exact` compares character by
                                        character. `Text` trims whitespace from the identifier and treats equivalent
                                        Unicode forms (NFC and NFD) as equal. `CaseInsensitive` (or `AnyCase`), for email
                                        addresses, works like `Text` but also ignores letter case and trims the column value.
                                        `Code`, for customer or card numbers, works like `CaseInsensitive` but also
                                        ignores spaces and hyphens within the value. `Telephone` compares only the digits of
                                        phone numbers.
                                      enum:
                                      - Exact
                                      - Text
                                      - AnyCase
                                      - Code
                                      - Telephone
                                      - CaseInsensitive
                                      type: string
                                  required:
                                  - column
                                  - like
                                  type: object
                                  x-kubernetes-validations:
                                  - message: "countryCode applies only to the comparison mode Telephone: remove countryCode, or set 'like' to Telephone"
                                    rule: "!has(self.countryCode) || self.like == 'Telephone'"
                                maxItems: 4
                                type: array
                                x-kubernetes-list-map-keys:
                                - column
                                x-kubernetes-list-type: map
                              purposes:
                                description: The rule applies to an opt-out that has at least one of these purposes.
                                items:
                                  description: A use of personal data that a data subject can opt out of.
                                  enum:
                                  - sale
                                  - advertising
                                  - profiling
                                  - sensitive
                                  - marketing
                                  - processing
                                  type: string
                                maxItems: 6
                                minItems: 1
                                type: array
                                x-kubernetes-list-type: set
                              set:
                                additionalProperties:
                                  maxLength: 64
                                  x-kubernetes-int-or-string: true
                                description: "Map from column name to the constant value that the rule writes, such as `{do_not_sell: \"true\"}`. It must not include a column by which any rule, or `spec.resolve`, selects rows."
                                maxProperties: 4
                                minProperties: 1
                                type: object
                              table:
                                description: Name of the table, written as in an erasure rule.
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
                                description: "Map from column name to identifier name, such as `{id: customerId}`. The rule selects the rows in which every listed column equals the data subject's identifier."
                                maxProperties: 4
                                minProperties: 1
                                type: object
                            required:
                            - purposes
                            - set
                            - table
                            - where
                            type: object
                          maxItems: 16
                          type: array
                          x-kubernetes-list-type: atomic
                        retain:
                          description: >-
                            Rules for rows that a legal exception exempts from erasure, such as invoices.
                            Access requests export these rows, and the evidence of an erasure names their
                            tables and the legal basis.
                          items:
                            description: A rule that selects a data subject's rows that are exported but not erased.
                            properties:
                              basis:
                                description: >-
                                  Legal basis for keeping the rows, such as `Civ. Code 1798.105(d)(8)`. It
                                  appears in the evidence and in the response to the data subject. Do not include
                                  personal data.
                                maxLength: 200
                                minLength: 1
                                type: string
                                x-kubernetes-validations:
                                - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                                  rule: "!self.contains('\\uFFFD')"
                              compare:
                                description: Comparison modes for the columns in `where`, as in an erasure rule.
                                items:
                                  description: Comparison mode for one column in `where`.
                                  properties:
                                    column:
                                      description: Name of the column, which must be listed in `where`.
                                      maxLength: 64
                                      minLength: 1
                                      pattern: ^[ -~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+$
                                      type: string
                                    countryCode:
                                      description: >-
                                        Country calling code to assume for phone numbers in national format. For
                                        example, with `"49"`, 0151 234 matches +49 151 234. Only for the mode `Telephone`. If
                                        unset, a number in national format does not match one in international format.
                                      maxLength: 3
                                      minLength: 1
                                      pattern: ^[1-9][0-9]{0,2}$
                                      type: string
                                    like:
                                      description: >-
                                        How the column is compared with the identifier. `Exact` compares character by
                                        character. `Text` trims whitespace from the identifier and treats equivalent
                                        Unicode forms (NFC and NFD) as equal. `CaseInsensitive` (or `AnyCase`), for email
                                        addresses, works like `Text` but also ignores letter case and trims the column value.
                                        `Code`, for customer or card numbers, works like `CaseInsensitive` but also
                                        ignores spaces and hyphens within the value. `Telephone` compares only the digits of
                                        phone numbers.
                                      enum:
                                      - Exact
                                      - Text
                                      - AnyCase
                                      - Code
                                      - Telephone
                                      - CaseInsensitive
                                      type: string
                                  required:
                                  - column
                                  - like
                                  type: object
                                  x-kubernetes-validations:
                                  - message: "countryCode applies only to the comparison mode Telephone: remove countryCode, or set 'like' to Telephone"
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
                                description: "Selects the child rows of retained rows, as in `{invoice_id: invoice}`. The parent table must also be listed in `retain`."
                                maxProperties: 4
                                minProperties: 1
                                type: object
                              only:
                                additionalProperties:
                                  maxLength: 64
                                  x-kubernetes-int-or-string: true
                                description: >-
                                  Map from column name to a constant value. The rule selects only rows that have
                                  all these values.
                                maxProperties: 4
                                minProperties: 1
                                type: object
                              table:
                                description: Name of the table, written as in an erasure rule.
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
                                description: "Map from column name to identifier name, such as `{customer_id: customerId}`. At least one of `where` and `follow` is required."
                                maxProperties: 4
                                minProperties: 1
                                type: object
                            required:
                            - basis
                            - table
                            type: object
                          maxItems: 16
                          type: array
                          x-kubernetes-list-type: atomic
                        rulesFrom:
                          description: >-
                            YAML file that holds `erase`, `optOut`, `retain` and `dataMap` instead of this
                            object, with room for 2,048 erasure rules. While the file is missing or invalid,
                            the last valid rules stay in force.
                          properties:
                            configMapKeyRef:
                              description: The ConfigMap, in the workflow's namespace, and its key that holds the file.
                              properties:
                                key:
                                  description: Key in the ConfigMap under which the file is stored.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[-._a-zA-Z0-9]+$
                                  type: string
                                name:
                                  description: Name of the ConfigMap.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                                  type: string
                              required:
                              - key
                              - name
                              type: object
                            sha256:
                              description: >-
                                SHA-256 digest of the file, as `sha256sum` prints it. The operator rejects any
                                other content, so that permission to edit the ConfigMap is not enough to change
                                the rules.
                              maxLength: 64
                              minLength: 64
                              pattern: ^[0-9a-f]{64}$
                              type: string
                          required:
                          - configMapKeyRef
                          - sha256
                          type: object
                        urlFrom:
                          description: "Reference to the Secret that holds the connection URL: `mysql://USER:PASSWORD@HOST/DATABASE`."
                          properties:
                            secretKeyRef:
                              description: Reference to a key of a Secret in the same namespace.
                              properties:
                                key:
                                  description: Key in the Secret under which the value is stored.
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
                      - urlFrom
                      type: object
                      x-kubernetes-validations:
                      - message: "set either erase or rulesFrom: with rulesFrom, move erase, optOut, retain and dataMap into its file"
                        rule: "has(self.rulesFrom) ? !(has(self.erase) || has(self.optOut) || has(self.retain) || has(self.dataMap)) : has(self.erase)"
                    name:
                      description: Name that identifies the target in evidence, metrics and messages.
                      maxLength: 63
                      minLength: 1
                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                      type: string
                    nats:
                      description: >-
                        Connection settings and subject patterns for a NATS JetStream stream. Required
                        for type `NATS`.
                      properties:
                        caFrom:
                          description: >-
                            Reference to the Secret that holds the PEM-encoded CA certificate for verifying
                            the server. Defaults to the key `ca.crt` of the Secret in `urlFrom`, or to the
                            public root CAs if there is no such key.
                          properties:
                            secretKeyRef:
                              description: Reference to a key of a Secret in the same namespace.
                              properties:
                                key:
                                  description: Key in the Secret under which the value is stored.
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
                        credentialsFrom:
                          description: >-
                            Reference to the Secret that holds a NATS credentials file (`.creds`), with a
                            user's JWT and NKey seed. The URL must then have no user or token.
                          properties:
                            secretKeyRef:
                              description: Reference to a key of a Secret in the same namespace.
                              properties:
                                key:
                                  description: Key in the Secret under which the value is stored.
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
                        stream:
                          description: Name of the JetStream stream.
                          maxLength: 255
                          minLength: 1
                          pattern: ^[-A-Za-z0-9_]+$
                          type: string
                        subjects:
                          description: >-
                            Patterns for the NATS subjects that hold a data subject's messages, such as
                            `orders.{customerId}.>`. Each needs one to four identifier placeholders. `*` matches
                            one token, and `>` matches all remaining tokens.
                          items:
                            maxLength: 256
                            minLength: 3
                            type: string
                            x-kubernetes-validations:
                            - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                              rule: "!self.contains('\\uFFFD')"
                          maxItems: 32
                          minItems: 1
                          type: array
                          x-kubernetes-list-type: set
                          x-kubernetes-validations:
                          - message: >-
                              a NATS subject must have one to four placeholders, such as {customerId}, so
                              that it matches only one data subject. It must not contain whitespace or other braces
                            rule: self.all(k, k.matches(r'^[^{}\s]*(\{\w+}[^{}\s]*){1,4}$'))
                          - message: >-
                              put a separator between adjacent placeholders; otherwise, two data subjects
                              could map to the same NATS subject
                            rule: self.all(k, !k.contains('}{'))
                        urlFrom:
                          description: "Reference to the Secret that holds the connection URL: `nats://USER:PASSWORD@HOST`, or `tls://` for TLS."
                          properties:
                            secretKeyRef:
                              description: Reference to a key of a Secret in the same namespace.
                              properties:
                                key:
                                  description: Key in the Secret under which the value is stored.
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
                      description: >-
                        Connection settings and erasure rules for OpenSearch or Elasticsearch. Required
                        for type `OpenSearch`.
                      properties:
                        apiKeyFrom:
                          description: >-
                            Reference to the Secret that holds an Elasticsearch API key, in its encoded
                            form. The URL must then have no user.
                          properties:
                            secretKeyRef:
                              description: Reference to a key of a Secret in the same namespace.
                              properties:
                                key:
                                  description: Key in the Secret under which the value is stored.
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
                        awsIam:
                          description: >-
                            IAM authentication (Signature Version 4) for Amazon OpenSearch Service. The URL
                            must then have no user.
                          properties:
                            accessKeyIdFrom:
                              description: >-
                                Reference to the Secret that holds the access key ID. Required unless
                                `workloadIdentity` is true.
                              properties:
                                secretKeyRef:
                                  description: Reference to a key of a Secret in the same namespace.
                                  properties:
                                    key:
                                      description: Key in the Secret under which the value is stored.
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
                            region:
                              description: AWS region of the service, such as `eu-central-1`.
                              maxLength: 63
                              minLength: 1
                              pattern: ^[-a-z0-9]+$
                              type: string
                            secretAccessKeyFrom:
                              description: >-
                                Reference to the Secret that holds the secret access key. Required unless
                                `workloadIdentity` is true.
                              properties:
                                secretKeyRef:
                                  description: Reference to a key of a Secret in the same namespace.
                                  properties:
                                    key:
                                      description: Key in the Secret under which the value is stored.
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
                            sessionTokenFrom:
                              description: >-
                                Reference to the Secret that holds the session token of a temporary access key.
                                Domicile does not renew the token, so update the Secret before the token expires.
                              properties:
                                secretKeyRef:
                                  description: Reference to a key of a Secret in the same namespace.
                                  properties:
                                    key:
                                      description: Key in the Secret under which the value is stored.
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
                            workloadIdentity:
                              description: >-
                                Whether to authenticate with the IAM role of the pod's ServiceAccount (IRSA or
                                EKS Pod Identity) instead of an access key.
                              type: boolean
                          required:
                          - region
                          type: object
                          x-kubernetes-validations:
                          - message: "set either workloadIdentity: true, or both accessKeyIdFrom and secretAccessKeyFrom"
                            rule: "(has(self.workloadIdentity) && self.workloadIdentity) ? !has(self.accessKeyIdFrom) && !has(self.secretAccessKeyFrom) && !has(self.sessionTokenFrom) : has(self.accessKeyIdFrom) && has(self.secretAccessKeyFrom)"
                        caFrom:
                          description: >-
                            Reference to the Secret that holds the PEM-encoded CA certificate for verifying
                            the server. If unset, the public root CAs are trusted.
                          properties:
                            secretKeyRef:
                              description: Reference to a key of a Secret in the same namespace.
                              properties:
                                key:
                                  description: Key in the Secret under which the value is stored.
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
                            Rules that select a data subject's documents. List every index that holds
                            personal data.
                          items:
                            description: >-
                              A rule that selects a data subject's documents in an index and defines how they
                              are erased.
                            properties:
                              index:
                                description: >-
                                  Name of the index, alias or data stream, or a wildcard pattern such as
                                  `orders-*`.
                                maxLength: 255
                                minLength: 1
                                pattern: >-
                                  ^[!$-*.0-9;=@\[\]^`a-{}~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}][!$-+\-.0-9;=@\[\]-{}~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]*$
                                type: string
                              only:
                                additionalProperties:
                                  maxLength: 64
                                  x-kubernetes-int-or-string: true
                                description: "Map from field name to a constant value. The rule selects only documents that have all these values. Use it for an index that holds several types of documents, as in `{type: customer}`."
                                maxProperties: 4
                                minProperties: 1
                                type: object
                                x-kubernetes-validations:
                                - message: a field name must have 1 to 255 characters and no control characters
                                  rule: self.all(c, c.matches('^[^[:cntrl:]]{1,255}$'))
                              takeOut:
                                description: >-
                                  Name of an array field that several data subjects share, such as `members`.
                                  Only the data subject's elements are removed from the array, and the document is
                                  kept. The rule's `where` must name this array or one of its subfields, such as
                                  `members.email`. If unset, the whole document is deleted.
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
                                description: "Map from field name to identifier name, such as `{customer.id: customerId}`. The rule selects the documents in which every listed field exactly equals the data subject's identifier. The fields must be of type `keyword` or numeric. At least one entry is required."
                                maxProperties: 4
                                minProperties: 1
                                type: object
                                x-kubernetes-validations:
                                - message: a field name must have 1 to 255 characters and no control characters
                                  rule: self.all(c, c.matches('^[^[:cntrl:]]{1,255}$'))
                            required:
                            - index
                            - where
                            type: object
                            x-kubernetes-validations:
                            - message: "'where' must match on the array in takeOut or on one of its subfields, for example takeOut: members with where: {members.email: email}"
                              rule: "!has(self.takeOut) || self.where.exists(f, (f + '.').indexOf(self.takeOut) == 0 && (f + '.').charAt(size(self.takeOut)) == '.')"
                          maxItems: 64
                          minItems: 1
                          type: array
                          x-kubernetes-list-type: atomic
                        urlFrom:
                          description: "Reference to the Secret that holds the connection URL: `https://USER:PASSWORD@HOST:9200`."
                          properties:
                            secretKeyRef:
                              description: Reference to a key of a Secret in the same namespace.
                              properties:
                                key:
                                  description: Key in the Secret under which the value is stored.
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
                      x-kubernetes-validations:
                      - message: set only one of apiKeyFrom and awsIam
                        rule: "!has(self.apiKeyFrom) || !has(self.awsIam)"
                    postgresql:
                      description: >-
                        Connection settings and erasure rules for a PostgreSQL database. Required for
                        type `PostgreSQL`.
                      properties:
                        awsIam:
                          description: >-
                            IAM database authentication for Amazon RDS and Aurora. The URL must then have a
                            user and no password.
                          properties:
                            accessKeyIdFrom:
                              description: >-
                                Reference to the Secret that holds the access key ID. Required unless
                                `workloadIdentity` is true.
                              properties:
                                secretKeyRef:
                                  description: Reference to a key of a Secret in the same namespace.
                                  properties:
                                    key:
                                      description: Key in the Secret under which the value is stored.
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
                            region:
                              description: AWS region of the service, such as `eu-central-1`.
                              maxLength: 63
                              minLength: 1
                              pattern: ^[-a-z0-9]+$
                              type: string
                            secretAccessKeyFrom:
                              description: >-
                                Reference to the Secret that holds the secret access key. Required unless
                                `workloadIdentity` is true.
                              properties:
                                secretKeyRef:
                                  description: Reference to a key of a Secret in the same namespace.
                                  properties:
                                    key:
                                      description: Key in the Secret under which the value is stored.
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
                            sessionTokenFrom:
                              description: >-
                                Reference to the Secret that holds the session token of a temporary access key.
                                Domicile does not renew the token, so update the Secret before the token expires.
                              properties:
                                secretKeyRef:
                                  description: Reference to a key of a Secret in the same namespace.
                                  properties:
                                    key:
                                      description: Key in the Secret under which the value is stored.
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
                            workloadIdentity:
                              description: >-
                                Whether to authenticate with the IAM role of the pod's ServiceAccount (IRSA or
                                EKS Pod Identity) instead of an access key.
                              type: boolean
                          required:
                          - region
                          type: object
                          x-kubernetes-validations:
                          - message: "set either workloadIdentity: true, or both accessKeyIdFrom and secretAccessKeyFrom"
                            rule: "(has(self.workloadIdentity) && self.workloadIdentity) ? !has(self.accessKeyIdFrom) && !has(self.secretAccessKeyFrom) && !has(self.sessionTokenFrom) : has(self.accessKeyIdFrom) && has(self.secretAccessKeyFrom)"
                        caFrom:
                          description: >-
                            Reference to the Secret that holds the PEM-encoded CA certificate for verifying
                            the server. Defaults to the key `ca.crt` of the Secret in `urlFrom`, or to the
                            public root CAs if there is no such key.
                          properties:
                            secretKeyRef:
                              description: Reference to a key of a Secret in the same namespace.
                              properties:
                                key:
                                  description: Key in the Secret under which the value is stored.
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
                        contentScan:
                          description: >-
                            Enables the content scan, which reads all tables to verify the rules and past
                            erasures.
                          properties:
                            schedule:
                              description: >-
                                Cron schedule in UTC, such as `0 2 * * 0` for Sundays at 02:00. If unset, scans
                                run only on demand (`kubectl domicile scan`).
                              maxLength: 64
                              minLength: 6
                              pattern: ^[ -~]+$
                              type: string
                            signedUpAt:
                              additionalProperties:
                                maxLength: 64
                                minLength: 1
                                pattern: ^[ -~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+$
                                type: string
                              description: "Map from a table of accounts or subscriptions to its column with the time of sign-up, such as `{users: created_at}`. A data subject with a row that was created after their erasure has signed up again, and is not reported."
                              maxProperties: 16
                              type: object
                            urlFrom:
                              description: >-
                                Reference to the Secret that holds the URL of a read-only login, preferably on
                                a replica in the target's region. Defaults to the target's `urlFrom`. Must be
                                unset for a store, where Domicile creates the role and selects a standby.
                              properties:
                                secretKeyRef:
                                  description: Reference to a key of a Secret in the same namespace.
                                  properties:
                                    key:
                                      description: Key in the Secret under which the value is stored.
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
                          type: object
                        dataMap:
                          description: >-
                            Statements about the tables, columns and foreign keys that the rules do not
                            erase. Anything that is neither covered by a rule nor declared here is an omission,
                            for which requests wait. `kubectl domicile discover --update` drafts the list.
                          items:
                            description: A statement about data that no rule erases.
                            properties:
                              because:
                                description: >-
                                  Justification, which appears in the evidence. Required for `Retained` (the
                                  legal basis) and `ErasedSeparately` (how and when). Do not include personal data.
                                maxLength: 500
                                minLength: 1
                                pattern: ^[^\x{FFFD}]*$
                                type: string
                              columns:
                                description: "Columns that the entry is about: those that remain in anonymized rows, and foreign keys that no rule follows. If unset, the entry is about the rows that no rule selects."
                                items:
                                  maxLength: 64
                                  minLength: 1
                                  pattern: ^[ -~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+$
                                  type: string
                                maxItems: 1600
                                minItems: 1
                                type: array
                                x-kubernetes-list-type: set
                              subjectData:
                                description: "Whether data of the workflow's data subjects remains here after an erasure. `None`: it does not. `Retained`: it is kept deliberately. `ErasedSeparately`: a job or an expiry erases it. `Possible`: it may remain, and nothing erases it. With any value but `None`, the outcome of each request names the place."
                                enum:
                                - None
                                - Retained
                                - ErasedSeparately
                                - Possible
                                type: string
                              table:
                                description: >-
                                  Name of the table, written as in an erasure rule. `*` in an unquoted name
                                  matches any text, as in `lookup_*`. The table need not exist yet.
                                maxLength: 140
                                minLength: 1
                                pattern: >-
                                  ^([ !#-\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+|"([
                                  !#-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]|"")+")([.]([ !#-\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+|"([
                                  !#-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]|"")+"))?$
                                type: string
                            required:
                            - subjectData
                            - table
                            type: object
                          maxItems: 256
                          type: array
                          x-kubernetes-list-type: atomic
                        erase:
                          description: >-
                            Rules that select a data subject's rows. List every table that holds personal
                            data, including tables that are linked by foreign keys. Required unless
                            `rulesFrom` is set.
                          items:
                            description: >-
                              A rule that selects a data subject's rows in one table and defines how they are
                              erased.
                            properties:
                              clearColumns:
                                description: >-
                                  Columns to set to NULL instead of deleting the selected rows. Use this for rows
                                  that must be retained, such as orders kept for tax purposes. If unset, the rows
                                  are deleted.
                                items:
                                  maxLength: 64
                                  minLength: 1
                                  pattern: ^[ -~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+$
                                  type: string
                                maxItems: 64
                                nullable: true
                                type: array
                                x-kubernetes-list-type: set
                              clearWith:
                                additionalProperties:
                                  maxLength: 64
                                  pattern: ^[^\x{FFFD}]*$
                                  type: string
                                description: "Replacement values for columns in `clearColumns` that cannot be NULL, such as `{name: erased}`. For unique columns, the placeholder `{random}` generates a different value for each row, as in `{email: \"erased-{random}\"}`."
                                maxProperties: 24
                                minProperties: 1
                                type: object
                              compare:
                                description: >-
                                  Comparison modes for the columns in `where`. A column that is not listed uses
                                  the mode `Text`. That mode trims whitespace from the identifier, treats equivalent
                                  Unicode forms (NFC and NFD) as equal, and compares numbers and UUIDs by value.
                                items:
                                  description: Comparison mode for one column in `where`.
                                  properties:
                                    column:
                                      description: Name of the column, which must be listed in `where`.
                                      maxLength: 64
                                      minLength: 1
                                      pattern: ^[ -~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+$
                                      type: string
                                    countryCode:
                                      description: >-
                                        Country calling code to assume for phone numbers in national format. For
                                        example, with `"49"`, 0151 234 matches +49 151 234. Only for the mode `Telephone`. If
                                        unset, a number in national format does not match one in international format.
                                      maxLength: 3
                                      minLength: 1
                                      pattern: ^[1-9][0-9]{0,2}$
                                      type: string
                                    like:
                                      description: >-
                                        How the column is compared with the identifier. `Exact` compares character by
                                        character. `Text` trims whitespace from the identifier and treats equivalent
                                        Unicode forms (NFC and NFD) as equal. `CaseInsensitive` (or `AnyCase`), for email
                                        addresses, works like `Text` but also ignores letter case and trims the column value.
                                        `Code`, for customer or card numbers, works like `CaseInsensitive` but also
                                        ignores spaces and hyphens within the value. `Telephone` compares only the digits of
                                        phone numbers.
                                      enum:
                                      - Exact
                                      - Text
                                      - AnyCase
                                      - Code
                                      - Telephone
                                      - CaseInsensitive
                                      type: string
                                  required:
                                  - column
                                  - like
                                  type: object
                                  x-kubernetes-validations:
                                  - message: "countryCode applies only to the comparison mode Telephone: remove countryCode, or set 'like' to Telephone"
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
                                description: "Selects the child rows of a data subject's rows in a parent table. Each entry maps a column of this rule's table to the parent table that the column references. For example, in a rule for `ticket`, `{booking_id: booking}` selects the tickets that belong to the data subject's bookings. The parent table must also be listed in `erase`."
                                maxProperties: 4
                                minProperties: 1
                                type: object
                              ignoreOtherReferences:
                                description: >-
                                  Whether a row counts as shared only while another data subject refers to it
                                  from the table in `referencedBy`. For example, a paper is anonymized with its last
                                  author, although reviews refer to it. Requires `clearColumns`.
                                type: boolean
                              jsonPath:
                                description: >-
                                  Field to compare, if the only column in `where` or `follow` holds JSON. Dots
                                  separate nested fields, as in `customer.id`.
                                maxLength: 200
                                minLength: 1
                                pattern: ^[A-Za-z_][A-Za-z0-9_-]*(\.[A-Za-z_][A-Za-z0-9_-]*)*$
                                type: string
                              keyPattern:
                                description: >-
                                  Text around the parent's key in the only column of `follow`, as in
                                  `gid://shop/User/{key}`. A final `/*` matches any path or none, and must have the first `/`
                                  after the key.
                                maxLength: 200
                                minLength: 5
                                pattern: ^[^{}*[:cntrl:]]*[{]key[}]([^{}*[:cntrl:]]*|[^{}*/[:cntrl:]]*/[*])$
                                type: string
                                x-kubernetes-validations:
                                - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                                  rule: "!self.contains('\\uFFFD')"
                              keyScope:
                                description: >-
                                  Columns within which `parentKey` is unique, such as `tenant_id`. Both tables
                                  must have them, and `follow` compares them too.
                                items:
                                  maxLength: 64
                                  minLength: 1
                                  pattern: ^[ -~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+$
                                  type: string
                                maxItems: 3
                                type: array
                                x-kubernetes-list-type: set
                              only:
                                additionalProperties:
                                  maxLength: 64
                                  x-kubernetes-int-or-string: true
                                description: "Map from column name to a constant value. The rule selects only rows that have all these values. Use it for polymorphic tables whose ID column refers to several entity types, as in `{item_type: User}`."
                                maxProperties: 4
                                minProperties: 1
                                nullable: true
                                type: object
                                x-kubernetes-validations:
                                - message: a column name must have 1 to 64 characters and no control characters
                                  rule: self.all(c, c.matches('^[^[:cntrl:]]{1,64}$'))
                              parentKey:
                                description: >-
                                  Column of the parent table whose values the column in `follow` or
                                  `referencedBy` holds, if no foreign key declares that. It must have a unique index, of its own
                                  or with `keyScope`. For `follow`, it defaults to the primary key.
                                maxLength: 64
                                minLength: 1
                                pattern: ^[ -~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+$
                                type: string
                              referencedBy:
                                additionalProperties:
                                  maxLength: 140
                                  minLength: 1
                                  pattern: >-
                                    ^([ !#-\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+|"([
                                    !#-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]|"")+")([.]([ !#-\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+|"([
                                    !#-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]|"")+"))?$
                                  type: string
                                description: "Selects rows that a data subject's rows in another table point to. Each entry maps a foreign key column to the table that contains the column. For example, in a rule for `address`, `{address_id: customer}` selects the address that `customer.address_id` points to. The other table (`customer`) must also be listed in `erase`. Without a foreign key, set `parentKey`. A selected row is not erased while another data subject's row still points to it."
                                maxProperties: 4
                                minProperties: 1
                                type: object
                              table:
                                description: "Name of the table, qualified with its schema or database unless that is the default: `orders` or `shop.orders`. Names are case-sensitive. Double-quote a name that contains a dot or a quote, as in `shop.\"eu.orders\"`. In PostgreSQL, `*` in an unquoted schema name matches any text, so `tenant_*.orders` applies to every tenant's schema."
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
                                description: "Map from column name to identifier name, such as `{customer_id: customerId}`. The rule selects the rows in which every listed column equals the data subject's identifier. At least one of `where`, `follow` and `referencedBy` is required."
                                maxProperties: 4
                                minProperties: 1
                                type: object
                                x-kubernetes-validations:
                                - message: a column name must have 1 to 64 characters and no control characters
                                  rule: self.all(c, c.matches('^[^[:cntrl:]]{1,64}$'))
                            required:
                            - table
                            type: object
                            x-kubernetes-validations:
                            - messageExpression: "'the rule for table ' + self.table + ' would match every row: set where, follow or referencedBy to select the rows of one data subject'"
                              rule: has(self.where) || has(self.follow) || has(self.referencedBy)
                            - messageExpression: "'table ' + self.table + ' has a column in clearWith that is not listed in clearColumns: add it to clearColumns'"
                              rule: "!has(self.clearWith) || (has(self.clearColumns) && size(self.clearColumns.filter(c, c in self.clearWith)) == size(self.clearWith))"
                            - messageExpression: "'table ' + self.table + ' has a column in compare that is not listed in where: correct the name, or add it to where'"
                              rule: "!has(self.compare) || (has(self.where) && self.compare.all(c, c.column in self.where))"
                          maxItems: 64
                          minItems: 1
                          type: array
                          x-kubernetes-list-type: atomic
                        optOut:
                          description: >-
                            Rules that record an opt-out in a data subject's rows. If unset, opt-outs skip
                            this target.
                          items:
                            description: A rule that records an opt-out in a data subject's rows of one table.
                            properties:
                              compare:
                                description: >-
                                  Comparison modes for the columns in `where`. A column that is not listed is
                                  compared at least as leniently as in the table's erasure rules.
                                items:
                                  description: Comparison mode for one column in `where`.
                                  properties:
                                    column:
                                      description: Name of the column, which must be listed in `where`.
                                      maxLength: 64
                                      minLength: 1
                                      pattern: ^[ -~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+$
                                      type: string
                                    countryCode:
                                      description: >-
                                        Country calling code to assume for phone numbers in national format. For
                                        example, with `"49"`, 0151 234 matches +49 151 234. Only for the mode `Telephone`. If
                                        unset, a number in national format does not match one in international format.
                                      maxLength: 3
                                      minLength: 1
                                      pattern: ^[1-9][0-9]{0,2}$
                                      type: string
                                    like:
                                      description: >-
                                        How the column is compared with the identifier. `Exact` compares character by
                                        character. `Text` trims whitespace from the identifier and treats equivalent
                                        Unicode forms (NFC and NFD) as equal. `CaseInsensitive` (or `AnyCase`), for email
                                        addresses, works like `Text` but also ignores letter case and trims the column value.
                                        `Code`, for customer or card numbers, works like `CaseInsensitive` but also
                                        ignores spaces and hyphens within the value. `Telephone` compares only the digits of
                                        phone numbers.
                                      enum:
                                      - Exact
                                      - Text
                                      - AnyCase
                                      - Code
                                      - Telephone
                                      - CaseInsensitive
                                      type: string
                                  required:
                                  - column
                                  - like
                                  type: object
                                  x-kubernetes-validations:
                                  - message: "countryCode applies only to the comparison mode Telephone: remove countryCode, or set 'like' to Telephone"
                                    rule: "!has(self.countryCode) || self.like == 'Telephone'"
                                maxItems: 4
                                type: array
                                x-kubernetes-list-map-keys:
                                - column
                                x-kubernetes-list-type: map
                              purposes:
                                description: The rule applies to an opt-out that has at least one of these purposes.
                                items:
                                  description: A use of personal data that a data subject can opt out of.
                                  enum:
                                  - sale
                                  - advertising
                                  - profiling
                                  - sensitive
                                  - marketing
                                  - processing
                                  type: string
                                maxItems: 6
                                minItems: 1
                                type: array
                                x-kubernetes-list-type: set
                              set:
                                additionalProperties:
                                  maxLength: 64
                                  x-kubernetes-int-or-string: true
                                description: "Map from column name to the constant value that the rule writes, such as `{do_not_sell: \"true\"}`. It must not include a column by which any rule, or `spec.resolve`, selects rows."
                                maxProperties: 4
                                minProperties: 1
                                type: object
                              table:
                                description: Name of the table, written as in an erasure rule.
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
                                description: "Map from column name to identifier name, such as `{id: customerId}`. The rule selects the rows in which every listed column equals the data subject's identifier."
                                maxProperties: 4
                                minProperties: 1
                                type: object
                            required:
                            - purposes
                            - set
                            - table
                            - where
                            type: object
                          maxItems: 16
                          type: array
                          x-kubernetes-list-type: atomic
                        retain:
                          description: >-
                            Rules for rows that a legal exception exempts from erasure, such as invoices.
                            Access requests export these rows, and the evidence of an erasure names their
                            tables and the legal basis.
                          items:
                            description: A rule that selects a data subject's rows that are exported but not erased.
                            properties:
                              basis:
                                description: >-
                                  Legal basis for keeping the rows, such as `Civ. Code 1798.105(d)(8)`. It
                                  appears in the evidence and in the response to the data subject. Do not include
                                  personal data.
                                maxLength: 200
                                minLength: 1
                                type: string
                                x-kubernetes-validations:
                                - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                                  rule: "!self.contains('\\uFFFD')"
                              compare:
                                description: Comparison modes for the columns in `where`, as in an erasure rule.
                                items:
                                  description: Comparison mode for one column in `where`.
                                  properties:
                                    column:
                                      description: Name of the column, which must be listed in `where`.
                                      maxLength: 64
                                      minLength: 1
                                      pattern: ^[ -~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+$
                                      type: string
                                    countryCode:
                                      description: >-
                                        Country calling code to assume for phone numbers in national format. For
                                        example, with `"49"`, 0151 234 matches +49 151 234. Only for the mode `Telephone`. If
                                        unset, a number in national format does not match one in international format.
                                      maxLength: 3
                                      minLength: 1
                                      pattern: ^[1-9][0-9]{0,2}$
                                      type: string
                                    like:
                                      description: >-
                                        How the column is compared with the identifier. `Exact` compares character by
                                        character. `Text` trims whitespace from the identifier and treats equivalent
                                        Unicode forms (NFC and NFD) as equal. `CaseInsensitive` (or `AnyCase`), for email
                                        addresses, works like `Text` but also ignores letter case and trims the column value.
                                        `Code`, for customer or card numbers, works like `CaseInsensitive` but also
                                        ignores spaces and hyphens within the value. `Telephone` compares only the digits of
                                        phone numbers.
                                      enum:
                                      - Exact
                                      - Text
                                      - AnyCase
                                      - Code
                                      - Telephone
                                      - CaseInsensitive
                                      type: string
                                  required:
                                  - column
                                  - like
                                  type: object
                                  x-kubernetes-validations:
                                  - message: "countryCode applies only to the comparison mode Telephone: remove countryCode, or set 'like' to Telephone"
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
                                description: "Selects the child rows of retained rows, as in `{invoice_id: invoice}`. The parent table must also be listed in `retain`."
                                maxProperties: 4
                                minProperties: 1
                                type: object
                              only:
                                additionalProperties:
                                  maxLength: 64
                                  x-kubernetes-int-or-string: true
                                description: >-
                                  Map from column name to a constant value. The rule selects only rows that have
                                  all these values.
                                maxProperties: 4
                                minProperties: 1
                                type: object
                              table:
                                description: Name of the table, written as in an erasure rule.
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
                                description: "Map from column name to identifier name, such as `{customer_id: customerId}`. At least one of `where` and `follow` is required."
                                maxProperties: 4
                                minProperties: 1
                                type: object
                            required:
                            - basis
                            - table
                            type: object
                          maxItems: 16
                          type: array
                          x-kubernetes-list-type: atomic
                        rulesFrom:
                          description: >-
                            YAML file that holds `erase`, `optOut`, `retain` and `dataMap` instead of this
                            object, with room for 2,048 erasure rules. While the file is missing or invalid,
                            the last valid rules stay in force.
                          properties:
                            configMapKeyRef:
                              description: The ConfigMap, in the workflow's namespace, and its key that holds the file.
                              properties:
                                key:
                                  description: Key in the ConfigMap under which the file is stored.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[-._a-zA-Z0-9]+$
                                  type: string
                                name:
                                  description: Name of the ConfigMap.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                                  type: string
                              required:
                              - key
                              - name
                              type: object
                            sha256:
                              description: >-
                                SHA-256 digest of the file, as `sha256sum` prints it. The operator rejects any
                                other content, so that permission to edit the ConfigMap is not enough to change
                                the rules.
                              maxLength: 64
                              minLength: 64
                              pattern: ^[0-9a-f]{64}$
                              type: string
                          required:
                          - configMapKeyRef
                          - sha256
                          type: object
                        storeRef:
                          description: >-
                            Reference to the PrivacyDataStore, in the same namespace, to erase from. The
                            target's regions are taken from the store, and Domicile manages the credentials.
                            Set either `storeRef` or `urlFrom`.
                          properties:
                            name:
                              description: Name of the referenced object.
                              maxLength: 63
                              minLength: 1
                              pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                              type: string
                          required:
                          - name
                          type: object
                        urlFrom:
                          description: >-
                            Reference to the Secret that holds the connection URL
                            (`postgresql://USER:PASSWORD@HOST/DATABASE`) of a PostgreSQL database that is not a PrivacyDataStore. Set
                            either `storeRef` or `urlFrom`.
                          properties:
                            secretKeyRef:
                              description: Reference to a key of a Secret in the same namespace.
                              properties:
                                key:
                                  description: Key in the Secret under which the value is stored.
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
                      type: object
                      x-kubernetes-validations:
                      - message: "exactly one of storeRef and urlFrom must be set: use storeRef for a PrivacyDataStore in this namespace, or urlFrom for any other PostgreSQL database"
                        rule: has(self.storeRef) != has(self.urlFrom)
                      - message: "caFrom and awsIam apply only with urlFrom: remove them, because Domicile manages the credentials for a store"
                        rule: has(self.urlFrom) || (!has(self.caFrom) && !has(self.awsIam))
                      - message: "set either erase or rulesFrom: with rulesFrom, move erase, optOut, retain and dataMap into its file"
                        rule: "has(self.rulesFrom) ? !(has(self.erase) || has(self.optOut) || has(self.retain) || has(self.dataMap)) : has(self.erase)"
                    redis:
                      description: >-
                        Connection settings and key patterns for a Redis or Valkey server or cluster.
                        Required for type `Redis`.
                      properties:
                        caFrom:
                          description: >-
                            Reference to the Secret that holds the PEM-encoded CA certificate for verifying
                            the server. Defaults to the key `ca.crt` of the Secret in `urlFrom`, or to the
                            public root CAs if there is no such key.
                          properties:
                            secretKeyRef:
                              description: Reference to a key of a Secret in the same namespace.
                              properties:
                                key:
                                  description: Key in the Secret under which the value is stored.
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
                        keys:
                          description: >-
                            Patterns for the keys that hold a data subject's data, such as
                            `profile:{customerId}` or `session:{customerId}:*`. Each needs one to four identifier
                            placeholders, and `*` matches any characters. To include a literal brace, write it twice, as
                            in `{{user:{customerId}}}:cart`.
                          items:
                            maxLength: 256
                            minLength: 3
                            type: string
                            x-kubernetes-validations:
                            - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                              rule: "!self.contains('\\uFFFD')"
                          maxItems: 32
                          minItems: 1
                          type: array
                          x-kubernetes-list-type: set
                          x-kubernetes-validations:
                          - message: >-
                              a key must have one to four placeholders, such as {customerId}, so that it
                              matches only one data subject. It must not contain '?', '[', ']' or '\'. To include a
                              literal brace, write it twice, as in {{user:{customerId}}}:cart
                            rule: >-
                              self.all(k,
                              k.matches(r'^([^{}?\[\]\\]|\{\{|}})*(\{\w+}([^{}?\[\]\\]|\{\{|}})*){1,4}$'))
                          - message: "put a separator between a placeholder and an adjacent '*' or placeholder: for customer 12, \"session:{customerId}*\" would also erase the sessions of customer 123, so use \"session:{customerId}:*\""
                            rule: self.all(k, !k.matches(r'\*\{[^{]|\{\w+}(\*|\{[^{])'))
                        managed:
                          description: >-
                            Declares that a managed service, such as Memorystore, controls the server's
                            snapshots and backups. Workers then do not wait for a new snapshot, and report
                            residual data for `residueDays` days. ElastiCache, MemoryDB, Redis Cloud and Redis
                            Software are detected without this field. Do not set it for a server that you run
                            yourself, because a restart could restore erased keys from a snapshot.
                          type: boolean
                        urlFrom:
                          description: "Reference to the Secret that holds the connection URL: `redis://USER:PASSWORD@HOST`, or `rediss://` for TLS."
                          properties:
                            secretKeyRef:
                              description: Reference to a key of a Secret in the same namespace.
                              properties:
                                key:
                                  description: Key in the Secret under which the value is stored.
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
                        Name of the Region in which the target system is located. Only workers in that
                        region access it. Must be unset if the target is a store (`postgresql.storeRef`)
                        or has type `Manual`. Required for all other targets.
                      maxLength: 63
                      minLength: 1
                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                      type: string
                    residueDays:
                      description: >-
                        Number of days for which erased data can remain in the target's own backups and
                        snapshots. If set, the evidence states the date until which residual data may
                        exist, instead of reporting that the data is gone.
                      format: int32
                      maximum: 3660
                      minimum: 1
                      type: integer
                    s3:
                      description: >-
                        Connection settings and object key patterns for an S3-compatible bucket.
                        Required for type `S3`.
                      properties:
                        accessKeyIdFrom:
                          description: >-
                            Reference to the Secret that holds the access key ID. Required unless
                            `workloadIdentity` is true.
                          properties:
                            secretKeyRef:
                              description: Reference to a key of a Secret in the same namespace.
                              properties:
                                key:
                                  description: Key in the Secret under which the value is stored.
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
                          description: >-
                            Reference to the Secret that holds the PEM-encoded CA certificate for verifying
                            the object store. If unset, the public root CAs are trusted.
                          properties:
                            secretKeyRef:
                              description: Reference to a key of a Secret in the same namespace.
                              properties:
                                key:
                                  description: Key in the Secret under which the value is stored.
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
                          description: Endpoint URL of the object store. Defaults to Amazon S3 in `signingRegion`.
                          maxLength: 512
                          pattern: ^https?://[^\s/@?#]+/?$
                          type: string
                          x-kubernetes-validations:
                          - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                            rule: "!self.contains('\\uFFFD')"
                        objects:
                          description: >-
                            Patterns for the full keys of a data subject's objects, such as
                            `avatars/{customerId}.png`. Each needs one to four identifier placeholders. Set `prefixes`,
                            `objects`, or both.
                          items:
                            maxLength: 256
                            minLength: 3
                            type: string
                            x-kubernetes-validations:
                            - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                              rule: "!self.contains('\\uFFFD')"
                          maxItems: 32
                          type: array
                          x-kubernetes-list-type: set
                          x-kubernetes-validations:
                          - message: >-
                              an object key must have one to four placeholders, such as {customerId}, so that
                              it matches only one data subject. It must not contain other braces
                            rule: self.all(k, k.matches(r'^[^{}]*(\{\w+}[^{}]*){1,4}$'))
                          - message: >-
                              put a separator between adjacent placeholders; otherwise, two data subjects
                              could map to the same object key
                            rule: self.all(k, !k.contains('}{'))
                        prefixes:
                          description: >-
                            Patterns for the key prefixes of a data subject's objects, such as
                            `uploads/{customerId}/`. Each needs one to four identifier placeholders and must end with a
                            separator such as `/`. Set `prefixes`, `objects`, or both.
                          items:
                            maxLength: 256
                            minLength: 3
                            type: string
                            x-kubernetes-validations:
                            - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                              rule: "!self.contains('\\uFFFD')"
                          maxItems: 32
                          type: array
                          x-kubernetes-list-type: set
                          x-kubernetes-validations:
                          - message: >-
                              a prefix must have one to four placeholders, such as {customerId}, so that it
                              matches only one data subject. It must not contain other braces
                            rule: self.all(k, k.matches(r'^[^{}]*(\{\w+}[^{}]*){1,4}$'))
                          - message: "end a prefix with a separator such as '/', and also put a separator between adjacent placeholders: for customer 12, \"uploads/{customerId}\" would also erase the uploads of customer 123, so use \"uploads/{customerId}/\""
                            rule: self.all(k, !k.endsWith('}') && !k.contains('}{'))
                        secretAccessKeyFrom:
                          description: >-
                            Reference to the Secret that holds the secret access key. Required unless
                            `workloadIdentity` is true.
                          properties:
                            secretKeyRef:
                              description: Reference to a key of a Secret in the same namespace.
                              properties:
                                key:
                                  description: Key in the Secret under which the value is stored.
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
                        sessionTokenFrom:
                          description: >-
                            Reference to the Secret that holds the session token of a temporary access key.
                            Domicile does not renew the token, so update the Secret before the token expires.
                          properties:
                            secretKeyRef:
                              description: Reference to a key of a Secret in the same namespace.
                              properties:
                                key:
                                  description: Key in the Secret under which the value is stored.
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
                          description: >-
                            Region name that the object store expects in the signatures of S3 API calls.
                            Defaults to `us-east-1`.
                          maxLength: 63
                          minLength: 1
                          pattern: ^[-a-z0-9]+$
                          type: string
                        workloadIdentity:
                          description: >-
                            Whether to authenticate with the IAM role of the pod's ServiceAccount (IRSA or
                            EKS Pod Identity) instead of an access key.
                          type: boolean
                      required:
                      - bucket
                      type: object
                      x-kubernetes-validations:
                      - message: "the target must select the data subject's objects: set prefixes, objects, or both"
                        rule: >-
                          (has(self.prefixes) && size(self.prefixes) > 0) || (has(self.objects) &&
                          size(self.objects) > 0)
                      - message: "set either workloadIdentity: true, or both accessKeyIdFrom and secretAccessKeyFrom"
                        rule: "(has(self.workloadIdentity) && self.workloadIdentity) ? !has(self.accessKeyIdFrom) && !has(self.secretAccessKeyFrom) && !has(self.sessionTokenFrom) : has(self.accessKeyIdFrom) && has(self.secretAccessKeyFrom)"
                    settleSeconds:
                      description: >-
                        Delay in seconds after an erasure before the target is checked a second time.
                        The second check catches data that a concurrent writer put back, such as a cache
                        entry filled from an earlier read. The delay also follows the request's erasures
                        at all other targets. Defaults to 2 for Redis, and otherwise to 0, which verifies
                        the erasure only once.
                      format: int32
                      maximum: 86400
                      minimum: 0
                      type: integer
                    type:
                      description: >-
                        Type of the target system. Put the target's settings in the field that is named
                        after the type, such as `postgresql` for the type `PostgreSQL`. Leave the fields
                        for the other types unset.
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
                      - GCS
                      - AzureBlob
                      - Manual
                      type: string
                    webhook:
                      description: >-
                        Endpoints of an HTTPS service that performs the erasure itself. Required for
                        type `Webhook`.
                      properties:
                        caFrom:
                          description: >-
                            Reference to the Secret that holds the PEM-encoded CA certificate for verifying
                            the service. If unset, the public root CAs are trusted.
                          properties:
                            secretKeyRef:
                              description: Reference to a key of a Secret in the same namespace.
                              properties:
                                key:
                                  description: Key in the Secret under which the value is stored.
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
                        correctURL:
                          description: >-
                            HTTPS URL to which workers POST the corrected values that staff have accepted.
                            If unset, corrections skip this target.
                          maxLength: 1024
                          pattern: ^https://[^\s/@?#]+(/[^\s?#]*)?$
                          type: string
                          x-kubernetes-validations:
                          - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                            rule: "!self.contains('\\uFFFD')"
                        eraseURL:
                          description: >-
                            HTTPS URL to which workers POST erasure requests. Identifiers are sent in the
                            body, never in the URL.
                          maxLength: 1024
                          pattern: ^https://[^\s/@?#]+(/[^\s?#]*)?$
                          type: string
                          x-kubernetes-validations:
                          - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                            rule: "!self.contains('\\uFFFD')"
                        exportURL:
                          description: >-
                            HTTPS URL that workers call (POST) to fetch all data that the service holds
                            about a data subject. If unset, access requests fail for this target.
                          maxLength: 1024
                          pattern: ^https://[^\s/@?#]+(/[^\s?#]*)?$
                          type: string
                          x-kubernetes-validations:
                          - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                            rule: "!self.contains('\\uFFFD')"
                        identifiers:
                          description: >-
                            Names of the identifiers, from `spec.identifiers`, that are sent to the
                            service. List only those that the service needs.
                          items:
                            maxLength: 32
                            minLength: 1
                            pattern: ^[a-z][A-Za-z0-9]*$
                            type: string
                          maxItems: 16
                          minItems: 1
                          type: array
                          x-kubernetes-list-type: set
                        optOutURL:
                          description: >-
                            HTTPS URL to which workers POST opt-outs, with their purposes. If unset,
                            opt-outs skip this target.
                          maxLength: 1024
                          pattern: ^https://[^\s/@?#]+(/[^\s?#]*)?$
                          type: string
                          x-kubernetes-validations:
                          - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                            rule: "!self.contains('\\uFFFD')"
                        probeURL:
                          description: >-
                            HTTPS URL that workers call (POST) to verify an erasure. A privacy request does
                            not complete until this endpoint confirms that the data subject's data is gone.
                          maxLength: 1024
                          pattern: ^https://[^\s/@?#]+(/[^\s?#]*)?$
                          type: string
                          x-kubernetes-validations:
                          - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                            rule: "!self.contains('\\uFFFD')"
                        resolveURL:
                          description: >-
                            HTTPS URL that workers call (POST) to find a data subject's accounts. Required
                            if `spec.resolve` names this target.
                          maxLength: 1024
                          pattern: ^https://[^\s/@?#]+(/[^\s?#]*)?$
                          type: string
                          x-kubernetes-validations:
                          - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                            rule: "!self.contains('\\uFFFD')"
                        signingKeyFrom:
                          description: "Reference to the Secret that holds the HMAC-SHA-256 key with which workers sign their calls, so that the service can authenticate them. The key has the Standard Webhooks format: `whsec_` followed by at least 24 random bytes in base64. During a key rotation, put each key on its own line."
                          properties:
                            secretKeyRef:
                              description: Reference to a key of a Secret in the same namespace.
                              properties:
                                key:
                                  description: Key in the Secret under which the value is stored.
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
                          description: >-
                            Timeout in seconds for each call to the service. A call that times out is
                            retried. Defaults to 10.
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
                        Columns and fields to exclude from the exports of access requests, each as
                        `TABLE.COLUMN` or `COLLECTION.FIELD`, such as `customer.password_hash`. Append more
                        dot-separated names to select a nested field, as in `customer.settings.api_key`.
                        `*` in place of a name matches any name. The entry `*` by itself withholds all of
                        the target's data, and the export then states only how many records were found.
                        Fields that are named like secrets are withheld without an entry. Erasure is not
                        affected.
                      items:
                        maxLength: 320
                        minLength: 1
                        pattern: >-
                          ^([*]|([^."\x{FFFD}]+|"([^"\x{FFFD}]|"")+")([.]([^."\x{FFFD}]+|"([^"\x{FFFD}]|"")+"))+)$
                        type: string
                      maxItems: 256
                      type: array
                      x-kubernetes-list-type: set
                  required:
                  - name
                  - type
                  type: object
                  x-kubernetes-validations:
                  - messageExpression: "'target ' + self.name + ' is of type ' + self.type + ': set the field ' + (self.type == 'AzureBlob' ? 'azureBlob' : self.type.lowerAscii()) + ' and remove the fields for other target types'"
                    rule: >-
                      has(self.postgresql) == (self.type == 'PostgreSQL') && has(self.redis) ==
                      (self.type == 'Redis') && has(self.opensearch) == (self.type == 'OpenSearch') &&
                      has(self.nats) == (self.type == 'NATS') && has(self.kafka) == (self.type == 'Kafka')
                      && has(self.s3) == (self.type == 'S3') && has(self.webhook) == (self.type ==
                      'Webhook') && has(self.mysql) == (self.type == 'MySQL') && has(self.mongodb) ==
                      (self.type == 'MongoDB')
                  - message: >-
                      the field gcs is required for type GCS, and azureBlob for type AzureBlob; both
                      must be unset for other types
                    rule: >-
                      has(self.gcs) == (self.type == 'GCS') && has(self.azureBlob) == (self.type ==
                      'AzureBlob')
                  - message: the field manual is required for type Manual, and must be unset for other types
                    rule: has(self.manual) == (self.type == 'Manual')
                  - message: "no worker accesses a Manual target: remove region, cluster, settleSeconds, residueDays and withhold"
                    rule: >-
                      self.type != 'Manual' || !(has(self.region) || has(self.cluster) ||
                      has(self.settleSeconds) || has(self.residueDays) || has(self.withhold))
                  - messageExpression: "'target ' + self.name + (has(self.region) ? ' takes its regions from its store: remove region, or use urlFrom instead of storeRef' : ' needs a region, because only workers in that region may access it: set region to the Region where the system runs')"
                    rule: >-
                      self.type == 'Manual' || has(self.region) != (has(self.postgresql) &&
                      has(self.postgresql.storeRef))
                maxItems: 64
                minItems: 1
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
              workers:
                description: Settings for the workers, which execute privacy requests against the targets.
                properties:
                  pools:
                    description: >-
                      Worker pools, one per region. Workers access only targets in their own region,
                      so every region that has a target needs a pool, and the residency policy must
                      permit `Worker` there.
                    items:
                      description: The pool of workers in one region.
                      properties:
                        cluster:
                          description: >-
                            Name of the Kubernetes cluster that runs the pool, if the ledger is in a
                            multi-cluster store. Defaults to every cluster in that store's `spec.clusters` whose
                            placement names the region.
                          maxLength: 63
                          minLength: 1
                          pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                          type: string
                        max:
                          description: >-
                            Maximum number of workers in this pool. The workflow's `DeadlinesFeasible`
                            condition reports immediately if this is too few to meet the deadlines.
                          format: int32
                          maximum: 1000
                          minimum: 1
                          type: integer
                        min:
                          description: >-
                            Minimum number of workers in this pool. With 0, the pool scales to zero while
                            it is idle. Defaults to 1.
                          format: int32
                          maximum: 1000
                          minimum: 0
                          type: integer
                        region:
                          description: Name of the Region in which the workers run.
                          maxLength: 63
                          minLength: 1
                          pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                          type: string
                        resources:
                          description: CPU and memory requests and limits for each worker pod.
                          properties:
                            limits:
                              description: >-
                                Maximum CPU and memory that each pod can use. Set the memory limit equal to the
                                memory request; otherwise, a node under memory pressure can kill the pod at any
                                time.
                              properties:
                                cpu:
                                  description: CPU quantity in cores, such as `2`, or in millicores, such as `250m`.
                                  maxLength: 32
                                  minimum: 0
                                  pattern: ^[+]?([0-9]+[.]?[0-9]*|[.][0-9]+)([numk]|[eE][-+]?[0-9][0-9]?)?$
                                  x-kubernetes-int-or-string: true
                                memory:
                                  description: Memory quantity, such as `512Mi` or `2Gi`.
                                  maxLength: 32
                                  minimum: 0
                                  pattern: >-
                                    ^[+]?(([0-9]+[.]?[0-9]*|[.][0-9]+)([KMGTPE]i|[kMGTPE]|[eE][-+]?[0-9][0-9]?)|0|[0-9]{7,}([.][0-9]*)?|[0-9]{10,}m)$
                                  x-kubernetes-int-or-string: true
                              type: object
                            requests:
                              description: CPU and memory that the scheduler reserves for each pod.
                              properties:
                                cpu:
                                  description: CPU quantity in cores, such as `2`, or in millicores, such as `250m`.
                                  maxLength: 32
                                  minimum: 0
                                  pattern: ^[+]?([0-9]+[.]?[0-9]*|[.][0-9]+)([numk]|[eE][-+]?[0-9][0-9]?)?$
                                  x-kubernetes-int-or-string: true
                                memory:
                                  description: Memory quantity, such as `512Mi` or `2Gi`.
                                  maxLength: 32
                                  minimum: 0
                                  pattern: >-
                                    ^[+]?(([0-9]+[.]?[0-9]*|[.][0-9]+)([KMGTPE]i|[kMGTPE]|[eE][-+]?[0-9][0-9]?)|0|[0-9]{7,}([.][0-9]*)?|[0-9]{10,}m)$
                                  x-kubernetes-int-or-string: true
                              type: object
                          type: object
                      required:
                      - max
                      - region
                      type: object
                      x-kubernetes-validations:
                      - messageExpression: "'in pool ' + self.region + ', min is greater than max: increase max, or decrease min'"
                        rule: "!has(self.min) || self.min <= self.max"
                    maxItems: 16
                    minItems: 1
                    type: array
                    x-kubernetes-list-map-keys:
                    - region
                    x-kubernetes-list-type: map
                  priorityClassName:
                    description: >-
                      Name of the PriorityClass for the worker pods, which determines their
                      scheduling and preemption priority.
                    maxLength: 253
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                      rule: "!self.contains('\\uFFFD')"
                  scaling:
                    default: Enforce
                    description: >-
                      Worker autoscaling mode. With `Enforce`, the operator scales each pool to the
                      number of workers needed to meet the deadlines. With `Recommend`, it only reports
                      that number in `status.pools`, and you or another autoscaler set the replicas.
                      Defaults to `Enforce`.
                    enum:
                    - Enforce
                    - Recommend
                    type: string
                  serviceAccount:
                    description: >-
                      Settings for the ServiceAccount of the worker pods, which gives them a cloud
                      identity for the targets.
                    properties:
                      annotations:
                        additionalProperties:
                          maxLength: 1024
                          type: string
                          x-kubernetes-validations:
                          - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                            rule: "!self.contains('\\uFFFD')"
                        description: >-
                          Annotations to add to the ServiceAccount, such as `eks.amazonaws.com/role-arn`,
                          `iam.gke.io/gcp-service-account` or `azure.workload.identity/client-id`.
                          Changing them replaces the pods one at a time, because cloud providers inject an
                          identity only into new pods.
                        maxProperties: 16
                        type: object
                        x-kubernetes-validations:
                        - message: "invalid annotation key: use a name with an optional DNS prefix, for example example.com/internal"
                          rule: >-
                            self.all(k,
                            k.matches('^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?$') && size(k) <= 316)
                    type: object
                  tolerations:
                    description: Tolerations for the worker pods. They never override the residency policy.
                    items:
                      description: >-
                        A toleration that allows pods to be scheduled on nodes with a matching taint,
                        as in a pod's `spec.tolerations`.
                      properties:
                        effect:
                          description: "Taint effect to match: `NoSchedule`, `PreferNoSchedule` or `NoExecute`. If unset, the toleration matches all effects."
                          enum:
                          - NoSchedule
                          - PreferNoSchedule
                          - NoExecute
                          type: string
                        key:
                          description: >-
                            Taint key to match. If unset, `operator` must be `Exists`, and the toleration
                            matches all taint keys.
                          maxLength: 317
                          minLength: 1
                          pattern: ^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?$
                          type: string
                        operator:
                          description: >-
                            How the taint's value is matched. `Equal` requires it to equal `value`;
                            `Exists` matches any value. Defaults to `Equal`.
                          enum:
                          - Equal
                          - Exists
                          type: string
                        tolerationSeconds:
                          description: >-
                            Time in seconds that a running pod stays on a node after a matching taint is
                            added. Requires the effect `NoExecute`. If unset, the taint never evicts the pod.
                          format: int64
                          maximum: 31536000
                          minimum: 0
                          type: integer
                        value:
                          description: Taint value to match. Must be unset if `operator` is `Exists`.
                          maxLength: 63
                          pattern: ^(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?$
                          type: string
                      type: object
                      x-kubernetes-validations:
                      - message: "a toleration without a key must use the operator Exists, which matches every taint: set a key, or set operator to Exists"
                        rule: has(self.key) || (has(self.operator) && self.operator == 'Exists')
                      - message: "value must be unset when operator is Exists: remove value, or set operator to Equal"
                        rule: "!has(self.value) || !has(self.operator) || self.operator == 'Equal'"
                      - message: "tolerationSeconds applies only to evictions: set effect to NoExecute, or remove tolerationSeconds"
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
              message: "the where field of a PostgreSQL or MySQL rule uses an undeclared identifier: correct the name, or add it to spec.identifiers"
              rule: >-
                self.targets.all(t, (!has(t.postgresql) || !has(t.postgresql.erase) ||
                t.postgresql.erase.all(e, !has(e.where) || e.where.all(c, e.where[c] in
                self.identifiers))) && (!has(t.mysql) || !has(t.mysql.erase) || t.mysql.erase.all(e, !has(e.where)
                || e.where.all(c, e.where[c] in self.identifiers))))
            - fieldPath: .targets
              message: "the where field of an OpenSearch or MongoDB rule uses an undeclared identifier: correct the name, or add it to spec.identifiers"
              rule: >-
                self.targets.all(t, (!has(t.opensearch) || t.opensearch.erase.all(e,
                e.where.all(c, e.where[c] in self.identifiers))) && (!has(t.mongodb) ||
                t.mongodb.erase.all(e, e.where.all(c, e.where[c] in self.identifiers))))
            - fieldPath: .targets
              message: "a key pattern of a Redis target has a placeholder that is not listed in spec.identifiers: correct the placeholder, or add it to that list"
              rule: >-
                self.targets.all(t, !has(t.redis) || t.redis.keys.all(k, k.replace('{{',
                '').replace('}}', '').split('{', 5).all(p, !p.contains('}') || p.split('}', 2)[0] in
                self.identifiers)))
            - fieldPath: .targets
              message: "a subject pattern of a NATS target has a placeholder that is not listed in spec.identifiers: correct the placeholder, or add it to that list"
              rule: >-
                self.targets.all(t, !has(t.nats) || t.nats.subjects.all(k, k.split('{',
                5).all(p, !p.contains('}') || p.split('}', 2)[0] in self.identifiers)))
            - fieldPath: .targets
              message: "a key pattern of a Kafka target has a placeholder that is not listed in spec.identifiers: correct the placeholder, or add it to that list"
              rule: >-
                self.targets.all(t, !has(t.kafka) || t.kafka.topics.all(k, !has(k.key) ||
                k.key.replace('{{', '').replace('}}', '').split('{', 5).all(p, !p.contains('}') ||
                p.split('}', 2)[0] in self.identifiers)))
            - fieldPath: .targets
              message: "a prefix or object pattern of an S3 target has a placeholder that is not listed in spec.identifiers: correct the placeholder, or add it to that list"
              rule: >-
                self.targets.all(t, !has(t.s3) || ((!has(t.s3.prefixes) || t.s3.prefixes.all(k,
                k.split('{', 5).all(p, !p.contains('}') || p.split('}', 2)[0] in
                self.identifiers))) && (!has(t.s3.objects) || t.s3.objects.all(k, k.split('{', 5).all(p,
                !p.contains('}') || p.split('}', 2)[0] in self.identifiers)))))
            - fieldPath: .targets
              message: "a prefix or object pattern of a GCS target has a placeholder that is not listed in spec.identifiers: correct the placeholder, or add it to that list"
              rule: >-
                self.targets.all(t, !has(t.gcs) || ((!has(t.gcs.prefixes) ||
                t.gcs.prefixes.all(k, k.split('{', 5).all(p, !p.contains('}') || p.split('}', 2)[0] in
                self.identifiers))) && (!has(t.gcs.objects) || t.gcs.objects.all(k, k.split('{', 5).all(p,
                !p.contains('}') || p.split('}', 2)[0] in self.identifiers)))))
            - fieldPath: .targets
              message: "a prefix or object pattern of an AzureBlob target has a placeholder that is not listed in spec.identifiers: correct the placeholder, or add it to that list"
              rule: >-
                self.targets.all(t, !has(t.azureBlob) || ((!has(t.azureBlob.prefixes) ||
                t.azureBlob.prefixes.all(k, k.split('{', 5).all(p, !p.contains('}') || p.split('}',
                2)[0] in self.identifiers))) && (!has(t.azureBlob.objects) ||
                t.azureBlob.objects.all(k, k.split('{', 5).all(p, !p.contains('}') || p.split('}', 2)[0] in
                self.identifiers)))))
            - fieldPath: .targets
              message: "a Webhook target lists an undeclared identifier: correct the name, or add it to spec.identifiers"
              rule: >-
                self.targets.all(t, !has(t.webhook) || t.webhook.identifiers.all(i, i in
                self.identifiers))
            - fieldPath: .formerIdentifiers
              message: "a former identifier is still in spec.identifiers, or its renamedTo is not: list only removed names, each with its current name"
              rule: "!has(self.formerIdentifiers) || self.formerIdentifiers.all(f, !(f.name in self.identifiers) && (!has(f.renamedTo) || f.renamedTo in self.identifiers))"
            - fieldPath: .identifiers
              message: "legal holds and opt-outs refer to identifiers by name: to rename one, add {name: OLD, renamedTo: NEW} to spec.formerIdentifiers. If the old identifier has no successor, omit renamedTo"
              rule: >-
                self.identifiers.all(i, i in oldSelf.identifiers) || oldSelf.identifiers.all(i,
                i in self.identifiers || has(self.formerIdentifiers) &&
                self.formerIdentifiers.exists(f, f.name == i))
            - fieldPath: .workers.pools
              message: "a target is in a region without a worker pool, and workers access only targets in their own region: add a pool for that region to spec.workers.pools"
              rule: >-
                self.targets.all(t, !has(t.region) || self.workers.pools.exists(p, p.region ==
                t.region))
            - fieldPath: .mail
              message: "the portal emails codes and links: add spec.mail"
              rule: "!has(self.portal) || has(self.mail)"
            - fieldPath: .retention.closedRequestsMonths
              message: "regime us-ca-ccpa requires request records to be kept for at least 24 months (California Code of Regulations, title 11, section 7101): set spec.retention.closedRequestsMonths to 24 or more"
              rule: "!('us-ca-ccpa' in self.regimes) || self.retention.closedRequestsMonths >= 24"
          status:
            description: Observed state of the workflow. Contains counts and times, and no personal data.
            properties:
              backlog:
                description: >-
                  Summary of the open privacy requests, as of the last time that the operator
                  read the ledger.
                properties:
                  nearestDeadline:
                    description: >-
                      Earliest legal deadline of any open privacy request. Unset if no request is
                      open.
                    format: date-time
                    type: string
                  open:
                    default: 0
                    description: Number of open privacy requests.
                    format: int64
                    minimum: 0
                    type: integer
                  projectedLate:
                    default: 0
                    description: >-
                      Number of open privacy requests that are projected to miss their legal
                      deadline, even if every worker pool runs its maximum number of workers.
                    format: int64
                    minimum: 0
                    type: integer
                type: object
              conditions:
                description: "Conditions of the workflow. `Ready`: the workflow matches its spec. `Reconciling`: the operator is applying the spec. `Stalled`: manual intervention is required. `Resident`: gateways, workers and the desk run in permitted regions. `Respected`: the locations of the running pods are still permitted after any edits to the residency policy or to Regions. `TargetsReady`: workers have checked the current rules, and no known problem prevents privacy requests from completing in a target. `RulesComplete`: the coverage scan found no omissions other than those in `spec.acceptedOmissions`. `Reviewed`: no privacy request is waiting for manual review. `KeysPresent`: the keys that decrypt open privacy requests are available. `DeadlinesFeasible`: all deadlines can be met without exceeding the `max` of any worker pool. `Scaled`: each region has the workers needed to meet the deadlines. `BacklogKnown`: the operator could read the backlog from the ledger. `Hardened`: only tokens with the workflow's own audience are accepted. `ClustersAgree`: the workflow is the same in all Kubernetes clusters of a multi-cluster ledger. `ErasuresVerified`: the last content scans were complete and found no erased data subject."
                items:
                  properties:
                    lastTransitionTime:
                      description: Time at which the condition last changed from one status to another.
                      format: date-time
                      type: string
                    message:
                      description: >-
                        Human-readable explanation of the condition's status, with the remedy if there
                        is one.
                      maxLength: 32768
                      type: string
                    observedGeneration:
                      description: The `metadata.generation` that this condition is based on.
                      format: int64
                      minimum: 0
                      type: integer
                    reason:
                      description: Machine-readable reason for the condition's status, in CamelCase.
                      maxLength: 1024
                      minLength: 1
                      pattern: ^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$
                      type: string
                    status:
                      description: "Status of the condition: `True`, `False` or `Unknown`."
                      enum:
                      - "True"
                      - "False"
                      - Unknown
                      type: string
                    type:
                      description: Type of the condition, such as `Ready`.
                      maxLength: 316
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                maxItems: 32
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              observedGeneration:
                description: The `metadata.generation` that this status is based on.
                format: int64
                minimum: 0
                type: integer
              pools:
                description: Status of the worker pool in each region.
                items:
                  description: Status of the worker pool in one region.
                  properties:
                    desired:
                      description: "Desired number of workers: the number needed to meet the deadlines, limited to the pool's `min` and `max`."
                      format: int32
                      minimum: 0
                      type: integer
                    needed:
                      description: >-
                        Number of workers needed to meet the deadlines, regardless of the pool's `min`
                        and `max`. Unset if it is currently unknown.
                      format: int32
                      minimum: 0
                      type: integer
                    ready:
                      description: Number of ready workers in the pool.
                      format: int32
                      minimum: 0
                      type: integer
                    reason:
                      description: >-
                        Human-readable explanation of why the pool needs this number of workers. It is
                        updated when the number changes.
                      maxLength: 1024
                      type: string
                    region:
                      description: Name of the Region in which the pool runs.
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
              rulesFiles:
                description: >-
                  The rules file that is in force for each target with `rulesFrom`, followed by
                  its replacement until that is deployed.
                items:
                  description: A valid rules file of a target.
                  properties:
                    fingerprint:
                      description: >-
                        Digest of the parsed rules and of the reference to their database, by which the
                        operator verifies its stored copy of the rules.
                      maxLength: 64
                      type: string
                    sha256:
                      description: SHA-256 digest of the file, as pinned in `rulesFrom`.
                      maxLength: 64
                      type: string
                    target:
                      description: Name of the target that has `rulesFrom`.
                      maxLength: 63
                      minLength: 1
                      type: string
                  required:
                  - fingerprint
                  - sha256
                  - target
                  type: object
                maxItems: 128
                type: array
                x-kubernetes-list-type: atomic
            type: object
        required:
        - spec
        title: RightsWorkflow
        type: object
        x-kubernetes-validations:
        - message: >-
            a RightsWorkflow's name must start with a letter, end with a letter or digit,
            and have at most 40 lowercase letters, digits and '-'. The name becomes part of
            the names of Deployments and Services
          rule: self.metadata.name.matches('^[a-z]([-a-z0-9]{0,38}[a-z0-9])?$')
    served: true
    storage: true
    subresources:
      status: {}
