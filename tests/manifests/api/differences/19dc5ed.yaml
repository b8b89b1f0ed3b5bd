# Findings of tests/manifests/api/compatibility.rs for this release, grouped by the reason why no stored object is lost.
The rule replaces an identical pattern, so that the error names the permitted characters:
- "privacydatastores: v1alpha1.spec.database.name: rule is new or changed: self.matches('^[a-z_][a-z0-9_]*$')"
- "privacydatastores: v1alpha1.spec.database.name: rule is new or changed: !self.contains('\\uFFFD')"
- "privacydatastores: v1alpha1.spec.database.owner: rule is new or changed: self.matches('^[a-z_][a-z0-9_]*$')"
- "privacydatastores: v1alpha1.spec.database.owner: rule is new or changed: !self.contains('\\uFFFD')"
- "privacydatastores: v1alpha1.spec.databases[].name: rule is new or changed: self.matches('^[a-z_][a-z0-9_]*$')"
- "privacydatastores: v1alpha1.spec.databases[].name: rule is new or changed: !self.contains('\\uFFFD')"
- "privacydatastores: v1alpha1.spec.roles[].name: rule is new or changed: self.matches('^[a-z]([a-z0-9_]*[a-z0-9])?$')"
- "privacydatastores: v1alpha1.spec.roles[].name: rule is new or changed: !self.contains('\\uFFFD')"
The rule concerns only a field that the release did not have:
- "privacydatastores: v1alpha1.spec.clusters[].service: rule is new or changed: self.type == 'LoadBalancer' || !has(self.externalTrafficPolicy)"
The rule also accepts referencedBy, and everything that it accepted before:
- "rightsworkflows: v1alpha1.spec.targets[].mysql.erase[]: rule is new or changed: has(self.where) || has(self.follow) || has(self.referencedBy)"
- "rightsworkflows: v1alpha1.spec.targets[].postgresql.erase[]: rule is new or changed: has(self.where) || has(self.follow) || has(self.referencedBy)"
The default is the fully qualified name of the same image, and the operator treats both names alike:
- "privacydatastores: v1alpha1.spec.postgres: default changed"
- "privacydatastores: v1alpha1.spec.postgres.image: default changed"
The rule rejects only object stores and authentication methods that the release did not have:
- "backuplocations: v1alpha1.spec: rule is new or changed: has(self.azureBlob) == (self.type == 'AzureBlob')"
- "backuplocations: v1alpha1.spec: rule is new or changed: has(self.gcs) == (self.type == 'GCS')"
- "rightsworkflows: v1alpha1.spec: rule is new or changed: self.targets.all(t, !has(t.azureBlob) || ((!has(t.azureBlob.prefixes) || t.azureBlob.prefixes.all(k, k.split('{', 5).all(p, !p.contains('}') || p.split('}', 2)[0] in self.identifiers))) && (!has(t.azureBlob.objects) || t.azureBlob.objects.all(k, k.split('{', 5).all(p, !p.contains('}') || p.split('}', 2)[0] in self.identifiers)))))"
- "rightsworkflows: v1alpha1.spec: rule is new or changed: self.targets.all(t, !has(t.gcs) || ((!has(t.gcs.prefixes) || t.gcs.prefixes.all(k, k.split('{', 5).all(p, !p.contains('}') || p.split('}', 2)[0] in self.identifiers))) && (!has(t.gcs.objects) || t.gcs.objects.all(k, k.split('{', 5).all(p, !p.contains('}') || p.split('}', 2)[0] in self.identifiers)))))"
- "rightsworkflows: v1alpha1.spec.targets[]: rule is new or changed: has(self.gcs) == (self.type == 'GCS') && has(self.azureBlob) == (self.type == 'AzureBlob')"
- "rightsworkflows: v1alpha1.spec.targets[].kafka: rule is new or changed: [has(self.sasl), has(self.oauth), has(self.awsIam)].filter(set, set).size() <= 1"
- "rightsworkflows: v1alpha1.spec.targets[].opensearch: rule is new or changed: !has(self.apiKeyFrom) || !has(self.awsIam)"
- "rightsworkflows: v1alpha1.spec.targets[].postgresql: rule is new or changed: has(self.urlFrom) || (!has(self.caFrom) && !has(self.awsIam))"
The rule replaces required fields, and accepts every object that has them:
- "backuplocations: v1alpha1.spec.s3: rule is new or changed: (has(self.workloadIdentity) && self.workloadIdentity) ? !has(self.accessKeyIdFrom) && !has(self.secretAccessKeyFrom) && !has(self.sessionTokenFrom) : has(self.accessKeyIdFrom) && has(self.secretAccessKeyFrom)"
- "privacydatastores: v1alpha1.spec.witness: rule is new or changed: [has(self.s3), has(self.gcs), has(self.azureBlob)].exists_one(set, set)"
- "privacydatastores: v1alpha1.spec.witness.s3: rule is new or changed: (has(self.workloadIdentity) && self.workloadIdentity) ? !has(self.accessKeyIdFrom) && !has(self.secretAccessKeyFrom) && !has(self.sessionTokenFrom) : has(self.accessKeyIdFrom) && has(self.secretAccessKeyFrom)"
- "rightsworkflows: v1alpha1.spec.targets[].s3: rule is new or changed: (has(self.workloadIdentity) && self.workloadIdentity) ? !has(self.accessKeyIdFrom) && !has(self.secretAccessKeyFrom) && !has(self.sessionTokenFrom) : has(self.accessKeyIdFrom) && has(self.secretAccessKeyFrom)"
Only negative amounts and amounts in an implausible unit are rejected, and an unchanged value is not validated again:
- "rightsworkflows: v1alpha1.spec.workers.pools[].resources.limits.cpu: minimum is tighter"
- "rightsworkflows: v1alpha1.spec.workers.pools[].resources.limits.cpu: pattern is new or narrower: ^[+]?([0-9]+[.]?[0-9]*|[.][0-9]+)([numk]|[eE][-+]?[0-9][0-9]?)?$"
- "rightsworkflows: v1alpha1.spec.workers.pools[].resources.limits.memory: minimum is tighter"
- "rightsworkflows: v1alpha1.spec.workers.pools[].resources.limits.memory: pattern is new or narrower: ^[+]?(([0-9]+[.]?[0-9]*|[.][0-9]+)([KMGTPE]i|[kMGTPE]|[eE][-+]?[0-9][0-9]?)|0|[0-9]{7,}([.][0-9]*)?|[0-9]{10,}m)$"
- "rightsworkflows: v1alpha1.spec.workers.pools[].resources.requests.cpu: minimum is tighter"
- "rightsworkflows: v1alpha1.spec.workers.pools[].resources.requests.cpu: pattern is new or narrower: ^[+]?([0-9]+[.]?[0-9]*|[.][0-9]+)([numk]|[eE][-+]?[0-9][0-9]?)?$"
- "rightsworkflows: v1alpha1.spec.workers.pools[].resources.requests.memory: minimum is tighter"
- "rightsworkflows: v1alpha1.spec.workers.pools[].resources.requests.memory: pattern is new or narrower: ^[+]?(([0-9]+[.]?[0-9]*|[.][0-9]+)([KMGTPE]i|[kMGTPE]|[eE][-+]?[0-9][0-9]?)|0|[0-9]{7,}([.][0-9]*)?|[0-9]{10,}m)$"
The rule also accepts ClusterLost, and everything that it accepted before:
- "failoverdrills: v1alpha1.spec.fault: rule is new or changed: !has(self.seconds) || self.type in ['Frozen', 'ZoneLost', 'RegionLost', 'ClusterLost']"
The rule treats only Manual targets differently, which the release did not have:
- "rightsworkflows: v1alpha1.spec.targets[]: rule is new or changed: has(self.manual) == (self.type == 'Manual')"
- "rightsworkflows: v1alpha1.spec.targets[]: rule is new or changed: self.type != 'Manual' || !(has(self.region) || has(self.cluster) || has(self.settleSeconds) || has(self.residueDays) || has(self.withhold))"
- "rightsworkflows: v1alpha1.spec.targets[]: rule is new or changed: self.type == 'Manual' || has(self.region) != (has(self.postgresql) && has(self.postgresql.storeRef))"
