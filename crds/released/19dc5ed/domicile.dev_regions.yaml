# Generated from src/api by `make generate`. Don't edit.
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
    - description: Nodes verified to be in this region
      jsonPath: .status.nodes
      name: Nodes
      type: integer
    - description: Policies, stores and workflows that name this region
      jsonPath: .status.usedBy
      name: Used by
      type: integer
    - description: Whose law applies there
      jsonPath: .spec.jurisdictions
      name: Jurisdictions
      type: string
    - description: Zones of these nodes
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
          Region says where nodes are. A node is in a Region only if every witness given
          in spec.nodes agrees; a node that no Region, or more than one, claims is nowhere,
          and nowhere is never permitted.
        properties:
          spec:
            description: >-
              Where nodes are. A node is in a Region only if every witness given in `nodes`
              agrees; a node that no Region or more than one Region claims is nowhere, and
              nowhere is never permitted.
            properties:
              buckets:
                description: "By which names object stores know this place. Absent: no bucket counts as being here."
                properties:
                  endpoints:
                    description: "URLs of object stores that are here with all that they keep, such as `https://objects.west.example`. You vouch for it: most stores of one's own can't tell where they are."
                    items:
                      maxLength: 512
                      minLength: 8
                      pattern: ^https?://[^\s/@?#]+/?$
                      type: string
                      x-kubernetes-validations:
                      - message: "there are signs in it that could not be read, since the file isn't UTF-8: save it as UTF-8 (\"ANSI\" isn't), and apply it again"
                        rule: "!self.contains('\\uFFFD')"
                    maxItems: 32
                    type: array
                    x-kubernetes-list-type: set
                  regions:
                    description: >-
                      Amazon S3's names for its regions here, such as us-west-2. A bucket there tells
                      its region itself.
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
                - message: "give at least one witness: regions, endpoints, or both"
                  rule: >-
                    (has(self.regions) && size(self.regions) > 0) || (has(self.endpoints) &&
                    size(self.endpoints) > 0)
              jurisdictions:
                description: "Whose law applies in this region, as ISO 3166 codes: a country (US) or a subdivision (US-CA). Norway is \"NO\", in quotes: YAML reads NO as false. Policies may permit by jurisdiction instead of by region."
                items:
                  maxLength: 10
                  minLength: 2
                  pattern: ^[A-Z]{2}(-[A-Z0-9]{1,3})?$
                  type: string
                maxItems: 16
                type: array
                x-kubernetes-list-type: set
              nodes:
                description: The witnesses by which a node counts as being in this region.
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
                    description: "Nodes that are elsewhere although every witness agrees: a label, and its values that take a node out. For places that a cloud counts to a region from afar: the nodes of an AWS Local Zone have the region label and the providerID of their parent region, and some are in another country. For example {topology.kubernetes.io/zone: [us-east-1-qro-1a]}."
                    maxProperties: 8
                    type: object
                  labels:
                    additionalProperties:
                      maxLength: 63
                      pattern: ^(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?$
                      type: string
                    description: "Labels that a node must carry, all of them. A kubelet can bring topology.kubernetes.io/region and most other labels as it joins, so that these are the node's own word: where that isn't enough, add a node-restriction.kubernetes.io/ label, which only an administrator can set."
                    maxProperties: 16
                    type: object
                  providerIDPrefix:
                    description: "What a node's spec.providerID must begin with, for example \"aws:///us-west-2\". A prefix that ends in a digit does not match where another digit follows: \"aws:///us-west-2\" matches \"aws:///us-west-2a/i-1\" but not \"aws:///us-west-20/i-1\". A kubelet can bring it, too, as it joins (--provider-id); nobody can change it afterwards."
                    maxLength: 253
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: "there are signs in it that could not be read, since the file isn't UTF-8: save it as UTF-8 (\"ANSI\" isn't), and apply it again"
                      rule: "!self.contains('\\uFFFD')"
                type: object
                x-kubernetes-validations:
                - message: "give at least one witness: labels, providerIDPrefix, or both; a Region without a witness has no nodes"
                  rule: (has(self.labels) && size(self.labels) > 0) || has(self.providerIDPrefix)
            required:
            - nodes
            type: object
          status:
            description: What was seen of a Region.
            properties:
              conditions:
                description: "Ready: at least one node is verified to be in this region."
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
                description: "The copies of stores on these nodes. Admission reads this: whoever changes the Region is told whom that would hit."
                properties:
                  names:
                    description: The first ten of them, as NAMESPACE/NAME, sorted.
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
                    description: The labels that all nodes with a copy have, at most 64.
                    maxProperties: 64
                    type: object
                  permittedBy:
                    description: "Jurisdictions by which policies permit copies here: of each list, the Region has to keep one. At most 16 lists."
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
                    description: The longest providerIDPrefix that all nodes with a copy meet.
                    maxLength: 253
                    type: string
                  stores:
                    description: How many stores have a copy here.
                    format: int32
                    minimum: 0
                    type: integer
                  zones:
                    description: The zones of the nodes with a copy, sorted.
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
                description: How many nodes are verified to be in this region.
                format: int32
                minimum: 0
                type: integer
              observedGeneration:
                description: The generation that this status speaks of.
                format: int64
                minimum: 0
                type: integer
              usedBy:
                description: >-
                  How many policies in use permit something here, and how many stores and
                  workflows name it. While there is one, the Region isn't deleted.
                format: int32
                minimum: 0
                type: integer
              zones:
                description: The zones (topology.kubernetes.io/zone) of these nodes, sorted.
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
        - message: "a Region's name becomes a label value: use at most 63 lower-case letters, digits and '-'"
          rule: self.metadata.name.matches('^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$')
    served: true
    storage: true
    subresources:
      status: {}
