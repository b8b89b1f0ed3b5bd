# Redmine 5.0. Model-labelled; see README.md.
name: redmine
heldOut: true
tables: 54
subject: users
personal:
  attachments: [author_id]
  changesets: [user_id, committer]
  comments: [author_id]
  custom_values: []
  email_addresses: [user_id, address]
  groups_users: [user_id]
  import_items: [import_id]
  imports: [user_id]
  issue_categories: []
  issues: [author_id]
  journal_details: [journal_id]
  journals: [user_id]
  member_roles: [member_id]
  members: [user_id]
  messages: [author_id]
  news: [author_id]
  projects: []
  queries: [user_id]
  time_entries: [user_id]
  tokens: [user_id]
  user_preferences: [user_id]
  users: [id, login]
  watchers: [user_id]
  wiki_content_versions: [author_id]
  wiki_contents: [author_id]
