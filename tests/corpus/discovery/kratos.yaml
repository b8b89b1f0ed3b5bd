# Ory Kratos 1.3. Model-labelled; see README.md.
name: kratos
heldOut: false
tables: 25
subject: identities
# Login and registration flows keep what was entered in their forms, so they belong to the person who received the code.
owned:
  continuity_containers: identity_id
  courier_message_dispatches: message_id
  courier_messages: recipient
  identity_credential_identifiers: identity_credential_id
  identity_credentials: identity_id
  identity_login_codes: identity_id
  identity_recovery_addresses: identity_id
  identity_recovery_codes: identity_id
  identity_recovery_tokens: identity_id
  identity_registration_codes: address
  identity_verifiable_addresses: identity_id
  identity_verification_codes: identity_verifiable_address_id
  identity_verification_tokens: identity_verifiable_address_id
  selfservice_login_flows: identity_login_codes.selfservice_login_flow_id
  selfservice_recovery_flows: recovered_identity_id
  selfservice_registration_flows: identity_registration_codes.selfservice_registration_flow_id
  selfservice_settings_flows: identity_id
  selfservice_verification_flows: identity_id
  session_devices: session_id
  session_token_exchanges: session_id
  sessions: identity_id
references:
  identities.id: [identity_id]
  identity_verifiable_addresses.value: [recipient, address]
  networks.id: [nid]
  selfservice_login_flows.id: [flow_id]
  sessions.id: [session_id]
sameOwner: [address, flow_id, session_id, identity_recovery_address_id, selfservice_recovery_flow_id, selfservice_verification_flow_id]
values:
  aal: aal1
  active_method: code
  address_type: email
  authentication_methods: '[{"method": "code", "aal": "aal1"}]'
  available_aal: aal1
  channel: email
  code_type: 2
  csrf_token: <hex>
  identifier: <marker>@example.com
  internal_context: '{}'
  oauth2_login_challenge: null
  oauth2_login_challenge_data: null
  organization_id: null
  request_url: https://example.org/self-service
  requested_aal: aal1
  schema_id: default
  state: passed_challenge
  template_data: '{"to": "<marker>@example.com"}'
  template_type: verification_code_valid
  token_type: 2
  traits: '{"email": "<marker>@example.com", "name": {"first": "<text>"}}'
  type: browser
  ui: '{"method": "POST", "nodes": [{"attributes": {"name": "email", "value": "<marker>@example.com"}}]}'
  value: <marker>@example.com
  verified: true
  via: email
  continuity_containers.name: ory_kratos_settings
  courier_message_dispatches.status: failed
  courier_messages.status: 2
  courier_messages.type: 1
  identities.state: active
  identity_credential_types.name: [password, oidc, totp, lookup_secret, webauthn, code, passkey]
  identity_verifiable_addresses.status: completed
  # A self-hosted installation has one network.
  networks.id: 3f2b8c1e-5d47-4a96-b0e3-9c6d1a7f4e25
  selfservice_settings_flows.active_method: profile
  selfservice_settings_flows.state: success
