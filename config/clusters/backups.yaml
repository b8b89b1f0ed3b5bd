# The backup bucket of the multi-cluster store. Set your endpoint, bucket and access key, and use the same bucket in every cluster.
# The bucket's Region has no cluster, so that no regional outage takes both a cluster and the backups.
apiVersion: domicile.dev/v1alpha1
kind: Region
metadata:
  name: us-central
spec:
  jurisdictions: [US, US-OH]
  nodes:
    labels:
      topology.kubernetes.io/region: us-east-2
  # For Amazon S3, write `regions: [us-east-2]` instead, and remove the endpoint of the BackupLocation.
  buckets:
    endpoints: ["https://objects.us-central.example.com"]
---
# config/backups/location.yaml lists the permissions that this access key needs.
apiVersion: v1
kind: Secret
metadata:
  name: backups
  namespace: records
stringData:
  id: your-access-key-id
  secret: your-secret-access-key
---
apiVersion: domicile.dev/v1alpha1
kind: BackupLocation
metadata:
  name: vault
  namespace: records
spec:
  region: us-central
  type: S3
  s3:
    bucket: records-backups
    endpoint: https://objects.us-central.example.com
    signingRegion: us-east-2
    accessKeyIdFrom:
      secretKeyRef:
        name: backups
        key: id
    secretAccessKeyFrom:
      secretKeyRef:
        name: backups
        key: secret
