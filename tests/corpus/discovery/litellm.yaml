# LiteLLM proxy (migrations 0.2.18). Model-labelled; see README.md.
name: litellm
heldOut: false
tables: 29
subject: LiteLLM_UserTable
# End users are the callers' customers, and have no accounts. The totals of teams and tags have no owner.
owned:
  LiteLLM_AuditLog: object_id
  LiteLLM_DailyUserSpend: user_id
  LiteLLM_InvitationLink: user_id
  LiteLLM_ManagedFileTable: created_by
  LiteLLM_ManagedObjectTable: created_by
  LiteLLM_OrganizationMembership: user_id
  LiteLLM_SpendLogs: user
  LiteLLM_TeamMembership: user_id
  LiteLLM_UserNotifications: user_id
  LiteLLM_VerificationToken: user_id
references:
  LiteLLM_UserTable.user_id: [user_id, user, created_by, updated_by, changed_by, checked_by, object_id]
  LiteLLM_VerificationToken.token: [api_key, changed_by_api_key]
  LiteLLM_CredentialsTable.credential_name: [litellm_credential_name]
  LiteLLM_EndUserTable.user_id: [end_user]
  LiteLLM_ProxyModelTable.model_id: [model_id]
  LiteLLM_TeamTable.team_id: [team_id]
sameOwner: [api_key, LiteLLM_ManagedFileTable.updated_by, LiteLLM_ManagedObjectTable.updated_by]
values:
  action: updated
  admins: '{<LiteLLM_UserTable.user_id>}'
  aliases: '{}'
  allowed_cache_controls: '{no-cache}'
  allowed_model_region: eu
  allowed_routes: '{llm_api_routes}'
  api_base: https://example.org/v1
  auth_type: api_key
  before_value: '{"user_email": "<marker>@example.com", "user_alias": "<text>"}'
  budget_duration: 30d
  cache_hit: 'False'
  cache_key: <hex>
  call_type: acompletion
  config: '{}'
  custom_llm_provider: openai
  date: '2024-01-01'
  exception_type: RateLimitError
  file_purpose: batch
  flat_model_file_ids: '{file-<hex:22>}'
  key_name: sk-...<hex:4>
  mcp_namespaced_tool_name: null
  members: '{<LiteLLM_UserTable.user_id>}'
  members_with_roles: '[{"role": "admin", "user_id": "<LiteLLM_UserTable.user_id>", "user_email": "<LiteLLM_UserTable.user_email>"}]'
  model: gpt-4o
  model_group: gpt-4o
  model_mappings: '{"<LiteLLM_ProxyModelTable.model_id>": "file-<hex:22>"}'
  model_max_budget: '{}'
  model_object_id: batch_<hex>
  model_spend: '{}'
  models: '{gpt-4o}'
  permissions: '{}'
  request_id: <uuid>
  request_tags: '["<text>"]'
  session_id: <uuid>
  status_code: '429'
  table_name: LiteLLM_UserTable
  teams: '{<LiteLLM_TeamTable.team_id>}'
  token: <hex><hex>
  transport: sse
  unified_file_id: <hex>
  unified_object_id: <hex>
  user_email: <marker>@example.com
  user_role: internal_user
  LiteLLM_EndUserTable.user_id: customer-<hex:8>
  LiteLLM_HealthCheckTable.status: healthy
  LiteLLM_MCPServerTable.status: healthy
  LiteLLM_ManagedObjectTable.status: completed
  LiteLLM_SpendLogs.status: success
  LiteLLM_TeamTable.team_id: <uuid>
  LiteLLM_UserNotifications.status: pending
  LiteLLM_UserTable.user_id: <uuid>
