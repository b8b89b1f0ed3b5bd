# The S3 access key. It needs these permissions on the bucket, and no others:
#   s3:PutObject, s3:GetObject, s3:DeleteObject, s3:DeleteObjectVersion, s3:ListBucket, s3:ListBucketVersions,
#   s3:GetBucketLocation, s3:GetReplicationConfiguration, s3:GetBucketVersioning, s3:GetBucketObjectLockConfiguration,
#   s3:GetLifecycleConfiguration
# To use an IAM role instead, see docs/install/workload-identity.md.
apiVersion: v1
kind: Secret
metadata:
  name: backups
  namespace: records
stringData:
  id: your-access-key-id
  secret: your-secret-access-key
---
# A backup bucket and its Region. The Resident condition shows whether the location that the bucket reports matches that Region. No backups
# are written until it does.
#   kubectl -n records get backuplocations
apiVersion: domicile.dev/v1alpha1
kind: BackupLocation
metadata:
  name: west
  namespace: records
spec:
  # The residency policy of each store that uses this location must permit the region for Backup.
  region: us-west
  type: S3
  s3:
    bucket: your-bucket
    # Several Kubernetes clusters can share a bucket if each uses its own prefix.
    prefix: production
    signingRegion: us-west-2
    # For an object store other than Amazon S3, set the endpoint. The Region must also list it in spec.buckets.endpoints.
    # endpoint: https://objects.west.example
    accessKeyIdFrom:
      secretKeyRef:
        name: backups
        key: id
    secretAccessKeyFrom:
      secretKeyRef:
        name: backups
        key: secret
