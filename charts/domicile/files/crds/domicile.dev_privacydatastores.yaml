# Generated from src/api by `make generate`. Do not edit.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: privacydatastores.domicile.dev
spec:
  group: domicile.dev
  names:
    categories:
    - domicile
    kind: PrivacyDataStore
    plural: privacydatastores
    shortNames:
    - pds
    singular: privacydatastore
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - description: Whether all instances are ready and match the spec
      jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - description: Number of ready instances and number of desired instances
      jsonPath: .status.summary
      name: Instances
      type: string
    - description: Name of the current primary instance
      jsonPath: .status.primary
      name: Primary
      type: string
    - description: Whether all data copies are in regions that the residency policy permits
      jsonPath: .status.conditions[?(@.type=="Resident")].status
      name: Resident
      type: string
    - description: Whether acknowledged commits survive the loss of an instance
      jsonPath: .status.conditions[?(@.type=="Durable")].status
      name: Durable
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
          PrivacyDataStore is a highly available PostgreSQL cluster for personal data.
          Its instances replicate synchronously, fail over automatically, and run only in
          regions that its ResidencyPolicy permits. Applications connect with the credentials
          in the Secret `STORE-app`, through the Services `STORE-rw` (primary) and
          `STORE-ro` (standbys), where STORE is the name of the store.
        properties:
          spec:
            description: "Desired state of the store: a replicated PostgreSQL cluster whose instances run only in regions that its ResidencyPolicy permits."
            properties:
              backup:
                description: >-
                  Scheduled base backups and continuous WAL archiving, for point-in-time recovery
                  (PITR). If unset, the store is not backed up.
                properties:
                  drill:
                    description: >-
                      Scheduled restore tests. Each test restores the store to a random point in time
                      on a temporary volume and verifies the result. If unset, no restore tests are
                      scheduled.
                    properties:
                      checks:
                        description: >-
                          SQL queries that must return true in the restored application database for the
                          test to pass, such as `SELECT count(*) > 0 FROM customer`. Do not include
                          personal data in the queries.
                        items:
                          maxLength: 1024
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                            rule: "!self.contains('\\uFFFD')"
                        maxItems: 16
                        type: array
                        x-kubernetes-list-type: atomic
                      schedule:
                        default: 0 5 * * 0
                        description: >-
                          Cron schedule for restore tests, in UTC. Defaults to `0 5 * * 0` (Sundays at
                          05:00).
                        maxLength: 64
                        minLength: 6
                        type: string
                        x-kubernetes-validations:
                        - message: "invalid cron schedule: use five fields in UTC, such as '0 2 * * *' (daily at 02:00) or '0 5 * * 0' (Sundays at 05:00), or one of @hourly, @daily, @weekly and @monthly"
                          rule: >-
                            self.matches('^(@(hourly|daily|weekly|monthly)|[-0-9*/,]+ [-0-9*/,]+
                            [-0-9*/,L]+ [-0-9A-Za-z*/,]+ [-0-9A-Za-z*/,#L]+)$')
                        - message: "the schedule would never run, because its months lack that day (as with February 30): use L for the last day of the month, as in '0 2 L * *'"
                          rule: "!self.matches('(?i)^[^ ]+ [^ ]+ (3[01]([,-]3[01])? (0?2|feb)|31 (0?[2469]|11|feb|apr|jun|sep|nov)(,(0?[2469]|11|feb|apr|jun|sep|nov))*) [*]$')"
                        - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                          rule: "!self.contains('\\uFFFD')"
                    type: object
                  keepDays:
                    default: 14
                    description: >-
                      Retention window in days for point-in-time recovery. Base backups and WAL that
                      are no longer needed to recover to a time in this window are deleted, and their
                      encryption keys are destroyed. Defaults to 14.
                    format: int32
                    maximum: 3650
                    minimum: 1
                    type: integer
                  locationRef:
                    description: >-
                      Reference to the BackupLocation, in the store's namespace, that receives base
                      backups and archived WAL. The store's residency policy must permit `Backup` in the
                      location's Region.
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
                  recoveryRecipient:
                    description: >-
                      Public key (`age1pq1...`) for the encryption tool `age`, used for disaster
                      recovery. Domicile encrypts a copy of the backup encryption keys with this public key
                      and stores the copy in the bucket. Generate the key pair with `age-keygen -pq`,
                      and keep the private key outside the cluster. If unset, the backups cannot be
                      decrypted after the Kubernetes cluster is lost.
                    maxLength: 2048
                    pattern: ^age1pq1[02-9ac-hj-np-z]+$
                    type: string
                  schedule:
                    default: 0 2 * * *
                    description: >-
                      Cron schedule for base backups, in UTC. Between base backups, WAL is archived
                      continuously for point-in-time recovery. Defaults to `0 2 * * *` (daily at 02:00).
                    maxLength: 64
                    minLength: 6
                    type: string
                    x-kubernetes-validations:
                    - message: "invalid cron schedule: use five fields in UTC, such as '0 2 * * *' (daily at 02:00) or '0 5 * * 0' (Sundays at 05:00), or one of @hourly, @daily, @weekly and @monthly"
                      rule: >-
                        self.matches('^(@(hourly|daily|weekly|monthly)|[-0-9*/,]+ [-0-9*/,]+
                        [-0-9*/,L]+ [-0-9A-Za-z*/,]+ [-0-9A-Za-z*/,#L]+)$')
                    - message: "the schedule would never run, because its months lack that day (as with February 30): use L for the last day of the month, as in '0 2 L * *'"
                      rule: "!self.matches('(?i)^[^ ]+ [^ ]+ (3[01]([,-]3[01])? (0?2|feb)|31 (0?[2469]|11|feb|apr|jun|sep|nov)(,(0?[2469]|11|feb|apr|jun|sep|nov))*) [*]$')"
                    - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                      rule: "!self.contains('\\uFFFD')"
                  tailSeconds:
                    default: 10
                    description: "Interval in seconds at which the current, partial WAL segment is uploaded. While WAL archiving is healthy, this interval is the recovery point objective (RPO): if all instances are lost, only the commits since the last upload are lost. Defaults to 10."
                    format: int32
                    maximum: 3600
                    minimum: 1
                    type: integer
                required:
                - locationRef
                type: object
              clusters:
                description: >-
                  Kubernetes clusters that run the store, each with its own placement. Use this
                  field instead of `placement` if the store spans several Kubernetes clusters, or if
                  clients connect from outside the cluster.
                items:
                  description: A Kubernetes cluster that runs instances of the store.
                  properties:
                    address:
                      description: >-
                        Template for the DNS names at which clients outside the cluster reach the
                        instances, for example `{instance}.db.example.com`. The placeholder `{instance}` is
                        replaced with each instance's name. The instance certificates are valid for these
                        names, and the Secret `STORE-external` contains the connection strings. Required
                        if `service` is set or the store spans several clusters.
                      maxLength: 200
                      minLength: 12
                      type: string
                      x-kubernetes-validations:
                      - message: >-
                          address must be a lowercase DNS name that contains {instance} exactly once, for
                          example '{instance}.db.example.com'
                        rule: >-
                          self.replace('{instance}',
                          'i').matches('^[a-z0-9]([-a-z0-9]*[a-z0-9])?([.][a-z0-9]([-a-z0-9]*[a-z0-9])?)+$') && size(self.split('{instance}')) == 2
                      - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                        rule: "!self.contains('\\uFFFD')"
                    firstInstance:
                      description: >-
                        Number at which instance names start in this Kubernetes cluster. For example,
                        with 101 the first instance is `STORE-101`. The allowed values are 1, 101, 201,
                        301 or 401. Must be different for each cluster and cannot be changed. When you add
                        a cluster to an existing store, use 1 for the cluster in which the store already
                        runs. The cluster with the lowest number initializes the database. Defaults to 1.
                      format: int32
                      maximum: 401
                      minimum: 1
                      type: integer
                      x-kubernetes-validations:
                      - message: firstInstance must be 1, 101, 201, 301 or 401
                        rule: (self - 1) % 100 == 0
                    name:
                      description: >-
                        Name that identifies this Kubernetes cluster. For a multi-cluster store, it
                        must match the Helm value `cluster` of the operator that runs in that cluster.
                      maxLength: 63
                      minLength: 1
                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                      type: string
                    placement:
                      description: >-
                        Number of PostgreSQL instances per region in this cluster. It has the same
                        format as `spec.placement` and replaces it.
                      items:
                        description: Number of PostgreSQL instances to run in one region.
                        properties:
                          instances:
                            description: >-
                              Number of instances in this region. The operator spreads them across the
                              region's zones and nodes.
                            format: int32
                            maximum: 9
                            minimum: 1
                            type: integer
                          region:
                            description: Name of the Region in which the instances run.
                            maxLength: 63
                            minLength: 1
                            pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                            type: string
                          zones:
                            description: >-
                              Zones over which new instances are spread, as values of the node label
                              `topology.kubernetes.io/zone`. An instance is assigned to a listed zone even if the zone
                              has no node, so that an autoscaler adds one. The node must still belong to the
                              Region. Instances that have a volume do not move. Defaults to the zones in which
                              the Region has a usable node.
                            items:
                              maxLength: 63
                              minLength: 1
                              pattern: ^[A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?$
                              type: string
                            maxItems: 9
                            type: array
                            x-kubernetes-list-type: set
                        required:
                        - instances
                        - region
                        type: object
                      maxItems: 9
                      minItems: 1
                      type: array
                      x-kubernetes-list-map-keys:
                      - region
                      x-kubernetes-list-type: map
                    service:
                      description: >-
                        Creates one Service per instance, named `STORE-N-external` (N is the instance
                        number). The Service exposes the instance under its DNS name from `address`. If
                        unset, you must route the DNS names to the instances yourself.
                      properties:
                        annotations:
                          additionalProperties:
                            maxLength: 1024
                            type: string
                            x-kubernetes-validations:
                            - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                              rule: "!self.contains('\\uFFFD')"
                          description: >-
                            Annotations to add to the external Services, for example to configure the load
                            balancer controller. The operator adds the ExternalDNS annotation `hostname`, and
                            gives a new `Headless` Service a `ttl` of 10 seconds. A value that you set here
                            for either one takes precedence.
                          maxProperties: 16
                          type: object
                          x-kubernetes-validations:
                          - message: "invalid annotation key: use a name with an optional DNS prefix, for example example.com/internal"
                            rule: >-
                              self.all(k,
                              k.matches('^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?$') && size(k) <= 316)
                        externalTrafficPolicy:
                          description: The nodes through which a load balancer reaches an instance.
                          enum:
                          - Local
                          - Cluster
                          type: string
                        loadBalancerClass:
                          description: >-
                            Load balancer implementation to use, as in a Service's
                            `spec.loadBalancerClass`. Only for type `LoadBalancer`. If unset, the cluster's default implementation is
                            used.
                          maxLength: 316
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                            rule: "!self.contains('\\uFFFD')"
                        loadBalancerSourceRanges:
                          description: >-
                            Client CIDR ranges that are allowed to connect, for example `10.0.0.0/8`, if
                            the load balancer supports source filtering. Only for type `LoadBalancer`. If
                            unset, all source addresses are allowed.
                          items:
                            maxLength: 43
                            minLength: 3
                            pattern: >-
                              ^([0-9]{1,3}([.][0-9]{1,3}){3}/[0-9]{1,2}|[0-9a-fA-F:]*:[0-9a-fA-F:.]*/[0-9]{1,3})$
                            type: string
                          maxItems: 64
                          minItems: 1
                          type: array
                          x-kubernetes-list-type: set
                        type:
                          description: >-
                            Type of the external Services. `LoadBalancer` creates one cloud load balancer
                            per instance; most providers make it public unless `annotations` request an
                            internal one. `Headless` resolves each name to the pod's IP address, and requires pod
                            IP addresses to be routable from outside the cluster.
                          enum:
                          - LoadBalancer
                          - Headless
                          type: string
                      required:
                      - type
                      type: object
                      x-kubernetes-validations:
                      - fieldPath: .type
                        message: "loadBalancerClass and loadBalancerSourceRanges apply only to type LoadBalancer: remove them, or change the type"
                        rule: >-
                          self.type == 'LoadBalancer' || (!has(self.loadBalancerClass) &&
                          !has(self.loadBalancerSourceRanges))
                      - fieldPath: .externalTrafficPolicy
                        message: "externalTrafficPolicy applies only to type LoadBalancer: remove it, or change the type"
                        rule: self.type == 'LoadBalancer' || !has(self.externalTrafficPolicy)
                  required:
                  - name
                  - placement
                  type: object
                  x-kubernetes-validations:
                  - fieldPath: .address
                    message: "service requires address, because external clients verify the host name in the server certificate: set address, for example to '{instance}.db.example.com'"
                    rule: "!has(self.service) || has(self.address)"
                maxItems: 5
                minItems: 1
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
              database:
                default:
                  name: app
                  owner: app
                description: The application database and its owner role, which are created with the store.
                properties:
                  extensions:
                    description: >-
                      Extensions to create in the application database, such as `vector`. They are
                      created as the PostgreSQL superuser. Removing an entry does not drop the extension.
                    items:
                      maxLength: 63
                      minLength: 1
                      pattern: ^[A-Za-z0-9_][-A-Za-z0-9_]*$
                      type: string
                    maxItems: 32
                    type: array
                    x-kubernetes-list-type: set
                  locale:
                    description: >-
                      Locale of the database, which determines its sort order. It applies only when
                      the database is created. Defaults to `C.UTF-8`.
                    properties:
                      builtin:
                        description: >-
                          Locale of PostgreSQL's builtin provider (version 17 and later), such as
                          `C.UTF-8`.
                        maxLength: 128
                        minLength: 1
                        type: string
                        x-kubernetes-validations:
                        - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                          rule: "!self.contains('\\uFFFD')"
                      collate:
                        description: "`LC_COLLATE`, such as `en_US.UTF-8`. The image must have this locale. Unless `icu` or `builtin` is set, it determines the sort order."
                        maxLength: 128
                        minLength: 1
                        type: string
                        x-kubernetes-validations:
                        - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                          rule: "!self.contains('\\uFFFD')"
                      ctype:
                        description: "`LC_CTYPE`, which classifies characters. Defaults to `collate`."
                        maxLength: 128
                        minLength: 1
                        type: string
                        x-kubernetes-validations:
                        - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                          rule: "!self.contains('\\uFFFD')"
                      icu:
                        description: ICU locale that determines the sort order, such as `en-US`.
                        maxLength: 128
                        minLength: 1
                        type: string
                        x-kubernetes-validations:
                        - message: "invalid ICU locale: start with a language code, as in de-DE or und-u-kn"
                          rule: self.matches('^([a-zA-Z]{2,3}([-_@].*)?|@.*)$')
                        - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                          rule: "!self.contains('\\uFFFD')"
                    type: object
                    x-kubernetes-validations:
                    - message: "a database has one locale provider: set either icu or builtin"
                      rule: "!has(self.icu) || !has(self.builtin)"
                  name:
                    default: app
                    description: Name of the application database. Cannot be changed later. Defaults to `app`.
                    maxLength: 63
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: >-
                        the name must contain only lowercase letters, digits, '_' and '-', and must not
                        start with a digit, '-', rights-, drill- or domicile-
                      rule: >-
                        self.matches('^[a-z_][-a-z0-9_]*$') &&
                        !self.matches('^(rights|drill|domicile)-')
                    - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                      rule: "!self.contains('\\uFFFD')"
                  owner:
                    default: app
                    description: >-
                      Name of the role that owns the application database and that applications
                      connect as. Cannot be changed later. Defaults to `app`.
                    maxLength: 63
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: >-
                        the name must contain only lowercase letters, digits, '_' and '-', and must not
                        start with a digit, '-', rights-, drill- or domicile-
                      rule: >-
                        self.matches('^[a-z_][-a-z0-9_]*$') &&
                        !self.matches('^(rights|drill|domicile)-')
                    - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                      rule: "!self.contains('\\uFFFD')"
                  passwordSecretRef:
                    description: >-
                      Reference to a Secret with the owner's password. If unset, the operator
                      generates a password. In both cases, applications connect with the Secret `STORE-app`,
                      which is updated within a minute of a password change. You can also reference
                      `STORE-app` itself, if you create that Secret before you create the store.
                    properties:
                      key:
                        default: password
                        description: Key in the Secret under which the password is stored. Defaults to `password`.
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
                    - name
                    type: object
                type: object
                x-kubernetes-validations:
                - message: "the database or owner name is reserved by PostgreSQL or Domicile: choose a different name"
                  rule: "!(self.owner in ['postgres', 'domicile', 'domicile_replication', 'domicile_monitor']) && !self.owner.startsWith('pg_') && !(self.name in ['postgres', 'template0', 'template1', 'domicile'])"
              databases:
                description: >-
                  Additional databases to create. Only a database's owner and the members of that
                  role can connect to it. Removing an entry does not drop the database.
                items:
                  description: An additional database to create in the store.
                  properties:
                    extensions:
                      description: >-
                        Extensions to create in this database, such as `pg_trgm`. Removing an entry
                        does not drop the extension.
                      items:
                        maxLength: 63
                        minLength: 1
                        pattern: ^[A-Za-z0-9_][-A-Za-z0-9_]*$
                        type: string
                      maxItems: 32
                      type: array
                      x-kubernetes-list-type: set
                    locale:
                      description: >-
                        Locale of the database, which determines its sort order. It applies only when
                        the database is created. Defaults to `C.UTF-8`.
                      properties:
                        builtin:
                          description: >-
                            Locale of PostgreSQL's builtin provider (version 17 and later), such as
                            `C.UTF-8`.
                          maxLength: 128
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                            rule: "!self.contains('\\uFFFD')"
                        collate:
                          description: "`LC_COLLATE`, such as `en_US.UTF-8`. The image must have this locale. Unless `icu` or `builtin` is set, it determines the sort order."
                          maxLength: 128
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                            rule: "!self.contains('\\uFFFD')"
                        ctype:
                          description: "`LC_CTYPE`, which classifies characters. Defaults to `collate`."
                          maxLength: 128
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                            rule: "!self.contains('\\uFFFD')"
                        icu:
                          description: ICU locale that determines the sort order, such as `en-US`.
                          maxLength: 128
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: "invalid ICU locale: start with a language code, as in de-DE or und-u-kn"
                            rule: self.matches('^([a-zA-Z]{2,3}([-_@].*)?|@.*)$')
                          - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                            rule: "!self.contains('\\uFFFD')"
                      type: object
                      x-kubernetes-validations:
                      - message: "a database has one locale provider: set either icu or builtin"
                        rule: "!has(self.icu) || !has(self.builtin)"
                    name:
                      description: >-
                        Name of the database. It can contain lowercase letters, digits, underscores and
                        hyphens, and cannot start with a digit or hyphen.
                      maxLength: 63
                      minLength: 1
                      type: string
                      x-kubernetes-validations:
                      - message: >-
                          the name must contain only lowercase letters, digits, '_' and '-', and must not
                          start with a digit, '-', rights-, drill- or domicile-
                        rule: >-
                          self.matches('^[a-z_][-a-z0-9_]*$') &&
                          !self.matches('^(rights|drill|domicile)-')
                      - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                        rule: "!self.contains('\\uFFFD')"
                    owner:
                      description: >-
                        Role that owns the database. It must be listed in `spec.roles` or be the
                        application role (`spec.database.owner`). If unset, a new database is owned by
                        `spec.database.owner`, and an existing database keeps its owner.
                      maxLength: 63
                      minLength: 1
                      pattern: ^[a-z_][-a-z0-9_]*$
                      type: string
                  required:
                  - name
                  type: object
                  x-kubernetes-validations:
                  - fieldPath: .name
                    message: "the database name is reserved by PostgreSQL or Domicile: choose a different name"
                    rule: "!(self.name in ['postgres', 'template0', 'template1']) && !self.name.startsWith('domicile')"
                maxItems: 32
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
              deletionPolicy:
                default: Retain
                description: >-
                  What happens to an instance's PersistentVolumeClaim (PVC) when you delete the
                  store or remove the instance by scaling down. `Retain` keeps the PVC, and a new
                  store with the same name reuses it. `Delete` deletes the PVC. Defaults to `Retain`.
                enum:
                - Retain
                - Delete
                type: string
              durability:
                default: Required
                description: "Synchronous replication mode. With `Required`, a commit is acknowledged only after a quorum of standbys has flushed it, and writes block while too few standbys are available. The quorum is half the number of instances, rounded down: one standby for 2 or 3 instances, and two for 4 or 5. With `Preferred`, writes continue with fewer standbys or none, so a failover can lose acknowledged commits. `Required` needs at least 2 instances. Defaults to `Required`."
                enum:
                - Required
                - Preferred
                type: string
              failover:
                default:
                  detectionSeconds: 3
                description: Failure detection settings for automatic failover.
                properties:
                  detectionSeconds:
                    default: 3
                    description: >-
                      Time in seconds after which an unresponsive instance is considered failed. If
                      that instance is the primary, a failover starts. The value 1 is extended to 1.2
                      seconds, to tolerate a pause of half a second. A CPU limit in `resources` extends
                      the time to 1 second divided by the limit in cores, up to 20 seconds. Defaults to
                      3.
                    format: int32
                    maximum: 300
                    minimum: 1
                    type: integer
                type: object
              import:
                description: >-
                  Fills the application database from an existing PostgreSQL server. The database
                  accepts no clients until the cutover. This field can be set only on a new store
                  in one Kubernetes cluster, and removed after the cutover.
                properties:
                  caFrom:
                    description: >-
                      Secret key with the CA certificate of the source. Defaults to the public CAs of
                      the PostgreSQL image.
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
                  mode:
                    default: Online
                    description: "`Online` copies the data while applications use the source, and follows their changes with logical replication. `Offline` closes the source to applications for the whole copy. Defaults to `Online`."
                    enum:
                    - Online
                    - Offline
                    type: string
                  renameRoles:
                    additionalProperties:
                      maxLength: 127
                      minLength: 1
                      type: string
                      x-kubernetes-validations:
                      - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                        rule: "!self.contains('\\uFFFD')"
                    description: "Roles that get another name in the store, as a map from the name at the source, such as `{postgres: app}`."
                    maxProperties: 64
                    type: object
                    x-kubernetes-validations:
                    - message: >-
                        a new role name must have only lowercase letters, digits, '_' and '-', and must
                        not be reserved by PostgreSQL or Domicile
                      rule: >-
                        self.all(k, self[k].matches('^[a-z_][-a-z0-9_]{0,62}$') &&
                        !self[k].matches('^(postgres$|public$|pg_|domicile|rights-|drill-)'))
                  until:
                    default: Checked
                    description: >-
                      How far the import may proceed. `Checked` only reads the source's schema, and
                      cancels an import in progress. `Synchronized` copies and follows the data of an
                      online import. `CutOver` closes the source to applications and opens the store.
                      Defaults to `Checked`.
                    enum:
                    - Checked
                    - Synchronized
                    - CutOver
                    type: string
                  uriFrom:
                    description: >-
                      Secret key with the `postgresql://` URI of the source database, which runs
                      PostgreSQL 13 or later. Use a role that serves no other purpose. It need not be a
                      superuser.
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
                  verify:
                    default: BeforeOpen
                    description: >-
                      When the rows of both databases are compared. `BeforeOpen` adds the comparison
                      to the downtime. `AfterOpen` compares snapshots while the store already serves.
                      Defaults to `BeforeOpen`.
                    enum:
                    - BeforeOpen
                    - AfterOpen
                    type: string
                required:
                - uriFrom
                type: object
              maintenanceWindow:
                description: >-
                  Period in which the instances restart after an upgrade of Domicile. Changes to
                  this spec do not wait for it. If unset, the instances restart as soon as the
                  operator is upgraded.
                properties:
                  durationMinutes:
                    default: 120
                    description: Length of the window in minutes. Defaults to 120.
                    format: int32
                    maximum: 1440
                    minimum: 10
                    type: integer
                  rewriteTables:
                    default: Never
                    description: >-
                      With `AfterErasure`, tables above 16 MiB from which data was erased are
                      rewritten in the window, which removes the erased bytes from their free space. A table
                      can be neither read nor written during its rewrite. Defaults to `Never`.
                    enum:
                    - Never
                    - AfterErasure
                    type: string
                  schedule:
                    description: >-
                      Cron schedule for the start of the window, in UTC, such as `0 3 * * 0` (Sundays
                      at 03:00).
                    maxLength: 64
                    minLength: 6
                    type: string
                    x-kubernetes-validations:
                    - message: "invalid cron schedule: use five fields in UTC, such as '0 2 * * *' (daily at 02:00) or '0 5 * * 0' (Sundays at 05:00), or one of @hourly, @daily, @weekly and @monthly"
                      rule: >-
                        self.matches('^(@(hourly|daily|weekly|monthly)|[-0-9*/,]+ [-0-9*/,]+
                        [-0-9*/,L]+ [-0-9A-Za-z*/,]+ [-0-9A-Za-z*/,#L]+)$')
                    - message: "the schedule would never run, because its months lack that day (as with February 30): use L for the last day of the month, as in '0 2 L * *'"
                      rule: "!self.matches('(?i)^[^ ]+ [^ ]+ (3[01]([,-]3[01])? (0?2|feb)|31 (0?[2469]|11|feb|apr|jun|sep|nov)(,(0?[2469]|11|feb|apr|jun|sep|nov))*) [*]$')"
                    - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                      rule: "!self.contains('\\uFFFD')"
                required:
                - schedule
                type: object
              placement:
                description: >-
                  Number of PostgreSQL instances per region, at most 9 in total. The residency
                  policy must permit `Standby` in every listed region, and `Primary` in at least one
                  of them. Otherwise, the placement is rejected. Set either `placement` or
                  `clusters`.
                items:
                  description: Number of PostgreSQL instances to run in one region.
                  properties:
                    instances:
                      description: >-
                        Number of instances in this region. The operator spreads them across the
                        region's zones and nodes.
                      format: int32
                      maximum: 9
                      minimum: 1
                      type: integer
                    region:
                      description: Name of the Region in which the instances run.
                      maxLength: 63
                      minLength: 1
                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                      type: string
                    zones:
                      description: >-
                        Zones over which new instances are spread, as values of the node label
                        `topology.kubernetes.io/zone`. An instance is assigned to a listed zone even if the zone
                        has no node, so that an autoscaler adds one. The node must still belong to the
                        Region. Instances that have a volume do not move. Defaults to the zones in which
                        the Region has a usable node.
                      items:
                        maxLength: 63
                        minLength: 1
                        pattern: ^[A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?$
                        type: string
                      maxItems: 9
                      type: array
                      x-kubernetes-list-type: set
                  required:
                  - instances
                  - region
                  type: object
                maxItems: 9
                minItems: 1
                type: array
                x-kubernetes-list-map-keys:
                - region
                x-kubernetes-list-type: map
              podMetadata:
                description: >-
                  Labels and annotations for the instance and pooler pods. A change does not
                  restart the instances.
                properties:
                  annotations:
                    additionalProperties:
                      maxLength: 1024
                      type: string
                      x-kubernetes-validations:
                      - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                        rule: "!self.contains('\\uFFFD')"
                    description: Annotations to add, at most 16. Removing an entry removes it from the objects.
                    maxProperties: 16
                    type: object
                    x-kubernetes-validations:
                    - message: "invalid key: use a name of at most 63 characters with an optional DNS prefix, for example example.com/team"
                      rule: >-
                        self.all(k,
                        k.matches('^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'))
                    - message: "Domicile or Kubernetes manages the keys domicile.dev/*, topology.kubernetes.io/*, pod-template-hash, cluster-autoscaler.kubernetes.io/safe-to-evict*, app.kubernetes.io/managed-by and app.kubernetes.io/component: remove them"
                      rule: "!self.exists(k, k.startsWith('domicile.dev/') || k.startsWith('cluster-autoscaler.kubernetes.io/safe-to-evict') || k.startsWith('topology.kubernetes.io/') || k in ['pod-template-hash', 'app.kubernetes.io/managed-by', 'app.kubernetes.io/component'])"
                  labels:
                    additionalProperties:
                      maxLength: 63
                      pattern: ^(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?$
                      type: string
                    description: Labels to add, at most 16. Removing an entry removes it from the objects.
                    maxProperties: 16
                    type: object
                    x-kubernetes-validations:
                    - message: "invalid key: use a name of at most 63 characters with an optional DNS prefix, for example example.com/team"
                      rule: >-
                        self.all(k,
                        k.matches('^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'))
                    - message: "Domicile or Kubernetes manages the keys domicile.dev/*, topology.kubernetes.io/*, pod-template-hash, cluster-autoscaler.kubernetes.io/safe-to-evict*, app.kubernetes.io/managed-by and app.kubernetes.io/component: remove them"
                      rule: "!self.exists(k, k.startsWith('domicile.dev/') || k.startsWith('cluster-autoscaler.kubernetes.io/safe-to-evict') || k.startsWith('topology.kubernetes.io/') || k in ['pod-template-hash', 'app.kubernetes.io/managed-by', 'app.kubernetes.io/component'])"
                type: object
              pooler:
                description: >-
                  PgBouncer connection pooler in front of the primary. It keeps client
                  connections open during a failover and queues their queries until a new primary is
                  available. If unset, no pooler is deployed and applications connect directly to
                  PostgreSQL.
                properties:
                  connections:
                    default: 20
                    description: >-
                      Maximum number of connections from each pooler pod to PostgreSQL, per role and
                      database. The `PoolsFit` condition reports whether all pools together fit within
                      `max_connections`. Defaults to 20.
                    format: int32
                    maximum: 1000
                    minimum: 1
                    type: integer
                  ignoreStartupParameters:
                    description: >-
                      Startup parameters that the pooler ignores when a client sends them, such as
                      `search_path` or `statement_timeout`. By default, the pooler rejects a client that
                      sends such a parameter. `extra_float_digits` is always ignored.
                    items:
                      maxLength: 63
                      minLength: 1
                      pattern: ^[A-Za-z_][A-Za-z0-9_.]*$
                      type: string
                    maxItems: 32
                    type: array
                    x-kubernetes-list-type: atomic
                  image:
                    description: >-
                      Container image with PgBouncer. Use the newest release, because versions before
                      1.26.1 have known vulnerabilities. Versions from 1.18 are supported, with the
                      limitations listed in docs/stores/connection-pooling.md.
                    maxLength: 512
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                      rule: "!self.contains('\\uFFFD')"
                  instances:
                    default: 2
                    description: >-
                      Number of pooler pods. They are spread across the nodes of the store's regions.
                      Defaults to 2.
                    format: int32
                    maximum: 20
                    minimum: 1
                    type: integer
                  resources:
                    description: CPU and memory requests and limits for each pooler pod.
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
                  trackExtraParameters:
                    description: >-
                      Startup parameters that the pooler remembers for each client and applies to
                      each of that client's transactions. Requires PgBouncer 1.20 or later. This works
                      only for parameters whose values PostgreSQL reports to clients, such as
                      `default_transaction_read_only`, and `search_path` in PostgreSQL 18 or later. The pooler
                      discards any other listed parameter.
                    items:
                      maxLength: 63
                      minLength: 1
                      pattern: ^[A-Za-z_][A-Za-z0-9_.]*$
                      type: string
                    maxItems: 32
                    type: array
                    x-kubernetes-list-type: atomic
                required:
                - image
                type: object
              postgres:
                default:
                  image: docker.io/library/postgres:17
                description: PostgreSQL image and configuration for all instances.
                properties:
                  hba:
                    description: >-
                      Client authentication rules (`pg_hba.conf`) for application roles. The first
                      matching rule applies. A client that matches none needs its password. TLS is always
                      required.
                    items:
                      description: A rule for TLS connections of application roles.
                      properties:
                        address:
                          description: >-
                            Client addresses to which the rule applies, in CIDR notation. Clients of the
                            pooler have the pooler's address. Defaults to all.
                          maxLength: 43
                          minLength: 4
                          type: string
                          x-kubernetes-validations:
                          - message: "invalid address: use CIDR notation, such as 10.2.0.0/16 or fd00::/8"
                            rule: >-
                              self.matches('^((25[0-5]|(2[0-4]|1[0-9]|[1-9])?[0-9])[.]){3}(25[0-5]|(2[0-4]|1[0-9]|[1-9])?[0-9])/(3[0-2]|[12]?[0-9])$') || self.matches('^[0-9a-fA-F]{0,4}(:[0-9a-fA-F]{0,4}){2,7}/(12[0-8]|(1[01]|[1-9])?[0-9])$')
                          - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                            rule: "!self.contains('\\uFFFD')"
                        databases:
                          description: Databases to which the rule applies. Defaults to all.
                          items:
                            maxLength: 63
                            minLength: 1
                            pattern: ^[-A-Za-z0-9_]+$
                            type: string
                          maxItems: 32
                          type: array
                          x-kubernetes-list-type: atomic
                          x-kubernetes-validations:
                          - message: "list only names of databases, and omit the list for all databases: a rule cannot permit replication"
                            rule: "!self.exists(d, d in ['all', 'replication', 'sameuser', 'samerole'])"
                        method:
                          description: "How matching clients authenticate: `Password` (SCRAM-SHA-256), `Certificate` (signed by the store's CA, with `role:NAME` as its common name) or `Reject`."
                          enum:
                          - Password
                          - Certificate
                          - Reject
                          type: string
                        roles:
                          description: Roles to which the rule applies. Defaults to all application roles.
                          items:
                            maxLength: 63
                            minLength: 1
                            pattern: ^[-A-Za-z0-9_]+$
                            type: string
                          maxItems: 64
                          type: array
                          x-kubernetes-list-type: atomic
                          x-kubernetes-validations:
                          - message: "list only application roles, and omit the list for all of them: a rule cannot affect postgres or Domicile's roles"
                            rule: "!self.exists(r, r.matches('^(all$|postgres$|domicile|rights-|drill-)'))"
                      required:
                      - method
                      type: object
                    maxItems: 64
                    type: array
                    x-kubernetes-list-type: atomic
                  image:
                    default: docker.io/library/postgres:17
                    description: >-
                      Container image with PostgreSQL 15 to 19. Any image that contains the
                      PostgreSQL server binaries works, because Domicile injects its own instance manager. If
                      you switch to an image with a different PostgreSQL major version without `upgrade`,
                      the store rejects it and keeps running its current image. Defaults to
                      `docker.io/library/postgres:17`.
                    maxLength: 512
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                      rule: "!self.contains('\\uFFFD')"
                  imagePullSecrets:
                    description: Secrets in the store's namespace that are used to pull the PostgreSQL image.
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
                  libraries:
                    description: >-
                      Libraries to add to `shared_preload_libraries`, in load order, for extensions
                      such as `pg_cron`. A library that the image lacks is skipped and reported in the
                      `Ready` condition. `pg_stat_statements` is always loaded.
                    items:
                      maxLength: 63
                      minLength: 1
                      pattern: ^[A-Za-z0-9_][-A-Za-z0-9_]*$
                      type: string
                    maxItems: 16
                    type: array
                    x-kubernetes-list-type: atomic
                  parameters:
                    additionalProperties:
                      maxLength: 512
                      pattern: ^[^\n�]*$
                      x-kubernetes-int-or-string: true
                    description: "PostgreSQL configuration parameters (`postgresql.conf`), for example `max_connections: 200` or `shared_buffers: 1GB`. Quote values that YAML would parse as booleans or floats (on, off, yes, no, 1.1), as in `jit: \"off\"`. Parameters that Domicile manages, such as those for replication and TLS, are rejected. Statement logging requires `personalDataInLogs`."
                    maxProperties: 128
                    type: object
                    x-kubernetes-validations:
                    - message: >-
                        a parameter name must have at most 63 lowercase letters, digits and '_', with
                        one optional '.' after an extension prefix
                      rule: >-
                        self.all(k, k.matches('^[a-z_][a-z0-9_]*([.][a-z_][a-z0-9_]*)?$') && size(k) <=
                        63)
                    - messageExpression: "'parameters %s are managed by Domicile and cannot be set: remove them from spec.postgres.parameters (see docs/stores/parameters.md)'.format([self.filter(k, k in ['allow_alter_system', 'allow_system_table_mods', 'archive_cleanup_command', 'archive_command', 'archive_library', 'archive_mode', 'cluster_name', 'config_file', 'data_directory', 'data_sync_retry', 'db_user_namespace', 'debug_print_parse', 'debug_print_plan', 'debug_print_raw_parse', 'debug_print_rewritten', 'default_transaction_read_only', 'dynamic_library_path', 'external_pid_file', 'fsync', 'full_page_writes', 'hba_file', 'hosts_file', 'hot_standby', 'ident_file', 'idle_replication_slot_timeout', 'ignore_checksum_failure', 'ignore_invalid_pages', 'include', 'include_dir', 'include_if_exists', 'jit_provider', 'lc_messages', 'listen_addresses', 'local_preload_libraries', 'log_destination', 'log_directory', 'log_error_verbosity', 'log_line_prefix', 'log_min_error_statement', 'log_min_messages', 'log_parameter_max_length', 'log_parameter_max_length_on_error', 'logging_collector', 'max_replication_slots', 'max_slot_wal_keep_size', 'max_wal_senders', 'password_encryption', 'port', 'post_auth_delay', 'pre_auth_delay', 'primary_conninfo', 'primary_slot_name', 'promote_trigger_file', 'recovery_end_command', 'recovery_min_apply_delay', 'recovery_target', 'recovery_target_action', 'recovery_target_inclusive', 'recovery_target_lsn', 'recovery_target_name', 'recovery_target_time', 'recovery_target_timeline', 'recovery_target_xid', 'reserved_connections', 'restart_after_crash', 'restore_command', 'send_abort_for_crash', 'send_abort_for_kill', 'session_preload_libraries', 'shared_preload_libraries', 'ssl', 'ssl_ca_file', 'ssl_cert_file', 'ssl_ciphers', 'ssl_crl_dir', 'ssl_crl_file', 'ssl_dh_params_file', 'ssl_ecdh_curve', 'ssl_groups', 'ssl_key_file', 'ssl_max_protocol_version', 'ssl_min_protocol_version', 'ssl_passphrase_command', 'ssl_passphrase_command_supports_reload', 'ssl_prefer_server_ciphers', 'ssl_sni', 'ssl_tls13_ciphers', 'superuser_reserved_connections', 'sync_replication_slots', 'synchronized_standby_slots', 'synchronous_commit', 'synchronous_standby_names', 'unix_socket_directories', 'unix_socket_group', 'unix_socket_permissions', 'wal_keep_size', 'wal_level', 'wal_log_hints', 'wal_receiver_status_interval', 'wal_receiver_timeout', 'wal_retrieve_retry_interval', 'wal_sender_timeout', 'zero_damaged_pages'])])"
                      rule: "!self.exists(k, k in ['allow_alter_system', 'allow_system_table_mods', 'archive_cleanup_command', 'archive_command', 'archive_library', 'archive_mode', 'cluster_name', 'config_file', 'data_directory', 'data_sync_retry', 'db_user_namespace', 'debug_print_parse', 'debug_print_plan', 'debug_print_raw_parse', 'debug_print_rewritten', 'default_transaction_read_only', 'dynamic_library_path', 'external_pid_file', 'fsync', 'full_page_writes', 'hba_file', 'hosts_file', 'hot_standby', 'ident_file', 'idle_replication_slot_timeout', 'ignore_checksum_failure', 'ignore_invalid_pages', 'include', 'include_dir', 'include_if_exists', 'jit_provider', 'lc_messages', 'listen_addresses', 'local_preload_libraries', 'log_destination', 'log_directory', 'log_error_verbosity', 'log_line_prefix', 'log_min_error_statement', 'log_min_messages', 'log_parameter_max_length', 'log_parameter_max_length_on_error', 'logging_collector', 'max_replication_slots', 'max_slot_wal_keep_size', 'max_wal_senders', 'password_encryption', 'port', 'post_auth_delay', 'pre_auth_delay', 'primary_conninfo', 'primary_slot_name', 'promote_trigger_file', 'recovery_end_command', 'recovery_min_apply_delay', 'recovery_target', 'recovery_target_action', 'recovery_target_inclusive', 'recovery_target_lsn', 'recovery_target_name', 'recovery_target_time', 'recovery_target_timeline', 'recovery_target_xid', 'reserved_connections', 'restart_after_crash', 'restore_command', 'send_abort_for_crash', 'send_abort_for_kill', 'session_preload_libraries', 'shared_preload_libraries', 'ssl', 'ssl_ca_file', 'ssl_cert_file', 'ssl_ciphers', 'ssl_crl_dir', 'ssl_crl_file', 'ssl_dh_params_file', 'ssl_ecdh_curve', 'ssl_groups', 'ssl_key_file', 'ssl_max_protocol_version', 'ssl_min_protocol_version', 'ssl_passphrase_command', 'ssl_passphrase_command_supports_reload', 'ssl_prefer_server_ciphers', 'ssl_sni', 'ssl_tls13_ciphers', 'superuser_reserved_connections', 'sync_replication_slots', 'synchronized_standby_slots', 'synchronous_commit', 'synchronous_standby_names', 'unix_socket_directories', 'unix_socket_group', 'unix_socket_permissions', 'wal_keep_size', 'wal_level', 'wal_log_hints', 'wal_receiver_status_interval', 'wal_receiver_timeout', 'wal_retrieve_retry_interval', 'wal_sender_timeout', 'zero_damaged_pages'])"
                  personalDataInLogs:
                    description: Explicit acceptance of a risk.
                    enum:
                    - Acknowledged
                    type: string
                  upgrade:
                    description: >-
                      Upgrades the data in place to the major version of `image`. Remove it once the
                      `Upgraded` condition is `True`.
                    properties:
                      fromImage:
                        description: >-
                          Image with the major version that the data has now. It must be based on the
                          same release of the same Linux distribution as `spec.postgres.image`.
                        maxLength: 512
                        minLength: 1
                        type: string
                        x-kubernetes-validations:
                        - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                          rule: "!self.contains('\\uFFFD')"
                      mode:
                        default: Check
                        description: "`Check` only rehearses the upgrade, and `Apply` performs it. Defaults to `Check`."
                        enum:
                        - Check
                        - Apply
                        type: string
                      trustFunctions:
                        description: >-
                          Accepts that the rehearsal and the upgrade can run the application's functions
                          as the superuser. Otherwise, such a function in an index, a generated column, a
                          partition key, a constraint or a statistics object is a blocker.
                        type: boolean
                    required:
                    - fromImage
                    type: object
                type: object
                x-kubernetes-validations:
                - message: "pgaudit, auto_explain and parameters such as log_statement write SQL statements, which can contain personal data, to the logs: set spec.postgres.personalDataInLogs to Acknowledged, or remove them and use `kubectl domicile slow`"
                  rule: >-
                    has(self.personalDataInLogs) || ((!has(self.libraries) ||
                    !self.libraries.exists(l, l in ['auto_explain', 'pgaudit'])) && (!has(self.parameters) ||
                    !self.parameters.exists(k, k in ['log_duration', 'log_min_duration_sample',
                    'log_min_duration_statement', 'log_statement', 'log_statement_sample_rate',
                    'log_transaction_sample_rate'] || k.startsWith('auto_explain.'))))
              priorityClassName:
                description: Name of the PriorityClass for the instance, pooler and restore test pods.
                maxLength: 253
                minLength: 1
                type: string
                x-kubernetes-validations:
                - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                  rule: "!self.contains('\\uFFFD')"
              residencyPolicyRef:
                description: >-
                  Reference to the ResidencyPolicy that defines the regions in which the store's
                  instances and backups may be located.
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
              resources:
                description: CPU and memory requests and limits for each instance pod.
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
              restore:
                description: >-
                  Initializes the store from a backup instead of with an empty database. Once the
                  store is initialized, this field can be removed but not added or changed.
                properties:
                  absentTables:
                    description: >-
                      Tables and columns (as `TABLE.COLUMN`) that were created after the recovery
                      target and are therefore not in the backup. A restore re-applies the erasures that
                      were made after the recovery target. If an erasure refers to a table or column
                      that is not in the backup, the store accepts no connections until you list it here.
                      If it was only renamed, use `renamed` instead.
                    items:
                      maxLength: 205
                      minLength: 1
                      type: string
                      x-kubernetes-validations:
                      - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                        rule: "!self.contains('\\uFFFD')"
                    maxItems: 64
                    type: array
                    x-kubernetes-list-type: set
                  acceptMissingErasures:
                    description: >-
                      Stores, as `NAMESPACE/NAME`, whose erasures the restore may miss. A restore
                      stops if it cannot know that it has all erasures of the source store, and of the
                      stores that were restored from it. Its error names the stores and the causes. Data
                      subjects whose erasure is missing come back, so submit their requests again.
                    items:
                      maxLength: 104
                      minLength: 1
                      type: string
                      x-kubernetes-validations:
                      - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                        rule: "!self.contains('\\uFFFD')"
                    maxItems: 32
                    type: array
                    x-kubernetes-list-type: set
                  keysSecretRef:
                    description: >-
                      Reference to the Secret with the backup encryption keys. Defaults to
                      `STORE-backup-keys`, where STORE is the name of the source store.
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
                  locationRef:
                    description: >-
                      Reference to the BackupLocation, in the store's namespace, that holds the
                      backup.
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
                  renamed:
                    additionalProperties:
                      maxLength: 127
                      minLength: 1
                      type: string
                      x-kubernetes-validations:
                      - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                        rule: "!self.contains('\\uFFFD')"
                    description: "Tables and columns that were renamed after the recovery target, as a map from the current name to the name in the backup: `{purchase: orders}` for a table, `{purchase.customer: buyer}` for a column. The restore uses the names in the backup when it re-applies the erasures that were made after the recovery target."
                    maxProperties: 64
                    type: object
                  skipJournalEntries:
                    description: >-
                      Erasure journal entries that the restore must not replay, by their IDs. The
                      data subjects in a skipped entry are not erased again. A restore stops at entries
                      that it cannot read, and its error names them. If there are too many to list,
                      `unreadable:N` skips all of them, provided that there are exactly N.
                    items:
                      maxLength: 36
                      pattern: ^([0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|unreadable:[1-9][0-9]*)$
                      type: string
                    maxItems: 64
                    type: array
                    x-kubernetes-list-type: set
                  store:
                    description: "Name of the source store at the time of the backup: `NAME`, or `NAMESPACE/NAME` if it was in another namespace."
                    maxLength: 104
                    minLength: 1
                    pattern: ^([a-z0-9]([-a-z0-9]*[a-z0-9])?/)?[a-z]([-a-z0-9]*[a-z0-9])?$
                    type: string
                  to:
                    default:
                      type: Latest
                    description: >-
                      Recovery target for point-in-time recovery (PITR). Defaults to the latest
                      archived commit.
                    properties:
                      lsn:
                        description: >-
                          WAL position (log sequence number) up to which commits are recovered, such as
                          `1/3000028`. Required for type `LSN`.
                        maxLength: 17
                        minLength: 3
                        pattern: ^[0-9A-Fa-f]{1,8}/[0-9A-Fa-f]{1,8}$
                        type: string
                      time:
                        description: >-
                          Time up to which commits are recovered, as an RFC 3339 timestamp such as
                          `2026-11-22T09:41:00Z`. Required for type `Time`.
                        maxLength: 40
                        type: string
                        x-kubernetes-validations:
                        - message: "invalid timestamp: use RFC 3339 with a time zone, such as 2026-11-22T09:41:00Z (UTC) or 2026-11-22T10:41:00+01:00"
                          rule: >-
                            self.matches('^[0-9]{4}-((0[1-9]|1[0-2])-(0[1-9]|1[0-9]|2[0-8])|02-29|(0[13-9]|1[0-2])-(29|30)|(0[13578]|1[02])-31)[Tt]([01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9]([.][0-9]+)?([Zz]|[-+]([01][0-9]|2[0-3]):[0-5][0-9])$')
                        - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                          rule: "!self.contains('\\uFFFD')"
                      type:
                        default: Latest
                        description: >-
                          Type of the recovery target. `Latest` recovers to the last archived commit,
                          `Time` to the timestamp in `time`, and `LSN` to the WAL position in `lsn`. Defaults
                          to `Latest`.
                        enum:
                        - Latest
                        - Time
                        - LSN
                        type: string
                    type: object
                    x-kubernetes-validations:
                    - message: "the recovery target does not match its type: set only time for type Time, only lsn for type LSN, and neither for type Latest"
                      rule: has(self.time) == (self.type == 'Time') && has(self.lsn) == (self.type == 'LSN')
                  unrelated:
                    description: >-
                      Tables and columns (as `TABLE.COLUMN`) in the backup that the restore wrongly
                      suspects of having been renamed. For example, a data subject was erased from
                      `purchase`, which is in `absentTables`, and the backup has rows for that person in
                      `orders`. The restore then stops, because `orders` may be the former name of
                      `purchase`. If it is, use `renamed`. If it is not, list `orders` here, and its rows are
                      kept. The restore also stops if it cannot check such a table for erased data
                      subjects.
                    items:
                      maxLength: 191
                      minLength: 1
                      type: string
                      x-kubernetes-validations:
                      - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                        rule: "!self.contains('\\uFFFD')"
                    maxItems: 64
                    type: array
                    x-kubernetes-list-type: set
                required:
                - locationRef
                - store
                type: object
              roles:
                description: >-
                  Additional PostgreSQL roles to create. The credentials of each role are in the
                  Secret `STORE-role-NAME`, where STORE is the store's name and NAME is the role's
                  name. Removing an entry disables login for the role and keeps the objects that it
                  owns.
                items:
                  description: An additional PostgreSQL role to create in the store.
                  properties:
                    connectionLimit:
                      description: >-
                        Maximum number of concurrent connections for this role. If unset, the role has
                        no limit of its own.
                      format: int32
                      maximum: 100000
                      minimum: 0
                      type: integer
                    memberOf:
                      description: "Roles that this role is a member of. The list is authoritative: removing an entry revokes the membership. `postgres`, Domicile's own roles, and predefined roles that could bypass Domicile's guarantees (such as `pg_read_server_files` or `pg_write_all_data`) are rejected."
                      items:
                        maxLength: 63
                        minLength: 1
                        pattern: ^[a-z_][-a-z0-9_]*$
                        type: string
                      maxItems: 16
                      type: array
                      x-kubernetes-list-type: set
                      x-kubernetes-validations:
                      - message: "memberOf cannot include PostgreSQL's or Domicile's built-in roles, except for pg_checkpoint, pg_maintain, pg_monitor, pg_read_all_data, pg_read_all_settings, pg_read_all_stats, pg_signal_backend, pg_stat_scan_tables: grant privileges on individual tables instead"
                        rule: >-
                          self.all(r, r != 'postgres' && !r.matches('^(domicile|rights-|drill-)') &&
                          (!r.startsWith('pg_') || r in ['pg_checkpoint', 'pg_maintain', 'pg_monitor',
                          'pg_read_all_data', 'pg_read_all_settings', 'pg_read_all_stats', 'pg_signal_backend',
                          'pg_stat_scan_tables']))
                    name:
                      description: >-
                        Name of the role. Its credentials are in the Secret `STORE-role-NAME`, where
                        NAME is the role name with underscores replaced by hyphens.
                      maxLength: 63
                      minLength: 1
                      type: string
                      x-kubernetes-validations:
                      - message: >-
                          the name must contain only lowercase letters, digits, '_' and '-', must start
                          with a letter, and must end with a letter or digit
                        rule: self.matches('^[a-z]([-a-z0-9_]*[a-z0-9])?$')
                      - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                        rule: "!self.contains('\\uFFFD')"
                    passwordSecretRef:
                      description: >-
                        Reference to a Secret with the role's password. If unset, the operator
                        generates a password. The Secret `STORE-role-NAME` is updated within a minute of a
                        password change.
                      properties:
                        key:
                          description: Key in the Secret under which the password is stored. Defaults to `password`.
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
                      - name
                      type: object
                    privileges:
                      description: A predefined set of privileges.
                      enum:
                      - Administrator
                      type: string
                  required:
                  - name
                  type: object
                  x-kubernetes-validations:
                  - fieldPath: .name
                    message: "the role name is reserved by PostgreSQL or Domicile: choose a different name"
                    rule: self.name != 'postgres' && !self.name.matches('^(pg_|domicile|rights-|drill-)')
                maxItems: 64
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
                x-kubernetes-validations:
                - message: "two role names differ only in '-' and '_', so they would share a Secret: rename one of them"
                  rule: >-
                    self.all(a, self.exists_one(b, a.name.replace('_', '-') == b.name.replace('_',
                    '-')))
              secretMetadata:
                description: >-
                  Labels and annotations for the connection Secrets, such as `STORE-app`. Secrets
                  with private keys do not get them.
                properties:
                  annotations:
                    additionalProperties:
                      maxLength: 1024
                      type: string
                      x-kubernetes-validations:
                      - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                        rule: "!self.contains('\\uFFFD')"
                    description: Annotations to add, at most 16. Removing an entry removes it from the objects.
                    maxProperties: 16
                    type: object
                    x-kubernetes-validations:
                    - message: "invalid key: use a name of at most 63 characters with an optional DNS prefix, for example example.com/team"
                      rule: >-
                        self.all(k,
                        k.matches('^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'))
                    - message: "Domicile or Kubernetes manages the keys domicile.dev/*, topology.kubernetes.io/*, pod-template-hash, cluster-autoscaler.kubernetes.io/safe-to-evict*, app.kubernetes.io/managed-by and app.kubernetes.io/component: remove them"
                      rule: "!self.exists(k, k.startsWith('domicile.dev/') || k.startsWith('cluster-autoscaler.kubernetes.io/safe-to-evict') || k.startsWith('topology.kubernetes.io/') || k in ['pod-template-hash', 'app.kubernetes.io/managed-by', 'app.kubernetes.io/component'])"
                  labels:
                    additionalProperties:
                      maxLength: 63
                      pattern: ^(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?$
                      type: string
                    description: Labels to add, at most 16. Removing an entry removes it from the objects.
                    maxProperties: 16
                    type: object
                    x-kubernetes-validations:
                    - message: "invalid key: use a name of at most 63 characters with an optional DNS prefix, for example example.com/team"
                      rule: >-
                        self.all(k,
                        k.matches('^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'))
                    - message: "Domicile or Kubernetes manages the keys domicile.dev/*, topology.kubernetes.io/*, pod-template-hash, cluster-autoscaler.kubernetes.io/safe-to-evict*, app.kubernetes.io/managed-by and app.kubernetes.io/component: remove them"
                      rule: "!self.exists(k, k.startsWith('domicile.dev/') || k.startsWith('cluster-autoscaler.kubernetes.io/safe-to-evict') || k.startsWith('topology.kubernetes.io/') || k in ['pod-template-hash', 'app.kubernetes.io/managed-by', 'app.kubernetes.io/component'])"
                type: object
              serviceAccount:
                description: >-
                  Settings for the ServiceAccount of the instance pods, which gives them a cloud
                  identity for backups, restores and the witness.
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
              sharedSecretRef:
                description: >-
                  Reference to the Secret that all Kubernetes clusters of a multi-cluster store
                  share. It holds the store's certificate authority (CA) and the key from which
                  passwords are derived, and must be identical in every cluster. Generate it with
                  `kubectl domicile shared-secret`. Required if `clusters` has more than one entry.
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
              storage:
                description: Persistent storage for each instance.
                properties:
                  growTo:
                    description: >-
                      Upper limit for automatic volume expansion, for example `200Gi`. If set, the
                      operator expands the volumes before they fill up, without modifying `size`. Must be
                      at least `size`. If unset, volumes are not expanded automatically.
                    maxLength: 32
                    x-kubernetes-int-or-string: true
                    x-kubernetes-validations:
                    - message: "the volume size must be a valid quantity of at least 1Mi: include the unit, as in 10Gi or 1Ti (10 means 10 bytes, and GB is not a valid unit)"
                      rule: >-
                        isQuantity(string(self)) && (quantity(string(self)).compareTo(quantity('1Mi'))
                        >= 0)
                  size:
                    description: >-
                      Size of each instance's volume, for example `10Gi`. Increasing it expands the
                      volumes online if their StorageClass sets `allowVolumeExpansion`; the
                      `Provisioned` condition reports the progress. Volumes cannot shrink.
                    maxLength: 32
                    x-kubernetes-int-or-string: true
                    x-kubernetes-validations:
                    - message: "the volume size must be a valid quantity of at least 1Mi: include the unit, as in 10Gi or 1Ti (10 means 10 bytes, and GB is not a valid unit)"
                      rule: >-
                        isQuantity(string(self)) && (quantity(string(self)).compareTo(quantity('1Mi'))
                        >= 0)
                  storageClassName:
                    description: >-
                      Name of the StorageClass for the instances' volumes. It should use the binding
                      mode `WaitForFirstConsumer`, so that each volume is provisioned in a region where
                      its instance is permitted. A change applies only to new volumes. Defaults to the
                      cluster's default StorageClass.
                    maxLength: 253
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: save it as UTF-8 (not \"ANSI\") and apply it again"
                      rule: "!self.contains('\\uFFFD')"
                required:
                - size
                type: object
                x-kubernetes-validations:
                - fieldPath: .growTo
                  message: "growTo must not be less than size: increase growTo, or remove it"
                  rule: "!has(self.growTo) || !isQuantity(string(self.size)) || !isQuantity(string(self.growTo)) || quantity(string(self.growTo)).compareTo(quantity(string(self.size))) >= 0"
              tolerations:
                description: >-
                  Tolerations for the instance, pooler and restore test pods. They never override
                  the residency policy.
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
              witness:
                description: "Quorum witness for a multi-cluster store: a bucket that holds failover votes and no database data. If two clusters each run half of the instances, the witness lets one continue when the other is lost. The bucket can be located anywhere except in the regions of those clusters."
                properties:
                  azureBlob:
                    description: >-
                      Azure Blob Storage container that holds the witness's votes. Use the same
                      container and prefix in every cluster.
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
                  gcs:
                    description: >-
                      Google Cloud Storage bucket that holds the witness's votes. Use the same bucket
                      and prefix in every cluster.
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
                  s3:
                    description: >-
                      S3 bucket that holds the witness's votes. Use the same bucket and prefix in
                      every cluster. The object store must support conditional writes (`If-Match`), which
                      Domicile verifies.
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
                type: object
                x-kubernetes-validations:
                - message: "a witness needs exactly one bucket: set s3, gcs or azureBlob"
                  rule: "[has(self.s3), has(self.gcs), has(self.azureBlob)].exists_one(set, set)"
            required:
            - residencyPolicyRef
            - storage
            type: object
            x-kubernetes-validations:
            - fieldPath: .placement
              message: "exactly one of spec.placement and spec.clusters must be set: use spec.placement for a single Kubernetes cluster, or spec.clusters with a placement for each cluster"
              rule: has(self.placement) != has(self.clusters)
            - fieldPath: .clusters
              message: "a multi-cluster store requires an address for each cluster and a shared CA: set address in every entry of spec.clusters, and set spec.sharedSecretRef to a Secret generated by `kubectl domicile shared-secret`"
              rule: "!has(self.clusters) || size(self.clusters) == 1 || (has(self.sharedSecretRef) && self.clusters.all(c, has(c.address)))"
            - message: "spec.import cannot be combined with spec.restore or with several clusters: import into one cluster, remove spec.import, and then add the others"
              rule: "!has(self.__import__) || (!has(self.restore) && (!has(self.clusters) || size(self.clusters) == 1))"
            - fieldPath: .clusters
              message: "two clusters have the same firstInstance (the default is 1): set a different value for each cluster"
              rule: "!has(self.clusters) || self.clusters.all(a, self.clusters.exists_one(b, (has(a.firstInstance) ? a.firstInstance : 1) == (has(b.firstInstance) ? b.firstInstance : 1)))"
            - fieldPath: .clusters
              message: "firstInstance cannot be changed for an existing cluster: restore its previous value"
              rule: "!has(self.clusters) || !has(oldSelf.clusters) || self.clusters.all(a, oldSelf.clusters.all(b, a.name != b.name || (has(a.firstInstance) ? a.firstInstance : 1) == (has(b.firstInstance) ? b.firstInstance : 1)))"
            - fieldPath: .witness
              message: "spec.witness applies only to multi-cluster stores: remove it, because a single-cluster store uses the Kubernetes API server as its witness"
              rule: "!has(self.witness) || (has(self.clusters) && size(self.clusters) > 1)"
            - fieldPath: .placement
              message: "a store can have at most 9 instances in total: reduce the number of instances in the placement"
              rule: "(has(self.placement) ? self.placement.map(p, p.instances).sum() : 0) + (has(self.clusters) ? self.clusters.map(c, c.placement.map(p, p.instances).sum()).sum() : 0) <= 9"
            - fieldPath: .durability
              message: "durability Required needs at least 2 instances, because each commit must be confirmed by a standby: add an instance, or set spec.durability to Preferred"
              rule: "self.durability != 'Required' || (has(self.placement) ? self.placement.map(p, p.instances).sum() : 0) + (has(self.clusters) ? self.clusters.map(c, c.placement.map(p, p.instances).sum()).sum() : 0) != 1"
            - fieldPath: .databases
              message: "an entry in spec.databases has the same name as the application database (spec.database.name): rename the entry, or remove it and list its extensions in spec.database.extensions"
              rule: "!has(self.databases) || self.databases.all(d, d.name != self.database.name)"
            - fieldPath: .roles
              message: "an entry in spec.roles has the same name as the application role (spec.database.owner): rename the entry, or remove it and connect with the store's application Secret (STORE-app)"
              rule: "!has(self.roles) || self.roles.all(r, r.name != self.database.owner)"
            - fieldPath: .databases
              message: "an entry in spec.databases has an owner that is not declared: add the role to spec.roles, or use the role in spec.database.owner"
              rule: "!has(self.databases) || self.databases.all(d, !has(d.owner) || d.owner == self.database.owner || (has(self.roles) && self.roles.exists(r, r.name == d.owner)))"
          status:
            description: Observed state of the store, written by the operator and the instances.
            properties:
              backup:
                description: Status of base backups, WAL archiving and restore tests. Set by the operator.
                properties:
                  archive:
                    description: >-
                      Identity under which the store writes to the bucket. Set if the store spans
                      several Kubernetes clusters or used to, because its UID differs in each cluster.
                      Defaults to the store's own UID and creation time.
                    properties:
                      createdAt:
                        description: Creation time of the store in that cluster.
                        format: date-time
                        type: string
                      id:
                        description: >-
                          UID of the store in the cluster that started the archive. It is part of the
                          folder names in the bucket.
                        maxLength: 64
                        minLength: 1
                        type: string
                    required:
                    - id
                    type: object
                  backups:
                    description: Completed base backups, newest first. At most 32 are listed.
                    items:
                      description: A completed base backup.
                      properties:
                        bytes:
                          description: Size of the base backup in the bucket, in bytes.
                          format: int64
                          minimum: 0
                          type: integer
                        finishedAt:
                          description: >-
                            Time at which the base backup completed, which is the earliest recovery target
                            that it supports.
                          format: date-time
                          type: string
                        id:
                          description: "ID of the base backup: the UTC time at which it was requested, for example `20261122T020000Z`."
                          maxLength: 32
                          minLength: 1
                          type: string
                      required:
                      - bytes
                      - finishedAt
                      - id
                      type: object
                    maxItems: 32
                    type: array
                    x-kubernetes-list-type: atomic
                  earliest:
                    description: Earliest time that can be used as a recovery target.
                    format: date-time
                    type: string
                  lastDrill:
                    description: Result of the most recent restore test.
                    properties:
                      finishedAt:
                        description: Time at which the restore test finished.
                        format: date-time
                        type: string
                      lostSeconds:
                        description: >-
                          Potential data loss in seconds, for comparison with your recovery point
                          objective (RPO). It is measured when the tested base backup is taken. For example, 8
                          means that losing all instances at that moment would have lost the last 8 seconds of
                          commits.
                        format: int64
                        minimum: 0
                        type: integer
                      message:
                        description: Explanation of why the restore test failed, with the remedy.
                        maxLength: 1024
                        type: string
                      passed:
                        description: "Whether the restore test passed: the restore completed, every query in `spec.backup.drill.checks` returned true, and the restored database contained no data of erased data subjects."
                        type: boolean
                      record:
                        description: Details and timings of the restore that the test performed.
                        properties:
                          backup:
                            description: ID of the base backup from which the restore started.
                            maxLength: 32
                            minLength: 1
                            type: string
                          eraseSeconds:
                            description: Time in seconds spent re-applying erasures.
                            format: int64
                            minimum: 0
                            type: integer
                          erased:
                            description: >-
                              Number of previously erased data subjects that the restore found in the
                              recovered data and erased again.
                            format: int64
                            minimum: 0
                            type: integer
                          fetchSeconds:
                            description: Time in seconds spent downloading and unpacking the base backup.
                            format: int64
                            minimum: 0
                            type: integer
                          finishedAt:
                            description: Time at which the restore finished.
                            format: date-time
                            type: string
                          lastCommit:
                            description: Time of the last commit that was recovered.
                            format: date-time
                            type: string
                          left:
                            description: >-
                              Number of erased data subjects whose data was still present after the restore
                              re-applied the erasures. The store accepts connections only if this is 0.
                            format: int64
                            minimum: 0
                            type: integer
                          listed:
                            description: >-
                              Number of erasures in the bucket's erasure journal that the restored data did
                              not yet include.
                            format: int64
                            minimum: 0
                            type: integer
                          lsn:
                            description: WAL position (log sequence number) up to which WAL was replayed.
                            maxLength: 17
                            minLength: 3
                            type: string
                          replaySeconds:
                            description: Time in seconds spent replaying WAL.
                            format: int64
                            minimum: 0
                            type: integer
                          skippedEntries:
                            description: >-
                              Number of erasure journal entries that the restore did not replay because of
                              `spec.restore.skipJournalEntries`.
                            format: int64
                            minimum: 0
                            type: integer
                          skippedRules:
                            description: >-
                              Tables in which the restore did not re-apply erasures, so rows of erased data
                              subjects may remain. The restore skips an erasure rule that joins unrelated keys,
                              such as `address.id` and `customer.id`, because the rule would erase other
                              people's rows. It also skips the rules that depend on a skipped rule. At most 8 tables
                              are listed; the restore's logs list all of them, with the reasons.
                            items:
                              maxLength: 140
                              minLength: 1
                              type: string
                            maxItems: 8
                            type: array
                            x-kubernetes-list-type: atomic
                          store:
                            description: Source store of the backup, as `NAMESPACE/NAME`.
                            maxLength: 127
                            minLength: 1
                            type: string
                          unkeyedTables:
                            description: >-
                              Tables in which the restore could find erased data subjects only by a value
                              that can change, such as an email address. Rows that had another value at the
                              recovery target may remain. At most 8 tables are listed; the restore's logs list all of
                              them.
                            items:
                              maxLength: 140
                              minLength: 1
                              type: string
                            maxItems: 8
                            type: array
                            x-kubernetes-list-type: atomic
                        required:
                        - backup
                        - eraseSeconds
                        - erased
                        - fetchSeconds
                        - finishedAt
                        - left
                        - listed
                        - lsn
                        - replaySeconds
                        - store
                        type: object
                    required:
                    - finishedAt
                    - passed
                    type: object
                  latest:
                    description: >-
                      Latest time that can be used as a recovery target. New commits reach the bucket
                      within seconds, but this field can take a few minutes to reflect them.
                    format: date-time
                    type: string
                  majorVersion:
                    description: >-
                      PostgreSQL major version that a restore to `latest` needs. Unset while the
                      store's current version has no base backup.
                    format: int32
                    minimum: 0
                    type: integer
                  message:
                    description: >-
                      Human-readable description of the problem in `reason`, with its remedy. If
                      `reason` is unset, the message is informational.
                    maxLength: 1024
                    type: string
                  readableSince:
                    description: >-
                      Time before which nothing that the store has uploaded can still be read,
                      because the keys have been destroyed.
                    format: date-time
                    type: string
                  reason:
                    description: >-
                      Machine-readable reason for the current backup or restore problem, such as
                      `LogGap`. Unset if there is no problem.
                    maxLength: 64
                    minLength: 1
                    pattern: ^[A-Z][A-Za-z]*$
                    type: string
                  region:
                    description: Region of the bucket to which the instances were last told to upload.
                    maxLength: 63
                    type: string
                  spans:
                    description: >-
                      Time ranges within which point-in-time recovery is possible, newest first. At
                      most 32 are listed. There is more than one range if the store was recreated or
                      restored under the same name, or if the WAL archive has a gap.
                    items:
                      description: A time range within which point-in-time recovery is possible.
                      properties:
                        from:
                          description: Earliest recovery target in this range.
                          format: date-time
                          type: string
                        to:
                          description: Latest recovery target in this range, accurate to a few minutes.
                          format: date-time
                          type: string
                      required:
                      - from
                      - to
                      type: object
                    maxItems: 32
                    type: array
                    x-kubernetes-list-type: atomic
                  wanted:
                    description: >-
                      The base backup that the operator has currently requested, and the instance
                      that takes it.
                    properties:
                      id:
                        description: "ID of the base backup: the UTC time at which the operator requested it, for example `20261122T020000Z`."
                        maxLength: 32
                        minLength: 1
                        pattern: ^[0-9]{8}T[0-9]{6}Z$
                        type: string
                      instance:
                        description: Name of the instance that takes the base backup.
                        maxLength: 63
                        minLength: 1
                        type: string
                    required:
                    - id
                    - instance
                    type: object
                type: object
                x-kubernetes-map-type: atomic
              conditions:
                description: "Conditions of the store. `Ready`: the store matches its spec. `Reconciling`: the operator is applying the spec. `Stalled`: manual intervention is required. `Available`: the primary accepts writes, and commits are not blocked by a missing standby. `Resident`: the residency policy permits the location of every data copy. `Durable`: acknowledged commits survive the loss of an instance. `FaultTolerant`: the instances are placed so that the store keeps accepting writes after the loss of any one node or zone. `Attested`: the latest residency attestation is signed and stored in the ConfigMap `STORE-attestations`. `Certified`: the instance certificates are valid and not about to expire. `Provisioned`: the volumes match `spec.storage`. `BackedUp`: point-in-time recovery is possible for the last `spec.backup.keepDays` days. `Declared`: the databases, roles and extensions in the spec exist. `PoolsFit`: the connection pools fit within `max_connections`. `Hardened`: no known vulnerability or privilege weakens the store's access boundaries. `Imported`: the import in `spec.import` is complete. Multi-cluster stores also have these conditions. `ClustersAgree`: all Kubernetes clusters have the same release and store-wide settings. `KeysReplicated`: at least two clusters hold each encryption key. `KeysDestroyed`: every cluster has deleted the expired keys."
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
              configuration:
                description: >-
                  Failover configuration that the instances have agreed on. It lists the voters,
                  the synchronous standbys, and the instances that can be promoted. Reported by the
                  primary. If the primary is in another Kubernetes cluster, a local instance that
                  is in contact with the primary reports it.
                properties:
                  acks:
                    default: 0
                    description: >-
                      Number of `syncMembers` that must flush a commit before it is acknowledged. If
                      fewer are available, commits block.
                    format: int32
                    minimum: 0
                    type: integer
                  mayBePrimary:
                    description: >-
                      Voters that can be promoted because the residency policy permits a primary in
                      their region.
                    items:
                      maxLength: 128
                      minLength: 1
                      type: string
                    maxItems: 32
                    type: array
                    x-kubernetes-list-type: set
                  primary:
                    description: >-
                      The primary in this election term, as its instance name and volume ID, for
                      example `consumers-2/k3x9`.
                    maxLength: 128
                    type: string
                  syncMembers:
                    description: Voters that count toward the synchronous replication quorum.
                    items:
                      maxLength: 128
                      minLength: 1
                      type: string
                    maxItems: 32
                    type: array
                    x-kubernetes-list-type: set
                  term:
                    description: >-
                      Election term in which this configuration was agreed. The term is a number that
                      increases with every election, and each term has at most one primary.
                    format: int64
                    minimum: 0
                    type: integer
                  version:
                    default: 0
                    description: >-
                      Version of this configuration. It increases each time that the configuration
                      changes within one election term, for example when a voter is added.
                    format: int64
                    minimum: 0
                    type: integer
                  voters:
                    description: >-
                      Members that vote in failover elections, including the witness. An instance is
                      listed as `INSTANCE/VOLUME-ID`, for example `consumers-2/k3x9`.
                    items:
                      maxLength: 128
                      minLength: 1
                      type: string
                    maxItems: 32
                    type: array
                    x-kubernetes-list-type: set
                  witness:
                    description: >-
                      The witness, a voter that holds no data. Unset if the configuration has no
                      witness.
                    maxLength: 128
                    type: string
                required:
                - term
                type: object
                x-kubernetes-map-type: atomic
              drills:
                description: >-
                  Names of the temporary databases that running failover drills need in this
                  store. The operator writes the list. The primary creates each database and drops it
                  when its name is removed from the list.
                items:
                  maxLength: 63
                  pattern: ^drill-[0-9a-f]{8}$
                  type: string
                maxItems: 4
                type: array
                x-kubernetes-list-type: set
              elsewhere:
                description: >-
                  Last known status of the instances in the other Kubernetes clusters of a
                  multi-cluster store. Reported by an instance in this cluster.
                items:
                  description: Last known status of an instance in another Kubernetes cluster.
                  properties:
                    archiveTrouble:
                      description: >-
                        Error that currently prevents WAL archiving to the backup bucket. Set only for
                        the primary.
                      maxLength: 512
                      type: string
                    commitsWait:
                      description: >-
                        Whether commits are blocked until a missing synchronous standby returns. Set
                        for the primary only.
                      type: boolean
                    declared:
                      description: >-
                        Fingerprint of the declared databases, roles and extensions, as the primary
                        last applied them from the spec. Set for the primary only.
                      maxLength: 64
                      type: string
                    durable:
                      description: >-
                        Whether commits are currently replicated synchronously to enough standbys. Set
                        for the primary only.
                      type: boolean
                    featureLevel:
                      description: >-
                        Number that identifies which features the remote instance's Domicile release
                        supports.
                      format: int32
                      minimum: 0
                      type: integer
                    name:
                      description: Name of the remote instance, as listed in `status.instances` in its own cluster.
                      maxLength: 63
                      minLength: 1
                      type: string
                    ready:
                      description: >-
                        Whether the remote instance is ready. A primary is ready when it serves
                        clients. A standby is ready when it streams WAL from the primary.
                      type: boolean
                    recordsErasures:
                      description: True if the instance has the public key for the erasure journal.
                      type: boolean
                    region:
                      description: Region in which the remote instance is placed.
                      maxLength: 63
                      type: string
                    restoreId:
                      description: Identifier of the restore from which the remote instance's data originates.
                      maxLength: 32
                      type: string
                    role:
                      description: "Current role of the instance: `Primary`, `Standby`, `Starting` (not serving), or `Failed` (needs manual intervention)."
                      enum:
                      - Starting
                      - Primary
                      - Standby
                      - Failed
                      type: string
                    sharedSecret:
                      description: >-
                        Fingerprint of the remote cluster's copy of the Secret in
                        `spec.sharedSecretRef`, used to detect a mismatch between clusters.
                      maxLength: 64
                      type: string
                    systemIdentifier:
                      description: PostgreSQL system identifier of the remote instance's data directory.
                      maxLength: 32
                      type: string
                    term:
                      description: >-
                        Election term of the latest failover configuration (`status.configuration`)
                        that the remote instance has received.
                      format: int64
                      minimum: 0
                      type: integer
                    upgrade:
                      description: Progress of a major version upgrade on the remote instance.
                      properties:
                        blockers:
                          description: Problems that stop the upgrade.
                          items:
                            maxLength: 1024
                            type: string
                          maxItems: 48
                          type: array
                          x-kubernetes-list-type: atomic
                        estimatedDowntimeSeconds:
                          description: >-
                            Seconds for which the store will be unavailable, as estimated from the
                            rehearsal.
                          format: int64
                          minimum: 0
                          type: integer
                        message:
                          description: Human-readable description of the phase.
                          maxLength: 1024
                          type: string
                        mode:
                          description: Mode in the spec that the instance has read.
                          enum:
                          - Check
                          - Apply
                          type: string
                        phase:
                          description: Current phase. The primary's phase is the reason of the `Upgraded` condition.
                          enum:
                          - Installed
                          - Checking
                          - Blocked
                          - Checked
                          - Waiting
                          - Upgrading
                          - Finishing
                          - Completed
                          - Failed
                          type: string
                        toVersion:
                          description: Major version of the instance's image.
                          format: int32
                          minimum: 0
                          type: integer
                      required:
                      - message
                      - mode
                      - phase
                      - toVersion
                      type: object
                      x-kubernetes-map-type: atomic
                    volumeFull:
                      description: Whether the remote instance's volume is full, so that writes to it fail.
                      type: boolean
                    volumeWanted:
                      description: >-
                        Size of the primary's volume, or the size requested for it if it is being
                        expanded. The volumes of all other instances are expanded to this size. Set for the
                        primary only.
                      maxLength: 32
                      type: string
                    witnessSilent:
                      description: Whether the witness bucket is currently unreachable from the remote instance.
                      type: boolean
                  required:
                  - name
                  type: object
                maxItems: 32
                type: array
                x-kubernetes-list-type: atomic
              importedAt:
                description: >-
                  Time by which an import had opened the store. No earlier time can be used as a
                  recovery target. Set by the operator.
                format: date-time
                type: string
              instances:
                description: Status of each instance in this Kubernetes cluster.
                items:
                  description: >-
                    Status of one PostgreSQL instance. The operator sets its placement, and the
                    instance reports its own state.
                  properties:
                    address:
                      description: >-
                        IP address at which the other instances reach this instance. Reported by the
                        instance.
                      maxLength: 45
                      type: string
                    archiveTrouble:
                      description: >-
                        Error that currently prevents WAL archiving to the backup bucket. Reported by
                        the primary.
                      maxLength: 512
                      type: string
                    backupProgress:
                      description: >-
                        Progress of the base backup that the instance is taking, with the estimated
                        time remaining. Reported by the instance.
                      maxLength: 128
                      type: string
                    cleanedBefore:
                      description: >-
                        Time before which all erased data has been cleaned from the instances' files.
                        Reported by the primary, once its cleanup has run for six to seven hours without a
                        problem.
                      format: date-time
                      type: string
                    commitsWait:
                      description: >-
                        Whether commits are blocked until a missing synchronous standby returns.
                        Reported by the primary only.
                      type: boolean
                    configuration:
                      description: >-
                        Latest failover configuration that the instance has received, because a primary
                        that steps down withdraws `status.configuration`. Reported by the instance, and
                        only with `noPrimary` or while it shuts down.
                      properties:
                        acks:
                          default: 0
                          description: >-
                            Number of `syncMembers` that must flush a commit before it is acknowledged. If
                            fewer are available, commits block.
                          format: int32
                          minimum: 0
                          type: integer
                        mayBePrimary:
                          description: >-
                            Voters that can be promoted because the residency policy permits a primary in
                            their region.
                          items:
                            maxLength: 128
                            minLength: 1
                            type: string
                          maxItems: 32
                          type: array
                          x-kubernetes-list-type: set
                        primary:
                          description: >-
                            The primary in this election term, as its instance name and volume ID, for
                            example `consumers-2/k3x9`.
                          maxLength: 128
                          type: string
                        syncMembers:
                          description: Voters that count toward the synchronous replication quorum.
                          items:
                            maxLength: 128
                            minLength: 1
                            type: string
                          maxItems: 32
                          type: array
                          x-kubernetes-list-type: set
                        term:
                          description: >-
                            Election term in which this configuration was agreed. The term is a number that
                            increases with every election, and each term has at most one primary.
                          format: int64
                          minimum: 0
                          type: integer
                        version:
                          default: 0
                          description: >-
                            Version of this configuration. It increases each time that the configuration
                            changes within one election term, for example when a voter is added.
                          format: int64
                          minimum: 0
                          type: integer
                        voters:
                          description: >-
                            Members that vote in failover elections, including the witness. An instance is
                            listed as `INSTANCE/VOLUME-ID`, for example `consumers-2/k3x9`.
                          items:
                            maxLength: 128
                            minLength: 1
                            type: string
                          maxItems: 32
                          type: array
                          x-kubernetes-list-type: set
                        witness:
                          description: >-
                            The witness, a voter that holds no data. Unset if the configuration has no
                            witness.
                          maxLength: 128
                          type: string
                      required:
                      - term
                      type: object
                      x-kubernetes-map-type: atomic
                    declared:
                      description: >-
                        Fingerprint of the declared databases, roles and extensions, as the primary
                        last applied them from the spec. Reported by the primary.
                      maxLength: 64
                      type: string
                    declaredTroubles:
                      description: >-
                        Errors that occurred while creating the declared databases, roles and
                        extensions. Each error states its cause and remedy. Reported by the primary.
                      items:
                        maxLength: 512
                        type: string
                      maxItems: 32
                      type: array
                      x-kubernetes-list-type: atomic
                    disk:
                      description: >-
                        Fingerprint of the disk that backs the instance's volume, used to detect a
                        volume that was restored from a snapshot. Set by the operator, for multi-cluster
                        stores only.
                      maxLength: 64
                      type: string
                    drills:
                      description: >-
                        Temporary databases of failover drills that currently exist, each with a role
                        of the same name. Reported by the primary. The list may be incomplete while the
                        primary is not ready.
                      items:
                        maxLength: 63
                        type: string
                      maxItems: 16
                      type: array
                      x-kubernetes-list-type: atomic
                    durable:
                      description: >-
                        Whether commits are currently replicated synchronously to enough standbys.
                        Reported by the primary only.
                      type: boolean
                    failedBackup:
                      description: >-
                        The most recent base backup that failed on this instance. Reported by the
                        instance.
                      properties:
                        id:
                          description: "ID of the failed base backup: the UTC time at which it was requested, for example `20261122T020000Z`."
                          maxLength: 32
                          minLength: 1
                          type: string
                        message:
                          description: Error message that explains why the base backup failed.
                          maxLength: 512
                          type: string
                      required:
                      - id
                      - message
                      type: object
                      x-kubernetes-map-type: atomic
                    failoverSlots:
                      description: >-
                        Number of logical replication slots on this instance that have the `failover`
                        option (PostgreSQL 17 and later). On a standby, only slots that are synchronized
                        and would survive a promotion are counted. Reported by the instance.
                      format: int32
                      minimum: 0
                      type: integer
                    featureLevel:
                      description: >-
                        Number that identifies which features the instance's Domicile release supports.
                        Unset for a release that supports only replication and failover across clusters.
                        Reported by the instance.
                      format: int32
                      minimum: 0
                      type: integer
                    fenced:
                      description: >-
                        Whether the instance has stopped PostgreSQL because the annotation
                        `domicile.dev/fence` lists it. Reported by the instance.
                      type: boolean
                    id:
                      description: >-
                        Identifier of the data on the instance's volume. It changes when the volume is
                        lost or replaced. Reported by the instance.
                      maxLength: 63
                      type: string
                    import:
                      description: Progress of the import in `spec.import`. Reported by the primary.
                      properties:
                        blockers:
                          description: Problems that stop the import, each with its remedy.
                          items:
                            maxLength: 1024
                            type: string
                          maxItems: 48
                          type: array
                          x-kubernetes-list-type: atomic
                        differences:
                          description: >-
                            Ways in which the store will differ from the source. Review them before the
                            cutover.
                          items:
                            maxLength: 1024
                            type: string
                          maxItems: 48
                          type: array
                          x-kubernetes-list-type: atomic
                        lagSeconds:
                          description: Whole seconds by which the store is behind the source, in an online import.
                          format: int64
                          minimum: 0
                          type: integer
                        message:
                          description: Human-readable description of the current activity, and of the last error.
                          maxLength: 1024
                          type: string
                        phase:
                          description: Current phase, which is also the reason of the `Imported` condition.
                          enum:
                          - Checking
                          - Blocked
                          - Checked
                          - Copying
                          - Synchronizing
                          - Synchronized
                          - CuttingOver
                          - Verifying
                          - Releasing
                          - Completed
                          - Unverified
                          - Mismatch
                          - Canceled
                          type: string
                        retainedWalBytes:
                          description: Bytes of WAL that the source retains for an online import.
                          format: int64
                          minimum: 0
                          type: integer
                      required:
                      - message
                      - phase
                      type: object
                      x-kubernetes-map-type: atomic
                    leaving:
                      description: >-
                        Whether the instance is being removed from the store. Before its removal, the
                        instance stops being a voter. If it is the primary, it also performs a switchover.
                        Set by the operator.
                      type: boolean
                    ledgerSchema:
                      description: >-
                        Version to which the instance's Domicile release migrates the schemas of
                        ledgers. Reported by the instance.
                      format: int32
                      minimum: 0
                      type: integer
                    leftDatabases:
                      description: >-
                        Databases that were removed from `spec.databases` but still exist and are no
                        longer managed. Reported by the primary.
                      items:
                        maxLength: 63
                        type: string
                      maxItems: 64
                      type: array
                      x-kubernetes-list-type: atomic
                    logicalSlots:
                      description: >-
                        Number of usable logical replication slots on this instance. Unset if there are
                        none. Reported by the instance.
                      format: int32
                      minimum: 0
                      type: integer
                    mayBePrimary:
                      description: "Whether the instance can be promoted: its location is verified, and the residency policy permits a primary there. Set by the operator."
                      type: boolean
                    message:
                      description: >-
                        Human-readable description of the instance's current activity or error.
                        Contains no personal data. Reported by the instance.
                      maxLength: 512
                      type: string
                    name:
                      description: >-
                        Name of the instance, which is also the name of its pod, PersistentVolumeClaim
                        and Service.
                      maxLength: 63
                      minLength: 1
                      type: string
                    noPrimary:
                      description: >-
                        Whether the instance has no contact with a primary and is not the primary
                        itself. Reported by the instance.
                      type: boolean
                    node:
                      description: Node on which the instance runs. Set by the operator.
                      maxLength: 253
                      type: string
                    parameters:
                      description: >-
                        Fingerprint of the `spec.postgres.parameters` that PostgreSQL last loaded.
                        Empty if PostgreSQL failed to start with the requested parameters and runs with
                        different ones. Reported by the instance.
                      maxLength: 64
                      type: string
                    parametersTrouble:
                      description: >-
                        Error message about entries of `spec.postgres.parameters` that cannot take
                        effect until you intervene. Reported by the instance.
                      maxLength: 512
                      type: string
                    pendingDecrease:
                      description: >-
                        Whether a parameter such as `max_connections` stays higher than requested until
                        the primary has restarted with the lower value. Reported by the instance.
                      type: boolean
                    pendingRestart:
                      description: >-
                        Whether a changed parameter requires a PostgreSQL restart to take effect.
                        Reported by the instance.
                      type: boolean
                    poolerVersion:
                      description: >-
                        Oldest PgBouncer version among the connection poolers that poll the instance,
                        such as `1.26.1`. Reported by the instance.
                      maxLength: 32
                      type: string
                    postgresVersion:
                      description: >-
                        PostgreSQL version that the instance runs, such as `17.6`. Reported by the
                        instance.
                      maxLength: 32
                      type: string
                    previousVersionUnusable:
                      description: >-
                        Whether the instance needs the PostgreSQL of `spec.postgres.upgrade.fromImage`,
                        which does not run in the pod's image. Reported by the instance.
                      type: boolean
                    ready:
                      description: >-
                        Whether the instance is ready. A primary is ready when it serves clients. A
                        standby is ready when it streams WAL from the primary. Reported by the instance.
                      type: boolean
                    rebuilding:
                      description: >-
                        Whether the instance's WAL does not count in the election, because a rewind or
                        clone from the last primary is unfinished. Reported by the instance, and only
                        with `noPrimary`.
                      type: boolean
                    recordsErasures:
                      description: >-
                        True if the instance has the public key for the erasure journal, from which a
                        restore re-applies erasures. An instance of a multi-cluster store with backups
                        needs the key to become eligible for promotion. Reported by the instance.
                      type: boolean
                    recovering:
                      description: "Whether the instance is working toward an end of an outage: it is starting, rewinding, cloning or fetching WAL without repeated failures, or is a primary whose commits wait for a standby that is catching up. Reported by the instance."
                      type: boolean
                    region:
                      description: Region in which the instance is placed. Set by the operator.
                      maxLength: 63
                      type: string
                    restoreId:
                      description: >-
                        Identifier of the restore from which the instance's data originates. Reported
                        by the instance.
                      maxLength: 32
                      type: string
                    rightsTroubles:
                      description: >-
                        Problems that prevent RightsWorkflow workers from erasing data in this store.
                        Reported by the primary.
                      items:
                        description: >-
                          A problem that prevents the workers of a RightsWorkflow from erasing data in
                          the store.
                        properties:
                          blocks:
                            default: false
                            description: >-
                              Whether the problem prevents all of the workflow's privacy requests from
                              completing until an administrator fixes it. If true, the workflow is not `Ready`. If
                              false, the problem delays only some privacy requests, such as those that need a
                              table that does not exist yet.
                            type: boolean
                          message:
                            description: >-
                              Human-readable description of the problem, with its cause and remedy. Contains
                              no personal data.
                            maxLength: 512
                            minLength: 1
                            type: string
                          workflow:
                            description: Name of the affected RightsWorkflow.
                            maxLength: 40
                            minLength: 1
                            type: string
                        required:
                        - message
                        - workflow
                        type: object
                      maxItems: 64
                      type: array
                      x-kubernetes-list-type: atomic
                    role:
                      description: "Current role of the instance: `Primary`, `Standby`, `Starting` (not serving), or `Failed` (needs manual intervention)."
                      enum:
                      - Starting
                      - Primary
                      - Standby
                      - Failed
                      type: string
                    runsPreviousVersion:
                      description: >-
                        Whether `postgresVersion` is that of `spec.postgres.upgrade.fromImage`, and not
                        of the pod's image. Reported by the instance.
                      type: boolean
                    securityFindings:
                      description: >-
                        Owners and privileges that expose an erasure journal or the superuser, each
                        with its remedy. Reported by the primary once it has checked the databases.
                      items:
                        maxLength: 512
                        type: string
                      maxItems: 8
                      type: array
                      x-kubernetes-list-type: atomic
                    sharedSecret:
                      description: >-
                        Fingerprint of this cluster's copy of the Secret in `spec.sharedSecretRef`,
                        used to detect a mismatch between clusters. Set by the operator.
                      maxLength: 64
                      type: string
                    signedBy:
                      description: >-
                        Key identifier of the certificate authority (CA) that signed the instance's
                        current certificate. Reported by the instance.
                      maxLength: 128
                      type: string
                    stale:
                      description: "Whether the instance's own report is out of date: it claims to be ready, but its pod is no longer ready. Set by the operator."
                      type: boolean
                    strangers:
                      description: >-
                        Unauthorized replication clients that connected to the instance within the last
                        minute. Reported by the instance, which disconnects them.
                      items:
                        maxLength: 512
                        type: string
                      maxItems: 4
                      type: array
                      x-kubernetes-list-type: atomic
                    systemIdentifier:
                      description: >-
                        PostgreSQL system identifier that the instance's data had before any major
                        version upgrade. Reported by the instance.
                      maxLength: 32
                      type: string
                    term:
                      description: >-
                        Election term of the latest failover configuration (`status.configuration`)
                        that the instance has received. Reported by the instance.
                      format: int64
                      minimum: 0
                      type: integer
                    trusts:
                      description: >-
                        Key identifiers of the certificate authorities (CAs) that the instance trusts.
                        Reported by the instance.
                      items:
                        maxLength: 128
                        type: string
                      maxItems: 8
                      type: array
                      x-kubernetes-list-type: atomic
                    upgrade:
                      description: Progress of the upgrade in `spec.postgres.upgrade`. Reported by the instance.
                      properties:
                        blockers:
                          description: Problems that stop the upgrade.
                          items:
                            maxLength: 1024
                            type: string
                          maxItems: 48
                          type: array
                          x-kubernetes-list-type: atomic
                        estimatedDowntimeSeconds:
                          description: >-
                            Seconds for which the store will be unavailable, as estimated from the
                            rehearsal.
                          format: int64
                          minimum: 0
                          type: integer
                        message:
                          description: Human-readable description of the phase.
                          maxLength: 1024
                          type: string
                        mode:
                          description: Mode in the spec that the instance has read.
                          enum:
                          - Check
                          - Apply
                          type: string
                        phase:
                          description: Current phase. The primary's phase is the reason of the `Upgraded` condition.
                          enum:
                          - Installed
                          - Checking
                          - Blocked
                          - Checked
                          - Waiting
                          - Upgrading
                          - Finishing
                          - Completed
                          - Failed
                          type: string
                        toVersion:
                          description: Major version of the instance's image.
                          format: int32
                          minimum: 0
                          type: integer
                      required:
                      - message
                      - mode
                      - phase
                      - toVersion
                      type: object
                      x-kubernetes-map-type: atomic
                    volumeFull:
                      description: >-
                        Whether the instance's volume is full, so that writes to it fail. Reported by
                        the instance.
                      type: boolean
                    volumeWanted:
                      description: >-
                        Size to which the volumes should be expanded because they are nearly full.
                        Reported by the primary if `spec.storage.growTo` is set.
                      maxLength: 32
                      type: string
                    voter:
                      description: >-
                        Whether the instance votes in failover elections, according to the latest
                        failover configuration that it has received. Reported by the instance.
                      type: boolean
                    witnessSilent:
                      description: >-
                        Whether the witness bucket is currently unreachable from this instance.
                        Reported by the instance.
                      type: boolean
                    zone:
                      description: Zone in which the instance is placed. Set by the operator.
                      maxLength: 63
                      type: string
                  required:
                  - name
                  type: object
                maxItems: 32
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
              keptVolumes:
                description: >-
                  Retained PersistentVolumeClaims (PVCs) of instances that were removed from the
                  store. Until you delete them, they keep their old data, including data that has
                  since been erased from the store.
                items:
                  maxLength: 63
                  minLength: 1
                  type: string
                maxItems: 64
                type: array
                x-kubernetes-list-type: atomic
              lastFailover:
                description: >-
                  Cause and timing of the most recent failover or switchover. Reported by the new
                  primary.
                properties:
                  detectedAt:
                    description: Time at which the previous primary was considered unavailable.
                    format: date-time
                    type: string
                  electedAt:
                    description: Time at which a majority of voters had accepted the new primary.
                    format: date-time
                    type: string
                  fencedAt:
                    description: "Time at which the previous primary was fenced: it could no longer acknowledge commits, because too many voters had disconnected from it."
                    format: date-time
                    type: string
                  lostLogicalSlots:
                    description: >-
                      Number of logical replication slots that the previous primary had and the new
                      primary lacks. Unset if none were lost.
                    format: int32
                    minimum: 0
                    type: integer
                  previousPrimary:
                    description: Name of the previous primary instance, if there was one.
                    maxLength: 63
                    type: string
                  primary:
                    description: Name of the instance that became the primary.
                    maxLength: 63
                    minLength: 1
                    type: string
                  promotedAt:
                    description: Time at which PostgreSQL on the new primary started to accept writes.
                    format: date-time
                    type: string
                  reason:
                    description: "Cause of the change of primary. `PrimarySilent`: the primary was unresponsive for `spec.failover.detectionSeconds`. `PrimaryDead`: the primary was observed to have stopped. `HandOver`: the primary initiated a switchover. `ByHand`: an administrator forced the promotion and accepted data loss. `Founding`: the store elected its first primary."
                    maxLength: 32
                    minLength: 1
                    pattern: ^[A-Z][A-Za-z]*$
                    type: string
                  routedAt:
                    description: Time at which the Service `STORE-rw` started to route to the new primary.
                    format: date-time
                    type: string
                  term:
                    description: Election term that started with this failover or switchover.
                    format: int64
                    minimum: 0
                    type: integer
                required:
                - primary
                - reason
                - term
                type: object
                x-kubernetes-map-type: atomic
              observedGeneration:
                description: The `metadata.generation` that this status is based on.
                format: int64
                minimum: 0
                type: integer
              primary:
                description: Name of the current primary instance.
                maxLength: 63
                type: string
              refusedImage:
                description: >-
                  Set if `spec.postgres.image` was rejected because it cannot run or upgrade the
                  store's data. The instances keep running their previous image.
                properties:
                  image:
                    description: The rejected image from `spec.postgres.image`.
                    maxLength: 512
                    type: string
                  instead:
                    description: Image that the instances run instead of the rejected one.
                    maxLength: 512
                    type: string
                  reason:
                    default: OtherMajorVersion
                    description: Why the image was rejected.
                    enum:
                    - OtherMajorVersion
                    - FromImageUnusable
                    - FromImageNotOlder
                    type: string
                  version:
                    description: PostgreSQL major version of the rejected image, or empty if it is unknown.
                    maxLength: 8
                    type: string
                required:
                - image
                - instead
                - version
                type: object
                x-kubernetes-map-type: atomic
              restoreId:
                description: >-
                  Random identifier of the restore that initialized the store, set together with
                  `systemIdentifier`. It distinguishes two restores of the same backup, which have
                  the same system identifier.
                maxLength: 32
                type: string
              restored:
                description: >-
                  Result of the restore that initialized this store, including the erasures that
                  were re-applied. Set by the operator.
                properties:
                  backup:
                    description: ID of the base backup from which the restore started.
                    maxLength: 32
                    minLength: 1
                    type: string
                  eraseSeconds:
                    description: Time in seconds spent re-applying erasures.
                    format: int64
                    minimum: 0
                    type: integer
                  erased:
                    description: >-
                      Number of previously erased data subjects that the restore found in the
                      recovered data and erased again.
                    format: int64
                    minimum: 0
                    type: integer
                  fetchSeconds:
                    description: Time in seconds spent downloading and unpacking the base backup.
                    format: int64
                    minimum: 0
                    type: integer
                  finishedAt:
                    description: Time at which the restore finished.
                    format: date-time
                    type: string
                  lastCommit:
                    description: Time of the last commit that was recovered.
                    format: date-time
                    type: string
                  left:
                    description: >-
                      Number of erased data subjects whose data was still present after the restore
                      re-applied the erasures. The store accepts connections only if this is 0.
                    format: int64
                    minimum: 0
                    type: integer
                  listed:
                    description: >-
                      Number of erasures in the bucket's erasure journal that the restored data did
                      not yet include.
                    format: int64
                    minimum: 0
                    type: integer
                  lsn:
                    description: WAL position (log sequence number) up to which WAL was replayed.
                    maxLength: 17
                    minLength: 3
                    type: string
                  replaySeconds:
                    description: Time in seconds spent replaying WAL.
                    format: int64
                    minimum: 0
                    type: integer
                  skippedEntries:
                    description: >-
                      Number of erasure journal entries that the restore did not replay because of
                      `spec.restore.skipJournalEntries`.
                    format: int64
                    minimum: 0
                    type: integer
                  skippedRules:
                    description: >-
                      Tables in which the restore did not re-apply erasures, so rows of erased data
                      subjects may remain. The restore skips an erasure rule that joins unrelated keys,
                      such as `address.id` and `customer.id`, because the rule would erase other
                      people's rows. It also skips the rules that depend on a skipped rule. At most 8 tables
                      are listed; the restore's logs list all of them, with the reasons.
                    items:
                      maxLength: 140
                      minLength: 1
                      type: string
                    maxItems: 8
                    type: array
                    x-kubernetes-list-type: atomic
                  store:
                    description: Source store of the backup, as `NAMESPACE/NAME`.
                    maxLength: 127
                    minLength: 1
                    type: string
                  unkeyedTables:
                    description: >-
                      Tables in which the restore could find erased data subjects only by a value
                      that can change, such as an email address. Rows that had another value at the
                      recovery target may remain. At most 8 tables are listed; the restore's logs list all of
                      them.
                    items:
                      maxLength: 140
                      minLength: 1
                      type: string
                    maxItems: 8
                    type: array
                    x-kubernetes-list-type: atomic
                required:
                - backup
                - eraseSeconds
                - erased
                - fetchSeconds
                - finishedAt
                - left
                - listed
                - lsn
                - replaySeconds
                - store
                type: object
                x-kubernetes-map-type: atomic
              rights:
                description: "Access that each RightsWorkflow needs in this store: a ledger database for its privacy requests, and privileges on the tables that it erases from. The operator writes one entry per workflow, and the primary applies it."
                items:
                  description: Access that one RightsWorkflow needs in the store.
                  properties:
                    contentScan:
                      description: >-
                        Whether the workflow scans the content of the application database. The role
                        `rights-WORKFLOW-scanner` can then read all of its tables.
                      type: boolean
                    databases:
                      description: >-
                        The store's additional databases from which the workflow erases through
                        `urlFrom`. Each gets its own erasure journal.
                      items:
                        description: An additional database from which a workflow erases.
                        properties:
                          name:
                            description: Name of the database, from `spec.databases`.
                            maxLength: 63
                            minLength: 1
                            type: string
                          role:
                            description: >-
                              The role in the target's URL, which can add entries to the database's erasure
                              journal.
                            maxLength: 63
                            minLength: 1
                            type: string
                        required:
                        - name
                        - role
                        type: object
                      maxItems: 64
                      type: array
                      x-kubernetes-list-type: atomic
                    drill:
                      description: >-
                        Whether this entry is for a shadow workflow, which erases synthetic data
                        subjects during a failover drill. A shadow workflow keeps its ledger and tables in the
                        drill's temporary database, and has no access to the application database.
                      type: boolean
                    ledger:
                      default: false
                      description: >-
                        Whether this store hosts the workflow's ledger, the database of its privacy
                        requests.
                      type: boolean
                    ledgerLogin:
                      description: >-
                        Whether the workers log in to the ledger as `rights-WORKFLOW-ledger`. The role
                        `rights-WORKFLOW-worker`, which runs the application's triggers, then cannot
                        connect to the ledger. Unset for the workers of a failover drill.
                      type: boolean
                    ownerLogin:
                      description: >-
                        Whether a target of the workflow reaches the application database through
                        `urlFrom` instead of `storeRef`. The owner of the database can then add entries to the
                        erasure journal.
                      type: boolean
                    tables:
                      description: >-
                        Tables in the application database that the workflow's workers read or erase
                        from.
                      items:
                        description: Privileges that a workflow's workers need on one table.
                        properties:
                          clearColumns:
                            description: >-
                              Columns that workers overwrite when a rule clears a row's personal data instead
                              of deleting the row, or records an opt-out.
                            items:
                              maxLength: 64
                              minLength: 1
                              type: string
                            maxItems: 1600
                            type: array
                            x-kubernetes-list-type: atomic
                          delete:
                            default: false
                            description: Whether workers delete rows from the table.
                            type: boolean
                          referenced:
                            description: >-
                              Whether a `referencedBy` rule erases from the table. If so, workers can also
                              read the foreign key columns that reference this table. They use them to check
                              whether another data subject still references a row.
                            type: boolean
                          table:
                            description: Name of the table, qualified with its schema unless that is `public`.
                            maxLength: 140
                            minLength: 1
                            type: string
                        required:
                        - table
                        type: object
                      maxItems: 4096
                      type: array
                      x-kubernetes-list-type: atomic
                    workflow:
                      description: Name of the RightsWorkflow.
                      maxLength: 40
                      minLength: 1
                      pattern: ^[a-z]([-a-z0-9]*[a-z0-9])?$
                      type: string
                  required:
                  - workflow
                  type: object
                maxItems: 32
                type: array
                x-kubernetes-list-map-keys:
                - workflow
                x-kubernetes-list-type: map
              summary:
                description: Number of ready instances and number of desired instances, for example `3/3`.
                maxLength: 16
                type: string
              systemIdentifier:
                description: >-
                  PostgreSQL system identifier of the store, set after initialization. While it
                  is set, no instance runs `initdb` to create an empty database. It stays the same
                  after a major version upgrade, although PostgreSQL then reports another.
                maxLength: 32
                type: string
              term:
                description: >-
                  Election term of the current primary. The term increases with each election and
                  never decreases.
                format: int64
                minimum: 0
                type: integer
              volumeSize:
                description: >-
                  Size of the store's largest volume. `spec.storage.size` cannot be reduced below
                  this value.
                maxLength: 32
                type: string
            type: object
        required:
        - spec
        title: PrivacyDataStore
        type: object
        x-kubernetes-validations:
        - message: >-
            a PrivacyDataStore's name must start with a letter, end with a letter or digit,
            and have at most 40 lowercase letters, digits and '-'. The name becomes part of
            the names of pods, Services and certificates
          rule: self.metadata.name.matches('^[a-z]([-a-z0-9]{0,38}[a-z0-9])?$')
        - fieldPath: .spec.storage.size
          messageExpression: "'volumes cannot shrink, and their current size is ' + self.status.volumeSize + ': set spec.storage.size to at least that size, or create a smaller store and migrate the data'"
          rule: "!has(self.status) || !has(self.status.volumeSize) || !isQuantity(string(self.spec.storage.size)) || quantity(string(self.spec.storage.size)).compareTo(quantity(string(oldSelf.spec.storage.size))) >= 0 || quantity(string(self.spec.storage.size)).compareTo(quantity(self.status.volumeSize)) >= 0"
        - fieldPath: .spec.restore
          message: "spec.restore cannot be added or changed after the store is initialized, because a restore never overwrites existing data: restore into a new store with a different name, or delete this store and its PVCs first"
          rule: "!has(self.spec.restore) || !has(self.status) || !has(self.status.systemIdentifier) || (has(oldSelf.spec.restore) && self.spec.restore == oldSelf.spec.restore)"
        - fieldPath: .spec.restore
          message: "spec.restore cannot be removed during a restore, because the store would start with an empty database: keep it until the store is Ready. To use a different recovery target, change spec.restore.to. To start with an empty database, delete the store and its PVCs first"
          rule: >-
            has(self.spec.restore) || !has(oldSelf.spec.restore) || !has(self.status) ||
            has(self.status.systemIdentifier) || !has(self.status.backup) ||
            !has(self.status.backup.reason) || self.status.backup.reason != 'Restoring'
        - message: "spec.import cannot be added to an existing store, because an import never overwrites data: create a new store"
          rule: "!has(self.spec.__import__) || has(oldSelf.spec.__import__)"
        - message: "spec.import cannot be removed before the import has finished: to cancel it, set spec.import.until to Checked or delete the store"
          rule: >-
            has(self.spec.__import__) || !has(oldSelf.spec.__import__) || (has(self.status)
            && has(self.status.conditions) && self.status.conditions.exists(c, c.type ==
            'Imported' && c.reason in ['Completed', 'Unverified', 'Mismatch', 'Releasing']))
        - fieldPath: .spec.database
          message: "spec.database.name and spec.database.owner cannot be changed: add another database in spec.databases, or create a new store"
          rule: >-
            (self.spec.database.name == oldSelf.spec.database.name &&
            self.spec.database.owner == oldSelf.spec.database.owner) || (has(self.spec.restore) &&
            (!has(self.status) || !has(self.status.systemIdentifier)))
    served: true
    storage: true
    subresources:
      status: {}
