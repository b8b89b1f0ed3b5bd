# Generated from src/api by `make generate`. Do not edit.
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
    - description: Whether the bucket is reachable and usable
      jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - description: Whether the bucket and its replicas are in the specified Region
      jsonPath: .status.conditions[?(@.type=="Resident")].status
      name: Resident
      type: string
    - description: Region in which the bucket must be located
      jsonPath: .spec.region
      name: Region
      type: string
    - description: Name of the bucket
      jsonPath: .spec.*['bucket','container']
      name: Bucket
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
          BackupLocation is an object storage bucket in which the stores in its namespace
          keep their backups. The operator reads the bucket's location, replication rules
          and versioning from the object store, and verifies the location against the
          Region in `spec.region`. A store writes to the bucket only if the store's
          ResidencyPolicy permits `Backup` in that Region.
        properties:
          spec:
            description: "Desired state of the backup location: an object storage bucket and the Region in which it is located."
            properties:
              azureBlob:
                description: >-
                  Azure Blob Storage container and the credentials to access it. Required for
                  type `AzureBlob`.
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
                  prefix:
                    description: >-
                      Prefix that Domicile adds to every object key, so that the bucket can also hold
                      other data. Kubernetes clusters that write backups to the same bucket must use
                      different prefixes.
                    maxLength: 128
                    minLength: 1
                    pattern: ^[A-Za-z0-9][-A-Za-z0-9_.]*(/[A-Za-z0-9][-A-Za-z0-9_.]*)*$
                    type: string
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
                - message: "set either workloadIdentity: true or servicePrincipal"
                  rule: >-
                    (has(self.workloadIdentity) && self.workloadIdentity) !=
                    has(self.servicePrincipal)
              declaredReplication:
                description: >-
                  Replication to other buckets, as declared for an object store that does not
                  report it.
                enum:
                - None
                type: string
              gcs:
                description: >-
                  Google Cloud Storage bucket and the credentials to access it. Required for type
                  `GCS`.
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
                  prefix:
                    description: >-
                      Prefix that Domicile adds to every object key, so that the bucket can also hold
                      other data. Kubernetes clusters that write backups to the same bucket must use
                      different prefixes.
                    maxLength: 128
                    minLength: 1
                    pattern: ^[A-Za-z0-9][-A-Za-z0-9_.]*(/[A-Za-z0-9][-A-Za-z0-9_.]*)*$
                    type: string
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
                - message: "set either workloadIdentity: true or serviceAccountKeyFrom"
                  rule: >-
                    (has(self.workloadIdentity) && self.workloadIdentity) !=
                    has(self.serviceAccountKeyFrom)
              region:
                description: >-
                  Name of the Region in which the bucket is located. The operator verifies the
                  bucket's location against `spec.buckets` of that Region.
                maxLength: 63
                minLength: 1
                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                type: string
              s3:
                description: S3 bucket and the credentials to access it. Required for type `S3`.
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
                  kmsKeyId:
                    description: >-
                      ID or ARN of the AWS KMS key with which the object store encrypts new objects
                      (SSE-KMS). If unset, the bucket's default encryption applies.
                    maxLength: 2048
                    minLength: 1
                    pattern: ^[-A-Za-z0-9:/_]+$
                    type: string
                  prefix:
                    description: >-
                      Prefix that Domicile adds to every object key, so that the bucket can also hold
                      other data. Kubernetes clusters that write backups to the same bucket must use
                      different prefixes.
                    maxLength: 128
                    minLength: 1
                    pattern: ^[A-Za-z0-9][-A-Za-z0-9_.]*(/[A-Za-z0-9][-A-Za-z0-9_.]*)*$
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
                  signingRegion:
                    default: us-east-1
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
                - message: "set either workloadIdentity: true, or both accessKeyIdFrom and secretAccessKeyFrom"
                  rule: "(has(self.workloadIdentity) && self.workloadIdentity) ? !has(self.accessKeyIdFrom) && !has(self.secretAccessKeyFrom) && !has(self.sessionTokenFrom) : has(self.accessKeyIdFrom) && has(self.secretAccessKeyFrom)"
              type:
                description: "Type of backup storage: `S3` for Amazon S3 and compatible object stores, `GCS` for Google Cloud Storage, or `AzureBlob`."
                enum:
                - S3
                - GCS
                - AzureBlob
                type: string
            required:
            - region
            - type
            type: object
            x-kubernetes-validations:
            - fieldPath: .s3
              message: spec.s3 is required for type S3, and must be unset for other types
              rule: has(self.s3) == (self.type == 'S3')
            - fieldPath: .gcs
              message: spec.gcs is required for type GCS, and must be unset for other types
              rule: has(self.gcs) == (self.type == 'GCS')
            - fieldPath: .azureBlob
              message: spec.azureBlob is required for type AzureBlob, and must be unset for other types
              rule: has(self.azureBlob) == (self.type == 'AzureBlob')
          status:
            description: Observed state of the backup location.
            properties:
              conditions:
                description: "Conditions of the backup location. `Ready`: the bucket is reachable, and objects can be written, listed and deleted. `Resident`: the bucket is in the Region that `spec.region` names, and is not replicated outside it."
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
              seen:
                description: Bucket configuration as reported by the object store.
                properties:
                  archivedAfterDays:
                    description: >-
                      Number of days after which a lifecycle rule moves objects to an archive storage
                      class, where they cannot be read immediately. Unset if there is no such rule or
                      the object store does not report it.
                    format: int32
                    minimum: 0
                    type: integer
                  expiresAfterDays:
                    description: >-
                      Number of days after which a lifecycle rule deletes objects. Unset if there is
                      no such rule or the object store does not report it.
                    format: int32
                    minimum: 0
                    type: integer
                  lockDays:
                    description: >-
                      Number of days for which Object Lock, a retention policy or an immutability
                      policy prevents the deletion of a new object. Unset if objects can be deleted
                      immediately.
                    format: int32
                    minimum: 0
                    type: integer
                  region:
                    description: Region that the object store reports for the bucket. Unset if it reports none.
                    maxLength: 63
                    type: string
                  replicaRegions:
                    description: >-
                      Further regions in which the provider keeps the bucket's data, for a
                      dual-region bucket or a geo-redundant storage account.
                    items:
                      maxLength: 63
                      type: string
                    maxItems: 16
                    type: array
                    x-kubernetes-list-type: atomic
                  replicatedTo:
                    description: Destination buckets of the bucket's replication rules.
                    items:
                      maxLength: 63
                      type: string
                    maxItems: 16
                    type: array
                    x-kubernetes-list-type: atomic
                  softDeleteDays:
                    description: >-
                      Number of days for which the provider keeps deleted objects recoverable (soft
                      delete). Unset if deletions are permanent.
                    format: int32
                    minimum: 0
                    type: integer
                  versions:
                    default: false
                    description: Whether the bucket keeps previous versions of objects.
                    type: boolean
                type: object
                x-kubernetes-map-type: atomic
            type: object
        required:
        - spec
        title: BackupLocation
        type: object
        x-kubernetes-validations:
        - message: >-
            a BackupLocation's name must have at most 63 lowercase letters, digits and '-',
            and must start and end with a letter or digit
          rule: self.metadata.name.matches('^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$')
    served: true
    storage: true
    subresources:
      status: {}
