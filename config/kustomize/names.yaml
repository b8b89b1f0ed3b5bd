# Name references for Domicile resources. With this file, namePrefix, nameSuffix and the Secret and ConfigMap generators also update the
# references in Domicile objects. Add it to your kustomization.yaml:
#
#   configurations: [names.yaml]
nameReference:
- kind: Secret
  version: v1
  fieldSpecs:
  - {kind: BackupLocation, path: spec/azureBlob/caFrom/secretKeyRef/name}
  - {kind: BackupLocation, path: spec/azureBlob/servicePrincipal/clientSecretFrom/secretKeyRef/name}
  - {kind: BackupLocation, path: spec/gcs/caFrom/secretKeyRef/name}
  - {kind: BackupLocation, path: spec/gcs/serviceAccountKeyFrom/secretKeyRef/name}
  - {kind: BackupLocation, path: spec/s3/accessKeyIdFrom/secretKeyRef/name}
  - {kind: BackupLocation, path: spec/s3/caFrom/secretKeyRef/name}
  - {kind: BackupLocation, path: spec/s3/secretAccessKeyFrom/secretKeyRef/name}
  - {kind: BackupLocation, path: spec/s3/sessionTokenFrom/secretKeyRef/name}
  - {kind: PrivacyDataStore, path: spec/database/passwordSecretRef/name}
  - {kind: PrivacyDataStore, path: spec/import/caFrom/secretKeyRef/name}
  - {kind: PrivacyDataStore, path: spec/import/uriFrom/secretKeyRef/name}
  - {kind: PrivacyDataStore, path: spec/restore/keysSecretRef/name}
  - {kind: PrivacyDataStore, path: spec/roles/passwordSecretRef/name}
  - {kind: PrivacyDataStore, path: spec/sharedSecretRef/name}
  - {kind: PrivacyDataStore, path: spec/witness/azureBlob/caFrom/secretKeyRef/name}
  - {kind: PrivacyDataStore, path: spec/witness/azureBlob/servicePrincipal/clientSecretFrom/secretKeyRef/name}
  - {kind: PrivacyDataStore, path: spec/witness/gcs/caFrom/secretKeyRef/name}
  - {kind: PrivacyDataStore, path: spec/witness/gcs/serviceAccountKeyFrom/secretKeyRef/name}
  - {kind: PrivacyDataStore, path: spec/witness/s3/accessKeyIdFrom/secretKeyRef/name}
  - {kind: PrivacyDataStore, path: spec/witness/s3/caFrom/secretKeyRef/name}
  - {kind: PrivacyDataStore, path: spec/witness/s3/secretAccessKeyFrom/secretKeyRef/name}
  - {kind: PrivacyDataStore, path: spec/witness/s3/sessionTokenFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/desk/certificateFrom/secretRef/name}
  - {kind: RightsWorkflow, path: spec/desk/signIn/caFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/desk/signIn/clientSecretFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/mail/caFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/mail/oauth/caFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/mail/oauth/clientSecretFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/mail/urlFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/portal/certificateFrom/secretRef/name}
  - {kind: RightsWorkflow, path: spec/targets/azureBlob/caFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/azureBlob/servicePrincipal/clientSecretFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/gcs/caFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/gcs/serviceAccountKeyFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/kafka/awsIam/accessKeyIdFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/kafka/awsIam/secretAccessKeyFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/kafka/awsIam/sessionTokenFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/kafka/caFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/kafka/clientCertificate/certificateFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/kafka/clientCertificate/keyFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/kafka/oauth/caFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/kafka/oauth/clientSecretFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/kafka/sasl/passwordFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/kafka/sasl/usernameFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/mongodb/caFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/mongodb/clientCertificate/certificateFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/mongodb/clientCertificate/keyFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/mongodb/urlFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/mysql/awsIam/accessKeyIdFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/mysql/awsIam/secretAccessKeyFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/mysql/awsIam/sessionTokenFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/mysql/caFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/mysql/contentScan/urlFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/mysql/urlFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/nats/caFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/nats/credentialsFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/nats/urlFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/opensearch/apiKeyFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/opensearch/awsIam/accessKeyIdFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/opensearch/awsIam/secretAccessKeyFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/opensearch/awsIam/sessionTokenFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/opensearch/caFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/opensearch/urlFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/postgresql/awsIam/accessKeyIdFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/postgresql/awsIam/secretAccessKeyFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/postgresql/awsIam/sessionTokenFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/postgresql/caFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/postgresql/contentScan/urlFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/postgresql/urlFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/redis/caFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/redis/urlFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/s3/accessKeyIdFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/s3/caFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/s3/secretAccessKeyFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/s3/sessionTokenFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/webhook/caFrom/secretKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/webhook/signingKeyFrom/secretKeyRef/name}
- kind: ConfigMap
  version: v1
  fieldSpecs:
  - {kind: RightsWorkflow, path: spec/desk/lettersFrom/configMapRef/name}
  - {kind: RightsWorkflow, path: spec/portal/textsFrom/configMapRef/name}
  - {kind: RightsWorkflow, path: spec/targets/mysql/rulesFrom/configMapKeyRef/name}
  - {kind: RightsWorkflow, path: spec/targets/postgresql/rulesFrom/configMapKeyRef/name}
- kind: PrivacyDataStore
  group: domicile.dev
  fieldSpecs:
  - {kind: FailoverDrill, path: spec/storeRef/name}
  - {kind: RightsWorkflow, path: spec/ledgerRef/name}
  - {kind: RightsWorkflow, path: spec/targets/postgresql/storeRef/name}
- kind: BackupLocation
  group: domicile.dev
  fieldSpecs:
  - {kind: PrivacyDataStore, path: spec/backup/locationRef/name}
  - {kind: PrivacyDataStore, path: spec/restore/locationRef/name}
- kind: ResidencyPolicy
  group: domicile.dev
  fieldSpecs:
  - {kind: PrivacyDataStore, path: spec/residencyPolicyRef/name}
  - {kind: RightsWorkflow, path: spec/residencyPolicyRef/name}
- kind: RightsWorkflow
  group: domicile.dev
  fieldSpecs:
  - {kind: FailoverDrill, path: spec/workflowRef/name}
- kind: Region
  group: domicile.dev
  fieldSpecs:
  - {kind: BackupLocation, path: spec/region}
  - {kind: FailoverDrill, path: spec/fault/region}
  - {kind: PrivacyDataStore, path: spec/clusters/placement/region}
  - {kind: PrivacyDataStore, path: spec/placement/region}
  - {kind: ResidencyPolicy, path: spec/permits/regions}
  - {kind: RightsWorkflow, path: spec/mail/region}
  - {kind: RightsWorkflow, path: spec/targets/region}
  - {kind: RightsWorkflow, path: spec/workers/pools/region}
