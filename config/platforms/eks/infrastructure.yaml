# With EKS Auto Mode, use the provisioner ebs.csi.eks.amazonaws.com.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: domicile
provisioner: ebs.csi.aws.com
parameters:
  type: gp3
  encrypted: "true"
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
---
# Nodes in Local Zones have the same region label, but can be in another country. If you use any, see docs/residency/nodes.md.
apiVersion: domicile.dev/v1alpha1
kind: Region
metadata:
  name: germany
spec:
  jurisdictions: [DE, EU]
  nodes:
    labels:
      topology.kubernetes.io/region: eu-central-1
  buckets:
    regions: [eu-central-1]
---
apiVersion: domicile.dev/v1alpha1
kind: BackupLocation
metadata:
  name: backups
  namespace: records
spec:
  region: germany
  type: S3
  s3:
    bucket: example-backups
    signingRegion: eu-central-1
    prefix: production
    workloadIdentity: true
