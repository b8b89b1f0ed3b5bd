# OpenStack Keystone 26.0. Model-labelled; see README.md.
name: keystone
heldOut: false
tables: 49
subject: user
owned:
  access_rule: user_id
  access_token: authorizing_user_id
  application_credential: user_id
  application_credential_access_rule: application_credential_id
  application_credential_role: application_credential_id
  assignment: actor_id
  credential: user_id
  expiring_user_group_membership: user_id
  federated_user: user_id
  id_mapping: public_id
  local_user: user_id
  nonlocal_user: user_id
  password: local_user_id
  request_token: authorizing_user_id
  revocation_event: user_id
  system_assignment: actor_id
  token: user_id
  trust: trustor_user_id
  trust_role: trust_id
  user_group_membership: user_id
  user_option: user_id
references:
  user.id: [user_id, authorizing_user_id, actor_id, public_id, trustor_user_id, trustee_user_id]
  project.id: [project_id, default_project_id, requested_project_id, assignment.target_id]
  role.id: [role_id]
  trust.id: [trust_id]
  access_token.id: [access_token_id]
  consumer.id: [consumer_id]
  endpoint.id: [endpoint_id]
  mapping.id: [mapping_id]
  policy.id: [policy_id]
  region.id: [region_id, parent_region_id]
  registered_limit.id: [registered_limit_id]
  service.id: [service_id]
sameOwner: [access_rule_id, access_token_id, trust_id]
shared: [trust.trustee_user_id]
values:
  audit_chain_id: <hex:22>
  audit_id: <hex:22>
  domain_id: default
  enabled: true
  entity_type: user
  external_id: <hex>
  extra: '{}'
  interface: public
  key_hash: 5ba93c9db0cff93f52b521d7420e43f6eda2784f
  local_id: user<marker>
  method: GET
  option_id: IMMU
  option_value: 'false'
  path: /v2.1/servers/<text>
  redelegated_trust_id: null
  role_ids: '["<role.id>"]'
  schema_version: '1.0'
  system: null
  access_rule.service: compute
  access_token.expires_at: '2024-01-01T12:00:00.000000Z'
  access_token.id: <hex>
  application_credential.id: <hex>
  assignment.type: UserProject
  credential.id: <hex>
  credential.type: totp
  federated_user.unique_id: <marker>%40example.com
  local_user.name: user<marker>
  nonlocal_user.name: user<marker>
  policy.type: application/json
  project.domain_id: default
  project.id: [default]
  project.is_domain: [true]
  request_token.expires_at: '2024-01-01T12:00:00.000000Z'
  request_token.id: <hex>
  service.type: compute
  system_assignment.target_id: system
  system_assignment.type: UserSystem
  token.extra: '{"user": {"id": "<user.id>", "name": "<local_user.name>"}}'
  trust.deleted_at: null
  trust.id: <hex>
  user.extra: '{"email": "<marker>@example.com", "description": "<text>"}'
  user.id: <hex>
  user_option.option_id: '1001'
