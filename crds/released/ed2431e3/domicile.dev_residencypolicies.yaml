# Generated from src/api by `make generate`. Do not edit.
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
    - description: Whether all referenced Regions exist
      jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - description: "Reason for the policy: Policy, Contract or Statute"
      jsonPath: .spec.basis
      name: Basis
      type: string
    - description: Number of stores, workflows and namespaces that reference this policy
      jsonPath: .status.usedBy
      name: Used by
      type: integer
    - description: Action taken on an instance that violates the policy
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
          ResidencyPolicy defines the regions in which each kind of data may be stored or
          processed, and the basis for that restriction. Anything not listed in
          `spec.permits` is denied. Domicile places data only in permitted regions, and reports
          violations in each store's `Resident` condition.
        properties:
          spec:
            description: "Desired state of the policy: the regions in which each kind of data is permitted. Anything not listed in `permits` is denied."
            properties:
              basis:
                default: Policy
                description: "Reason for the policy, recorded for auditors: `Policy` (an internal policy), `Contract`, or `Statute`. `Statute` requires a `citation`. Few statutes restrict where data is stored; the CCPA, for example, does not. Defaults to `Policy`."
                enum:
                - Policy
                - Contract
                - Statute
                type: string
              citation:
                description: "Source of the requirement that an auditor can look up, such as \"Records policy 12: consumer records stay in the United States\". Required if `basis` is `Statute`. Do not include personal data."
                maxLength: 1024
                type: string
                x-kubernetes-validations:
                - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                  rule: "!self.contains('\\uFFFD')"
              namespaces:
                description: >-
                  Selects the namespaces that can use this policy. If unset, all namespaces can
                  use it.
                properties:
                  matchLabels:
                    additionalProperties:
                      maxLength: 63
                      pattern: ^(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?$
                      type: string
                    description: Labels that a namespace must have to use the policy. All of them must match.
                    maxProperties: 16
                    type: object
                type: object
              onViolation:
                default: Fence
                description: >-
                  Action to take on an instance in a location that the policy does not permit.
                  `Fence` stops the instance and its replication. `FenceAndErase` also deletes the
                  instance's PersistentVolumeClaim once the data is durable on another instance. The
                  volume's reclaim policy then decides whether the disk is deleted. An instance
                  that holds the last copy of the data is stopped, but its volume is never deleted.
                  Defaults to `Fence`.
                enum:
                - Fence
                - FenceAndErase
                type: string
              permits:
                description: "Regions in which each kind of data is permitted. A kind of data that is not listed is not permitted in any region. The exception is `Export`: without an entry, exports are served wherever `Gateway` is permitted."
                items:
                  description: >-
                    Permits one kind of data in the listed regions and in every Region of the
                    listed jurisdictions.
                  properties:
                    data:
                      description: "Kind of data or workload that this entry permits: `Primary` or `Standby` (PostgreSQL instances), `Backup` (base backups and archived WAL), `Snapshot` (volume snapshots), `Worker` (privacy request workers), `Gateway` (privacy request gateways and the web console), or `Export` (exports of access requests). With an `Export` entry, gateways and the web console, which serve exports, run only in regions that both `Gateway` and `Export` permit. Domicile cannot enforce `Snapshot`, or where an export goes after its download."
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
                      description: >-
                        Jurisdictions in which this kind of data is permitted, as ISO 3166 codes. Every
                        Region that lists one of them in `spec.jurisdictions` is permitted. Quote
                        Norway's code as `"NO"`, because YAML parses an unquoted NO as false.
                      items:
                        maxLength: 10
                        minLength: 2
                        pattern: ^[A-Z]{2}(-[A-Z0-9]{1,3})?$
                        type: string
                      maxItems: 16
                      type: array
                      x-kubernetes-list-type: set
                    regions:
                      description: Names of the Regions in which this kind of data is permitted.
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
                  - message: "a permit must list at least one region or jurisdiction: add one, or remove the entry to deny this kind of data everywhere"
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
            - message: "basis Statute requires a citation: set spec.citation to the statute and section, or use basis Policy or Contract"
              rule: self.basis != 'Statute' || (has(self.citation) && size(self.citation) > 0)
          status:
            description: Observed state of the policy, resolved against the current Regions.
            properties:
              cluster:
                description: >-
                  Name of this Kubernetes cluster, if the operator has one. The admission
                  policies use it to find the local entry in a store's `spec.clusters`.
                maxLength: 63
                type: string
              conditions:
                description: "Conditions of the policy. `Ready`: every Region in `spec.permits` exists, and each jurisdiction in `spec.permits` matches at least one Region. `Enforced`: in namespaces labeled with this policy, the API server rejects pods on nodes that the policy does not permit. `Respected`: all data of the stores that use this policy is in permitted regions. `Enforceable`: `spec.permits` lists neither `Snapshot` nor `Export`, which Domicile cannot enforce completely."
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
              copies:
                description: >-
                  Regions in which the stores that use this policy currently have data, with one
                  entry per kind of data and region. The admission policies use this list to report
                  which stores a more restrictive policy would affect. At most 128 entries are
                  listed.
                items:
                  description: The stores that have one kind of data in one region.
                  properties:
                    data:
                      description: >-
                        Kind of data that the stores have in this region, such as `Primary` or
                        `Standby`.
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
                      description: Jurisdictions of the Region in which the data is located.
                      items:
                        maxLength: 10
                        type: string
                      maxItems: 16
                      type: array
                      x-kubernetes-list-type: atomic
                    names:
                      description: >-
                        The first 10 stores that have this kind of data in this region, as
                        `NAMESPACE/NAME`, in sorted order.
                      items:
                        maxLength: 127
                        type: string
                      maxItems: 10
                      type: array
                      x-kubernetes-list-type: atomic
                    region:
                      description: Name of the Region in which the data is located.
                      maxLength: 63
                      type: string
                    stores:
                      description: Number of stores that have this kind of data in this region.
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
                description: >-
                  Sorted list of the nodes that are verified to be in a region that is permitted
                  for `Primary`, `Standby`, `Worker` or `Gateway`. The admission policies check it
                  when a pod is bound to a node. Unset if there are more than 1000 such nodes.
                items:
                  maxLength: 253
                  type: string
                maxItems: 1000
                type: array
                x-kubernetes-list-type: atomic
              observedGeneration:
                description: The `metadata.generation` that this status is based on.
                format: int64
                minimum: 0
                type: integer
              permits:
                description: >-
                  Permitted regions for each kind of data, with jurisdictions resolved to
                  Regions. Used by the admission policies.
                items:
                  description: Permitted regions for one kind of data, with jurisdictions resolved to Regions.
                  properties:
                    data:
                      description: Kind of data or workload that this entry permits, as in `spec.permits`.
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
                        Sorted values of the node label `topology.kubernetes.io/region` that correspond
                        to the permitted Regions. They are taken from each Region's `spec.nodes.labels`
                        and from its verified nodes.
                      items:
                        maxLength: 63
                        type: string
                      maxItems: 256
                      type: array
                      x-kubernetes-list-type: set
                    regions:
                      default: []
                      description: Sorted names of the existing Regions in which this kind of data is permitted.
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
                  Number of stores, workflows and namespaces that reference this policy. A
                  namespace references a policy with the label `domicile.dev/residency`. Deletion of the
                  policy is blocked while this is greater than 0.
                format: int32
                minimum: 0
                type: integer
              within:
                description: >-
                  Sorted names of the other ResidencyPolicies that are at least as permissive as
                  this one. If a namespace's `domicile.dev/residency` label names one of them, the
                  admission policies also allow this policy in that namespace. At most 256 are
                  listed.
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
        - message: >-
            a ResidencyPolicy's name must have at most 63 lowercase letters, digits and
            '-', and must start and end with a letter or digit. The name is used as a label value
          rule: self.metadata.name.matches('^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$')
    served: true
    storage: true
    subresources:
      status: {}
