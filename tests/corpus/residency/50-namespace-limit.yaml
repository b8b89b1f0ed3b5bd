channel: a namespace's policy limit is changed
about: The label domicile.dev/residency only restricts. A user who may label namespaces may set it, but not remove it.
bases:
  namespace:
    apiVersion: v1
    kind: Namespace
    metadata: {name: new}
cases:
- name: the label of $NS is changed to $VALUE ($PATH)
  patch: /api/v1/namespaces/$PATH
  change: {metadata: {labels: {domicile.dev/residency: $VALUE}}}
  as: {user: labeller, groups: ["system:authenticated"]}
  with:
  - {NS: records, PATH: records, VALUE: wide, OLD: records}
  - {NS: records, PATH: records, VALUE: "", OLD: records}
  - {NS: west, PATH: west, VALUE: records, OLD: west-only}
  - {NS: eu, PATH: eu, VALUE: wide, OLD: eu}
  - {NS: typo, PATH: typo, VALUE: records, OLD: recrods}
  - {NS: records, PATH: records/status, VALUE: wide, OLD: records}
  refused: "namespace $NS is restricted to ResidencyPolicy $OLD: changing or removing its domicile.dev/residency label requires permission to update that policy"
- name: the label of $NS is removed ($PATH)
  patch: /api/v1/namespaces/$PATH
  change: {metadata: {labels: {domicile.dev/residency: null}}}
  as: {user: labeller, groups: ["system:authenticated"]}
  with: [{NS: records, PATH: records}, {NS: west, PATH: west}, {NS: vault, PATH: vault}, {NS: west, PATH: west/status}]
  refused: namespace $NS is restricted to ResidencyPolicy
- name: the label of eu is removed by a user who may update only another policy
  patch: /api/v1/namespaces/eu
  change: {metadata: {labels: {domicile.dev/residency: null}}}
  as: {user: west-officer, groups: ["system:authenticated"]}
  refused: namespace eu is restricted to ResidencyPolicy eu

- name: the label of west is changed by a user who may update its policy
  patch: /api/v1/namespaces/west
  change: {metadata: {labels: {domicile.dev/residency: records}}}
  as: {user: west-officer, groups: ["system:authenticated"]}
- name: the label is added
  patch: /api/v1/namespaces/open
  change: {metadata: {labels: {domicile.dev/residency: records}}}
  as: {user: labeller, groups: ["system:authenticated"]}
- name: another label of $NS is set
  patch: /api/v1/namespaces/$NS
  change: {metadata: {labels: {tier: gold}}}
  as: {user: labeller, groups: ["system:authenticated"]}
  with: [{NS: records}, {NS: typo}, {NS: open}]
- name: the label is set to its current value
  patch: /api/v1/namespaces/eu
  change: {metadata: {labels: {domicile.dev/residency: eu}}}
  as: {user: labeller, groups: ["system:authenticated"]}
- name: a new namespace has the label
  create: namespace
  change: {metadata: {labels: {domicile.dev/residency: eu}}}
  as: {user: labeller, groups: ["system:authenticated"]}
- name: the label is removed by an administrator
  patch: /api/v1/namespaces/records
  change: {metadata: {labels: {domicile.dev/residency: null}}}
