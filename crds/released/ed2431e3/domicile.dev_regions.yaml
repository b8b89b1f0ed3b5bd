# Generated from src/api by `make generate`. Do not edit.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: regions.domicile.dev
spec:
  group: domicile.dev
  names:
    categories:
    - domicile
    kind: Region
    plural: regions
    shortNames:
    - rgn
    singular: region
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - description: Whether at least one node is in this region
      jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - description: Number of nodes verified to be in this region
      jsonPath: .status.nodes
      name: Nodes
      type: integer
    - description: Number of policies, stores and workflows that use this region
      jsonPath: .status.usedBy
      name: Used by
      type: integer
    - description: Jurisdictions whose law applies in this region
      jsonPath: .spec.jurisdictions
      name: Jurisdictions
      type: string
    - description: Zones of the nodes in this region
      jsonPath: .status.zones
      name: Zones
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
          Region defines a geographic location and the criteria that identify its nodes.
          A node is in a Region only if it matches all criteria in `spec.nodes`. A node
          that matches no Region, or more than one, has no verified location, so no
          ResidencyPolicy permits data on it.
        properties:
          spec:
            description: "Desired state of the Region: its jurisdictions, and the criteria that identify its nodes and buckets."
            properties:
              buckets:
                description: >-
                  Criteria that identify the object storage buckets in this region. If unset, no
                  bucket is considered to be in this region.
                properties:
                  endpoints:
                    description: >-
                      Endpoint URLs of object stores that keep all their data in this region, such as
                      `https://objects.west.example`. Domicile trusts this list without verification,
                      because most self-hosted object stores do not report their location.
                    items:
                      maxLength: 512
                      minLength: 8
                      pattern: ^https?://[^\s/@?#]+/?$
                      type: string
                      x-kubernetes-validations:
                      - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                        rule: "!self.contains('\\uFFFD')"
                    maxItems: 32
                    type: array
                    x-kubernetes-list-type: set
                  regions:
                    description: >-
                      Cloud regions that belong to this Region, in lowercase, such as `us-west-2`
                      (AWS), `us-west1` (Google Cloud) or `westus2` (Azure). Every region that a bucket
                      reports must be listed.
                    items:
                      maxLength: 63
                      minLength: 1
                      pattern: ^[-a-z0-9]+$
                      type: string
                    maxItems: 32
                    type: array
                    x-kubernetes-list-type: set
                type: object
                x-kubernetes-validations:
                - message: "spec.buckets needs at least one criterion to identify the region's buckets: set regions, endpoints, or both"
                  rule: >-
                    (has(self.regions) && size(self.regions) > 0) || (has(self.endpoints) &&
                    size(self.endpoints) > 0)
              jurisdictions:
                description: >-
                  Jurisdictions whose law applies in this region, as ISO 3166 codes of countries
                  (`US`) or subdivisions (`US-CA`). A ResidencyPolicy can permit regions by
                  jurisdiction instead of by name. Quote Norway's code as `"NO"`, because YAML parses an
                  unquoted NO as false.
                items:
                  maxLength: 10
                  minLength: 2
                  pattern: ^[A-Z]{2}(-[A-Z0-9]{1,3})?$
                  type: string
                maxItems: 16
                type: array
                x-kubernetes-list-type: set
              nodes:
                description: >-
                  Criteria that identify the nodes in this region. A node must match all criteria
                  that are set.
                properties:
                  exceptLabels:
                    additionalProperties:
                      items:
                        maxLength: 63
                        pattern: ^(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?$
                        type: string
                      maxItems: 64
                      minItems: 1
                      type: array
                      x-kubernetes-list-type: set
                    description: "Label values that exclude a node from this region even if it matches all other criteria, for example `{topology.kubernetes.io/zone: [us-east-1-qro-1a]}`. Use this for remote zones such as AWS Local Zones, whose nodes have the region label and provider ID of their parent region but can be in another country."
                    maxProperties: 8
                    type: object
                  labels:
                    additionalProperties:
                      maxLength: 63
                      pattern: ^(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?$
                      type: string
                    description: >-
                      Labels that a node must have to be in this region. All of them must match. A
                      kubelet can set `topology.kubernetes.io/region` and most other labels on its own
                      node when it registers. For a stronger guarantee, add a label with the prefix
                      `node-restriction.kubernetes.io/`, which only an administrator can set.
                    maxProperties: 16
                    type: object
                  providerIDPrefix:
                    description: >-
                      Prefix that a node's `spec.providerID` must have, for example
                      `aws:///us-west-2`. This example matches `aws:///us-west-2a/i-1`. It does not match
                      `aws:///us-west-20/i-1`, because a final digit in the prefix must not be followed by another
                      digit. A kubelet can choose its node's provider ID at registration
                      (`--provider-id`), but cannot change it afterward.
                    maxLength: 253
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                      rule: "!self.contains('\\uFFFD')"
                type: object
                x-kubernetes-validations:
                - message: "spec.nodes needs at least one criterion to identify the region's nodes: set labels, providerIDPrefix, or both"
                  rule: (has(self.labels) && size(self.labels) > 0) || has(self.providerIDPrefix)
            required:
            - nodes
            type: object
          status:
            description: Observed state of the Region.
            properties:
              conditions:
                description: "Conditions of the Region. `Ready`: at least one node is verified to be in this region."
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
                  Summary of the store data on this region's nodes. Admission policies use it to
                  report which stores a change to the Region would affect.
                properties:
                  names:
                    description: >-
                      The first 10 stores that have data in this region, as `NAMESPACE/NAME`, in
                      sorted order.
                    items:
                      maxLength: 127
                      type: string
                    maxItems: 10
                    type: array
                    x-kubernetes-list-type: atomic
                  nodeLabels:
                    additionalProperties:
                      maxLength: 63
                      type: string
                    description: >-
                      Labels that are common to all nodes in this region that hold store data. At
                      most 64 are listed.
                    maxProperties: 64
                    type: object
                  permittedBy:
                    description: >-
                      Jurisdictions that the Region must keep so that the data in it stays permitted.
                      Each inner list comes from a residency policy that permits the data by
                      jurisdiction. The Region's `spec.jurisdictions` must keep at least one code from each
                      list. At most 16 lists are included.
                    items:
                      items:
                        maxLength: 10
                        type: string
                      maxItems: 16
                      type: array
                      x-kubernetes-list-type: atomic
                    maxItems: 16
                    type: array
                    x-kubernetes-list-type: atomic
                  providerIDPrefix:
                    description: >-
                      Longest `providerIDPrefix` that matches all nodes in this region that hold
                      store data.
                    maxLength: 253
                    type: string
                  stores:
                    description: Number of stores that have data on nodes in this region.
                    format: int32
                    minimum: 0
                    type: integer
                  zones:
                    description: Sorted list of the zones of the nodes in this region that hold store data.
                    items:
                      maxLength: 63
                      type: string
                    maxItems: 64
                    type: array
                    x-kubernetes-list-type: atomic
                required:
                - names
                - stores
                type: object
              nodes:
                description: Number of nodes that are verified to be in this region.
                format: int32
                minimum: 0
                type: integer
              observedGeneration:
                description: The `metadata.generation` that this status is based on.
                format: int64
                minimum: 0
                type: integer
              usedBy:
                description: >-
                  Number of objects that depend on this Region. It counts the stores and
                  workflows that name the Region, and the ResidencyPolicies that are in use and permit the
                  Region. Deletion of the Region is blocked while this is greater than 0.
                format: int32
                minimum: 0
                type: integer
              zones:
                description: >-
                  Sorted list of the zones (`topology.kubernetes.io/zone`) of the nodes in this
                  region.
                items:
                  maxLength: 63
                  type: string
                maxItems: 64
                type: array
                x-kubernetes-list-type: set
            type: object
        required:
        - spec
        title: Region
        type: object
        x-kubernetes-validations:
        - message: >-
            a Region's name must have at most 63 lowercase letters, digits and '-', and
            must start and end with a letter or digit. The name is used as a label value
          rule: self.metadata.name.matches('^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$')
    served: true
    storage: true
    subresources:
      status: {}
