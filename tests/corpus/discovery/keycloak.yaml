# Keycloak 26.0. Model-labelled; see README.md.
name: keycloak
heldOut: false
tables: 87
subject: user_entity
owned:
  admin_event_entity: auth_user_id
  associated_policy: policy_id
  credential: user_id
  event_entity: user_id
  federated_identity: user_id
  offline_client_session: user_session_id
  offline_user_session: user_id
  policy_config: policy_id
  resource_attribute: resource_id
  resource_policy: resource_id
  resource_scope: resource_id
  resource_server_perm_ticket: owner
  resource_server_policy: owner
  resource_server_resource: owner
  resource_uris: resource_id
  scope_policy: policy_id
  user_attribute: user_id
  user_consent: user_id
  user_consent_client_scope: user_consent_id
  user_group_membership: user_id
  user_required_action: user_id
  user_role_mapping: user_id
  username_login_failure: username
references:
  user_entity.id: [auth_user_id, event_entity.user_id, offline_user_session.user_id, owner, requester]
  user_entity.username: [username_login_failure.username]
  federated_user.id: [user_id]
  fed_user_consent.id: [user_consent_id]
  offline_user_session.user_session_id: [user_session_id, session_id]
  realm.id: [realm_id, auth_realm_id]
  client.id: [client_id, auth_client_id, resource_server.id]
  client.client_id: [event_entity.client_id]
  client_scope.id: [scope_id]
  keycloak_group.id: [group_id]
  keycloak_role.id: [role_id]
  component.id: [storage_provider_id]
  identity_provider.provider_alias: [identity_provider]
  org.id: [org_id]
sameOwner: [session_id, resource_id, policy_id, associated_policy_id]
shared: [resource_server_perm_ticket.requester]
values:
  client_storage_provider: local
  credential_data: '{"algorithm":"argon2"}'
  details_json_long_value: '{"username":"<user_entity.username>","code_id":"<uuid>"}'
  email_constraint: <user_entity.email>
  enabled: true
  error: null
  external_client_id: local
  federation_link: null
  id: <uuid>
  internal_id: <uuid>
  membership_type: UNMANAGED
  offline_flag: 1
  operation_type: UPDATE
  representation: '{"username":"<user_entity.username>","email":"<user_entity.email>"}'
  required_action: VERIFY_EMAIL
  resource_path: users/<user_entity.id>
  resource_type: USER
  secret_data: '{"value":"<text>"}'
  service_account_client_link: null
  admin_event_entity.auth_realm_id: '<realm.id:1>'
  admin_event_entity.realm_id: '<realm.id:1>'
  client.client_id: <text>
  credential.type: password
  databasechangeloglock.id: 1
  event_entity.details_json: '{"username":"<user_entity.username>","code_id":"<uuid>"}'
  event_entity.realm_id: '<realm.id:1>'
  event_entity.type: LOGIN
  federated_identity.realm_id: '<realm.id:1>'
  federated_user.id: 'f:<component.id>:<hex:8>'
  offline_client_session.data: '{"notes":{"state":"<text>"}}'
  offline_user_session.data: '{"loginUsername":"<user_entity.username>","ipAddress":"<text>"}'
  offline_user_session.realm_id: '<realm.id:1>'
  offline_user_session.user_session_id: <uuid>
  policy_config.name: code
  resource_attribute.name: label
  resource_server_policy.type: uma
  resource_server_resource.type: 'urn:app:resources:default'
  user_attribute.name: phoneNumber
  user_entity.email: <marker>@example.com
  user_entity.realm_id: '<realm.id:1>'
  user_entity.username: user<marker>
  username_login_failure.realm_id: '<realm.id:1>'
