# Directus 10.13. Model-labelled; see README.md.
name: directus
heldOut: false
tables: 24
subject: directus_users
# Dashboards and flows are the project's configuration, so they have no owner. The logged activity is an edit of one's own profile.
owned:
  directus_activity: user
  directus_files: uploaded_by
  directus_notifications: recipient
  directus_presets: user
  directus_revisions: activity
  directus_sessions: user
  directus_shares: user_created
  directus_versions: user_created
references:
  directus_users.id: [user, directus_activity.item, directus_revisions.item]
  directus_collections.collection: [collection, many_collection, one_collection]
  directus_files.id: [avatar]
  directus_operations.id: [operation]
sameOwner: [avatar, directus_activity.item, directus_revisions.item]
values:
  accountability: all
  action: update
  appearance: auto
  charset: utf-8
  color: '#6644FF'
  embed: null
  filename_disk: <directus_files.id>.png
  filename_download: <text>.png
  hash: <hex>
  icon: bookmark
  item: <uuid>
  language: en-US
  layout: tabular
  layout_options: '{"spacing": "cozy"}'
  layout_query: '{"tabular": {"page": 1}}'
  method: POST
  next_token: null
  origin: https://example.org
  provider: default
  status: active
  storage: local
  theme_dark: Directus Default
  theme_dark_overrides: '{}'
  theme_light: Directus Default
  theme_light_overrides: '{}'
  trigger: event
  tus_id: <hex>
  directus_activity.collection: directus_users
  directus_files.type: image/png
  directus_notifications.status: inbox
  directus_operations.type: log
  directus_panels.type: metric
  directus_presets.role: null
  directus_revisions.collection: directus_users
  directus_revisions.data: '{"id": "<directus_users.id>", "email": "<directus_users.email>"}'
  directus_revisions.parent: null
  directus_revisions.version: null
  directus_sessions.share: null
  directus_users.email: <marker>@example.com
  directus_versions.key: draft
