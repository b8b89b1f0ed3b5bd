# Generated from src/api by `make generate`. Don't edit.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: residencypolicies.domicile.dev
spec:
  group: domicile.dev
  names:
    categories:
    - domicile
    kind: ResidencyPolicy
    plural: residencypolicies
    shortNames:
    - respol
    singular: residencypolicy
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - description: Whether every region it names exists
      jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - description: Why the rule exists
      jsonPath: .spec.basis
      name: Basis
      type: string
    - description: Objects that refer to this policy
      jsonPath: .status.usedBy
      name: Used by
      type: integer
    - description: What happens to a copy found outside
      jsonPath: .spec.onViolation
      name: On violation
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
          ResidencyPolicy says in which regions which kind of data may be, and on what
          basis. What is not listed in spec.permits is not permitted. Domicile places nothing
          outside, and says in a store's condition Resident what it finds there.
        properties:
          spec:
            description: >-
              Where which kind of data may be. What is not listed in `permits` is not
              permitted.
            properties:
              basis:
                default: Policy
                description: "Why the rule exists, for the auditor: an own policy, a contract, or a statute (which needs a citation: few statutes demand localisation; the CCPA, for one, does not)."
                enum:
                - Policy
                - Contract
                - Statute
                type: string
              citation:
                description: "The words that an auditor can look up, such as \"Records policy 12: consumer records stay in the United States\". No personal data."
                maxLength: 1024
                type: string
                x-kubernetes-validations:
                - message: "there are signs in it that could not be read, since the file isn't UTF-8: save it as UTF-8 (\"ANSI\" isn't), and apply it again"
                  rule: "!self.contains('\\uFFFD')"
              namespaces:
                description: "Which namespaces may use this policy. Absent: all."
                properties:
                  matchLabels:
                    additionalProperties:
                      maxLength: 63
                      pattern: ^(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?$
                      type: string
                    description: Labels that a namespace must carry, all of them.
                    maxProperties: 16
                    type: object
                type: object
              onViolation:
                default: Fence
                description: "What is to happen to a copy that is found outside: Fence stops it and cuts its replication; FenceAndErase also deletes its volume claim, once another copy is durable (what becomes of the volume then is its reclaim policy's). The last copy is stopped, never erased."
                enum:
                - Fence
                - FenceAndErase
                type: string
              permits:
                description: Which kind of data may be where. A kind that is not listed is permitted nowhere.
                items:
                  description: "One line of a policy: this kind of data may be in these regions, or in every Region of these jurisdictions."
                  properties:
                    data:
                      description: Which kind of data.
                      enum:
                      - Primary
                      - Standby
                      - Backup
                      - Snapshot
                      - Worker
                      - Gateway
                      - Export
                      type: string
                    jurisdictions:
                      description: "Every Region that lists one of these in its jurisdictions. Norway is \"NO\", in quotes: YAML reads NO as false."
                      items:
                        maxLength: 10
                        minLength: 2
                        pattern: ^[A-Z]{2}(-[A-Z0-9]{1,3})?$
                        type: string
                      maxItems: 16
                      type: array
                      x-kubernetes-list-type: set
                    regions:
                      description: Names of Region objects.
                      items:
                        maxLength: 63
                        minLength: 1
                        pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                        type: string
                      maxItems: 64
                      type: array
                      x-kubernetes-list-type: set
                  required:
                  - data
                  type: object
                  x-kubernetes-validations:
                  - message: >-
                      give at least one region or jurisdiction; to permit a kind of data nowhere,
                      leave its line out
                    rule: >-
                      (has(self.regions) && size(self.regions) > 0) || (has(self.jurisdictions) &&
                      size(self.jurisdictions) > 0)
                maxItems: 7
                minItems: 1
                type: array
                x-kubernetes-list-map-keys:
                - data
                x-kubernetes-list-type: map
            required:
            - permits
            type: object
            x-kubernetes-validations:
            - message: "basis Statute needs a citation: name the statute and section that demands this, or use basis Policy or Contract"
              rule: self.basis != 'Statute' || (has(self.citation) && size(self.citation) > 0)
          status:
            description: What a ResidencyPolicy comes to, with the Regions as they are now.
            properties:
              conditions:
                description: "Ready: every region it names exists, and every jurisdiction has a Region. Enforced: whether the API server refuses pods outside in namespaces labelled with this policy. Respected: whether every copy of the stores under this policy is where it permits."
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
              copies:
                description: "The copies of the stores that this policy holds, by kind of data and region. Admission reads this: whoever narrows the policy is told whom that would hit. At most 128."
                items:
                  description: Copies of one kind in one region.
                  properties:
                    data:
                      description: Which kind of data.
                      enum:
                      - Primary
                      - Standby
                      - Backup
                      - Snapshot
                      - Worker
                      - Gateway
                      - Export
                      type: string
                    jurisdictions:
                      description: The Region's jurisdictions.
                      items:
                        maxLength: 10
                        type: string
                      maxItems: 16
                      type: array
                      x-kubernetes-list-type: atomic
                    names:
                      description: The first ten of them, as NAMESPACE/NAME, sorted.
                      items:
                        maxLength: 127
                        type: string
                      maxItems: 10
                      type: array
                      x-kubernetes-list-type: atomic
                    region:
                      description: The Region where they are.
                      maxLength: 63
                      type: string
                    stores:
                      description: How many stores have one.
                      format: int32
                      minimum: 0
                      type: integer
                  required:
                  - data
                  - names
                  - region
                  - stores
                  type: object
                maxItems: 128
                type: array
                x-kubernetes-list-type: atomic
              nodes:
                description: "The nodes on which pods may be at all, sorted: every witness places them in a region that is permitted for Primary, Standby, Worker or Gateway. Admission reads this where pods are bound. Absent if there are more than 1000."
                items:
                  maxLength: 253
                  type: string
                maxItems: 1000
                type: array
                x-kubernetes-list-type: atomic
              observedGeneration:
                description: The generation that this status speaks of.
                format: int64
                minimum: 0
                type: integer
              permits:
                description: >-
                  What is permitted where, with jurisdictions resolved to regions. Admission
                  reads this.
                items:
                  description: A permit with its regions spelt out.
                  properties:
                    data:
                      description: Which kind of data.
                      enum:
                      - Primary
                      - Standby
                      - Backup
                      - Snapshot
                      - Worker
                      - Gateway
                      - Export
                      type: string
                    nodeRegions:
                      default: []
                      description: >-
                        The values of topology.kubernetes.io/region that these Regions give as witness
                        or that nodes verified to be there carry, sorted.
                      items:
                        maxLength: 63
                        type: string
                      maxItems: 256
                      type: array
                      x-kubernetes-list-type: set
                    regions:
                      default: []
                      description: Names of the Regions that exist and are permitted, sorted.
                      items:
                        maxLength: 63
                        type: string
                      maxItems: 256
                      type: array
                      x-kubernetes-list-type: set
                  required:
                  - data
                  type: object
                maxItems: 7
                type: array
                x-kubernetes-list-map-keys:
                - data
                x-kubernetes-list-type: map
              usedBy:
                description: >-
                  How many stores, workflows and namespaces (by the label domicile.dev/residency)
                  refer to this policy. While there is one, the policy isn't deleted.
                format: int32
                minimum: 0
                type: integer
              within:
                description: "The other policies that permit everything that this one permits, sorted, at most 256: in a namespace with one of these as its ceiling, this policy can be used. Admission reads this."
                items:
                  maxLength: 63
                  type: string
                maxItems: 256
                type: array
                x-kubernetes-list-type: set
            type: object
        required:
        - spec
        title: ResidencyPolicy
        type: object
        x-kubernetes-validations:
        - message: "a ResidencyPolicy's name becomes a label value: use at most 63 lower-case letters, digits and '-'"
          rule: self.metadata.name.matches('^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$')
    served: true
    storage: true
    subresources:
      status: {}
