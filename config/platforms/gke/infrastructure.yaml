# Machine series without Persistent Disk, such as N4 and C4, need the type hyperdisk-balanced.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: domicile
provisioner: pd.csi.storage.gke.io
parameters:
  type: pd-balanced
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
---
apiVersion: domicile.dev/v1alpha1
kind: Region
metadata:
  name: germany
spec:
  jurisdictions: [DE, EU]
  nodes:
    labels:
      topology.kubernetes.io/region: europe-west3
  buckets:
    regions: [europe-west3]
---
apiVersion: domicile.dev/v1alpha1
kind: BackupLocation
metadata:
  name: backups
  namespace: records
spec:
  region: germany
  type: GCS
  declaredReplication: None # GCS does not report transfer jobs. Remove this line if one copies the bucket.
  gcs:
    bucket: example-backups
    prefix: production
    workloadIdentity: true
