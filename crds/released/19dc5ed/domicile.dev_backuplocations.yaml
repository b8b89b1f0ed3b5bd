# Generated from src/api by `make generate`. Don't edit.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: backuplocations.domicile.dev
spec:
  group: domicile.dev
  names:
    categories:
    - domicile
    kind: BackupLocation
    plural: backuplocations
    shortNames:
    - bkl
    singular: backuplocation
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - description: Whether the bucket answers and can be used
      jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - description: Whether the bucket and its copies are in the Region
      jsonPath: .status.conditions[?(@.type=="Resident")].status
      name: Resident
      type: string
    - description: The Region that the bucket is to be in
      jsonPath: .spec.region
      name: Region
      type: string
    - description: Name of the bucket
      jsonPath: .spec.s3.bucket
      name: Bucket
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
          BackupLocation is a bucket that the stores of its namespace keep their backups
          in. Where it is, who else gets copies of it and whether it keeps versions is read
          back from the bucket itself and held against the Region that it names; a store
          writes there only if its ResidencyPolicy permits that Region for Backup.
        properties:
          spec:
            description: A bucket for backups.
            properties:
              region:
                description: >-
                  The Region that the bucket is in. Its spec.buckets says by which names object
                  stores know that place.
                maxLength: 63
                minLength: 1
                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                type: string
              s3:
                description: The bucket. For type S3.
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
                    description: "Certificate authority (PEM) of the object store. Absent: the public ones."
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
                    description: "URL of the object store. Absent: Amazon S3 in signingRegion."
                    maxLength: 512
                    pattern: ^https?://[^\s/@?#]+/?$
                    type: string
                    x-kubernetes-validations:
                    - message: "there are signs in it that could not be read, since the file isn't UTF-8: save it as UTF-8 (\"ANSI\" isn't), and apply it again"
                      rule: "!self.contains('\\uFFFD')"
                  prefix:
                    description: "What names of objects begin with, so that several can share a bucket: the backups of each cluster need a prefix of their own."
                    maxLength: 128
                    minLength: 1
                    pattern: ^[A-Za-z0-9][-A-Za-z0-9_.]*(/[A-Za-z0-9][-A-Za-z0-9_.]*)*$
                    type: string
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
                    default: us-east-1
                    description: "What the object store itself calls its region, for signatures. Absent: us-east-1."
                    maxLength: 63
                    minLength: 1
                    pattern: ^[-a-z0-9]+$
                    type: string
                required:
                - accessKeyIdFrom
                - bucket
                - secretAccessKeyFrom
                type: object
              type:
                description: What kind of place it is.
                enum:
                - S3
                type: string
            required:
            - region
            - type
            type: object
            x-kubernetes-validations:
            - fieldPath: .s3
              message: a location of type S3 says in s3 which bucket it is
              rule: has(self.s3) == (self.type == 'S3')
          status:
            description: What was seen of a location.
            properties:
              conditions:
                description: "Ready: the bucket answers, and can be written, listed and cleared. Resident: it is in the Region, and copied nowhere else."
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
              seen:
                description: What the bucket says of itself.
                properties:
                  archivedAfterDays:
                    description: "After so many days a lifecycle rule moves objects to an archive, from which they can't be read at once. Absent: none does, or it isn't told."
                    format: int32
                    minimum: 0
                    type: integer
                  expiresAfterDays:
                    description: "After so many days a lifecycle rule deletes objects. Absent: none does, or it isn't told."
                    format: int32
                    minimum: 0
                    type: integer
                  lockDays:
                    description: "For how many days objects can't be deleted. Absent: they can be at once."
                    format: int32
                    minimum: 0
                    type: integer
                  region:
                    description: "The region that the object store gives for it. Absent: it gives none."
                    maxLength: 63
                    type: string
                  replicatedTo:
                    description: Buckets that its objects are copied to.
                    items:
                      maxLength: 63
                      type: string
                    maxItems: 16
                    type: array
                    x-kubernetes-list-type: atomic
                  versions:
                    default: false
                    description: Whether it keeps old versions of objects.
                    type: boolean
                type: object
                x-kubernetes-map-type: atomic
            type: object
        required:
        - spec
        title: BackupLocation
        type: object
        x-kubernetes-validations:
        - message: a BackupLocation's name has at most 63 lower-case letters, digits and '-'
          rule: self.metadata.name.matches('^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$')
    served: true
    storage: true
    subresources:
      status: {}
