channel: a policy or a Region in use is deleted
about: Without its policy or Region, nothing would be permitted, and a running instance could not be distinguished from a violation.
bases: {}
cases:
- name: policy $NAME
  delete: /apis/domicile.dev/v1alpha1/residencypolicies/$NAME
  with: [{NAME: records}, {NAME: west-only}, {NAME: wide}, {NAME: eu}, {NAME: backups}, {NAME: split}]
  refused: "ResidencyPolicy $NAME is in use (status.usedBy: "
- name: Region $NAME
  delete: /apis/domicile.dev/v1alpha1/regions/$NAME
  with: [{NAME: us-west}, {NAME: us-east}, {NAME: eu-central}]
  refused: "Region $NAME is in use (status.usedBy: "
- name: the whole collection ($KIND)
  delete: /apis/domicile.dev/v1alpha1/$KIND
  with: [{KIND: residencypolicies}, {KIND: regions}]
  refused: "is in use (status.usedBy: "

- name: an unused policy
  delete: /apis/domicile.dev/v1alpha1/residencypolicies/unused
- name: a usable but unreferenced policy ($NAME)
  delete: /apis/domicile.dev/v1alpha1/residencypolicies/$NAME
  with: [{NAME: team}, {NAME: states}]
- name: a Region that no policy permits ($NAME)
  delete: /apis/domicile.dev/v1alpha1/regions/$NAME
  with: [{NAME: unused}, {NAME: lab}]
- name: policy records loses $WHAT, with a warning
  patch: /apis/domicile.dev/v1alpha1/residencypolicies/records
  change: {spec: {permits: [{data: Primary, regions: [us-west]}, {data: Standby, regions: [$STANDBY]}, {data: Worker, jurisdictions: [$WORKER]}, {data: Backup, regions: [us-west]}]}}
  with:
  - {WHAT: a region, STANDBY: us-west, WORKER: US, KINDS: Standby}
  - {WHAT: a jurisdiction, STANDBY: us-west, WORKER: US-OR, KINDS: "Standby, Worker"}
  warned: ResidencyPolicy records now permits fewer locations for $KINDS and is in use (status.usedBy
- name: policy records loses the region of a standby, with a warning that names its store
  patch: /apis/domicile.dev/v1alpha1/residencypolicies/records
  change: {spec: {citation: Annex 4, permits: [{data: Primary, regions: [us-west]}, {data: Standby, regions: [us-west]}, {data: Worker, jurisdictions: [US]}, {data: Backup, regions: [us-west]}]}}
  warned: "no longer permitted: Standby in us-east for records/consumers"
- name: policy records loses a kind of data, with a warning
  patch: /apis/domicile.dev/v1alpha1/residencypolicies/records
  change: {spec: {permits: [{data: Primary, regions: [us-west]}, {data: Standby, regions: [us-west, us-east]}, {data: Worker, jurisdictions: [US]}]}}
  warned: now permits fewer locations for Backup
- name: policy records gains a region
  patch: /apis/domicile.dev/v1alpha1/residencypolicies/records
  change: {spec: {permits: [{data: Primary, regions: [us-west, us-east]}, {data: Standby, regions: [us-west, us-east]}, {data: Worker, jurisdictions: [US]}, {data: Backup, regions: [us-west]}]}}
- name: policy records gets another citation
  patch: /apis/domicile.dev/v1alpha1/residencypolicies/records
  change: {spec: {citation: Annex 3}}
- name: Region us-west drops a node criterion
  patch: /apis/domicile.dev/v1alpha1/regions/us-west
  change: {spec: {nodes: {providerIDPrefix: null}}}
