# n8n 1.x, as of @n8n/db 0.34. Model-labelled; see README.md.
name: n8n
heldOut: true
tables: 52
subject: user
# Projects are those of teams, so their workflows, credentials and executions have no owner. A workflow's version names its author.
# Stored files are attachments of chat messages.
owned:
  auth_identity: userId
  binary_data: sourceId
  chat_hub_agents: ownerId
  chat_hub_messages: sessionId
  chat_hub_sessions: ownerId
  oauth_access_tokens: userId
  oauth_authorization_codes: userId
  oauth_refresh_tokens: userId
  oauth_user_consents: userId
  project_relation: userId
  user_api_keys: userId
references:
  chat_hub_agents.id: [agentId]
  chat_hub_agents.name: [agentName]
  chat_hub_messages.id: [sourceId]
  execution_entity.id: [retryOf]
  project.name: [projectName]
  workflow_entity.name: [workflowName]
  workflow_history.versionId: [workflow_entity.versionId]
sameOwner: [agentId, agentName]
values:
  audience: public-api
  authorEmail: <text>@example.org
  authors: <user.firstName> <user.lastName>
  codeChallenge: <hex>
  codeChallengeMethod: S256
  deletedAt: null
  event: activated
  method: POST
  mimeType: application/pdf
  mode: webhook
  model: gpt-4o
  provider: openai
  providerId: user<marker>
  providerType: ldap
  redirectUri: https://example.org/callback
  retrySuccessId: null
  scopes: '["workflow:read"]'
  sourceType: chat_message_attachment
  status: success
  tools: '[]'
  vote: up
  # Each message is the first of its conversation.
  chat_hub_messages.previousMessageId: null
  chat_hub_messages.retryOfMessageId: null
  chat_hub_messages.revisionOfMessageId: null
  chat_hub_messages.type: human
  credentials_entity.type: openAiApi
  oauth_authorization_codes.state: <hex>
  project.type: team
  shared_credentials.role: credential:owner
  shared_workflow.role: workflow:owner
  user.email: <marker>@example.com
  workflow_entity.id: <hex:16>
  workflow_history.versionId: <uuid>
