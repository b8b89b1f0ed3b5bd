# Redmine 5.0. Model-labelled; see README.md.
name: redmine
heldOut: false
tables: 54
subject: users
owned:
  attachments: author_id
  changes: changeset_id
  changeset_parents: changeset_id
  changesets: user_id
  changesets_issues: changeset_id
  comments: author_id
  custom_values: customized_id
  email_addresses: user_id
  groups_users: user_id
  import_items: import_id
  imports: user_id
  issue_relations: issue_from_id
  issues: author_id
  journal_details: journal_id
  journals: user_id
  member_roles: member_id
  members: user_id
  messages: author_id
  news: author_id
  queries: user_id
  queries_roles: query_id
  time_entries: user_id
  tokens: user_id
  user_preferences: user_id
  watchers: user_id
  wiki_content_versions: author_id
references:
  users.id: [user_id, author_id, assigned_to_id, default_assigned_to_id, customized_id]
  issues.id: [issue_id, issue_from_id, issue_to_id, issues.parent_id, container_id, journalized_id, watchable_id, obj_id]
  news.id: [commented_id]
  messages.id: [messages.parent_id, last_message_id]
  changesets.id: [changeset_id, changeset_parents.parent_id]
  imports.id: [import_id]
  journals.id: [journal_id]
  members.id: [member_id]
  queries.id: [query_id, default_issue_query_id]
  projects.id: [project_id, projects.parent_id]
  boards.id: [board_id]
  repositories.id: [repository_id]
  custom_fields.id: [custom_field_id]
  roles.id: [role_id, managed_role_id]
  trackers.id: [tracker_id]
  enumerations.id: [documents.category_id, priority_id, activity_id]
  issue_categories.id: [issues.category_id]
  issue_statuses.id: [status_id, default_status_id, old_status_id, new_status_id]
  versions.id: [fixed_version_id, default_version_id]
  auth_sources.id: [auth_source_id]
  wikis.id: [wiki_id, redirects_to_wiki_id]
  wiki_pages.id: [page_id]
  wiki_contents.id: [wiki_content_id]
sameOwner: [obj_id]
shared: [issue_relations.issue_to_id]
values:
  commented_type: News
  compression: ''
  container_type: Issue
  content_type: image/png
  customized_type: Principal
  disk_directory: 2024/01
  from_revision: <hex>
  inherited_from: null
  is_default: true
  journalized_type: Issue
  last_reply_id: null
  parent_id: null
  prop_key: description
  property: attr
  relation_type: relates
  revision: <hex>
  scmid: <hex>
  time_zone: UTC
  twofa_scheme: totp
  watchable_type: Issue
  changes.action: M
  changesets.committer: '<users.login> <<email_addresses.address>>'
  custom_fields.type: UserCustomField
  email_addresses.address: <marker>@example.com
  groups_users.group_id: 21
  imports.type: IssueImport
  issues.root_id: '<issues.id:1>'
  queries.column_names: '--- []'
  queries.group_by: status
  queries.options: '--- {}'
  queries.sort_criteria: '--- []'
  queries.type: IssueQuery
  tokens.action: api
  users.language: en
  users.login: user<marker>
  users.mail_notification: only_my_events
  users.type: User
