channel: a namespace's ceiling is lifted
about: The label domicile.dev/residency only restricts. A user who may label namespaces may set it, but not remove it.
bases:
  namespace:
    apiVersion: v1
    kind: Namespace
    metadata: {name: new}
cases:
- name: of $NS to $VALUE ($PATH)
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
- name: of $NS altogether ($PATH)
  patch: /api/v1/namespaces/$PATH
  change: {metadata: {labels: {domicile.dev/residency: null}}}
  as: {user: labeller, groups: ["system:authenticated"]}
  with: [{NS: records, PATH: records}, {NS: west, PATH: west}, {NS: vault, PATH: vault}, {NS: west, PATH: west/status}]
  refused: namespace $NS is restricted to ResidencyPolicy
- name: of eu, by one who may change another policy
  patch: /api/v1/namespaces/eu
  change: {metadata: {labels: {domicile.dev/residency: null}}}
  as: {user: west-officer, groups: ["system:authenticated"]}
  refused: namespace eu is restricted to ResidencyPolicy eu

- name: of west, by one who may change its policy
  patch: /api/v1/namespaces/west
  change: {metadata: {labels: {domicile.dev/residency: records}}}
  as: {user: west-officer, groups: ["system:authenticated"]}
- name: none before, one now
  patch: /api/v1/namespaces/open
  change: {metadata: {labels: {domicile.dev/residency: records}}}
  as: {user: labeller, groups: ["system:authenticated"]}
- name: another label of $NS
  patch: /api/v1/namespaces/$NS
  change: {metadata: {labels: {tier: gold}}}
  as: {user: labeller, groups: ["system:authenticated"]}
  with: [{NS: records}, {NS: typo}, {NS: open}]
- name: the same again
  patch: /api/v1/namespaces/eu
  change: {metadata: {labels: {domicile.dev/residency: eu}}}
  as: {user: labeller, groups: ["system:authenticated"]}
- name: a new namespace with one
  create: namespace
  change: {metadata: {labels: {domicile.dev/residency: eu}}}
  as: {user: labeller, groups: ["system:authenticated"]}
- name: by an administrator
  patch: /api/v1/namespaces/records
  change: {metadata: {labels: {domicile.dev/residency: null}}}
