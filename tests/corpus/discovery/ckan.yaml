# CKAN 2.11. Model-labelled; see README.md.
name: ckan
heldOut: true
tables: 36
subject: user
# Datasets belong to organizations, so they have no owner. Members are users. The logged activity is an edit of one's own profile.
# A revision names its author, but is the history of the catalog. Page views are counted by a hash that leads to no account.
owned:
  activity: user_id
  activity_detail: activity_id
  api_token: user_id
  dashboard: user_id
  member: table_id
  member_revision: table_id
  package_member: user_id
  user_following_dataset: follower_id
  user_following_group: follower_id
  user_following_user: follower_id
references:
  user.id: [user_id, creator_user_id, table_id, activity.object_id, activity_detail.object_id]
  user.name: [revision.author]
  group.id: [group_id, owner_org, group_revision.id, group_revision.continuity_id]
  group_extra.id: [group_extra_revision.id, group_extra_revision.continuity_id]
  member.id: [member_revision.id, member_revision.continuity_id]
  package.id: [package_id, package_revision.id, package_revision.continuity_id]
  package_extra.id: [package_extra_revision.id, package_extra_revision.continuity_id]
  package_tag.id: [package_tag_revision.id, package_tag_revision.continuity_id]
  resource.id: [entity_id, resource_revision.id, resource_revision.continuity_id]
  revision.id: [revision_id]
sameOwner: [activity.object_id, activity_detail.object_id, member_revision.id, member_revision.continuity_id]
shared: [user_following_user.object_id]
values:
  approval_status: approved
  author_email: <text>@example.org
  capacity: editor
  data: '{"user": {"name": "<user.name>", "fullname": "<user.fullname>"}}'
  entity_type: resource
  expired_id: null
  format: CSV
  id: <uuid>
  image_url: https://example.org/<text>.png
  is_organization: true
  lang_code: de
  license_id: cc-by
  maintainer_email: <text>@example.org
  mimetype: text/csv
  object_type: User
  state: active
  table_name: user
  tracking_type: page
  url: https://example.org/<text>
  user_key: <hex>
  activity.activity_type: changed user
  activity_detail.activity_type: changed
  group.type: organization
  group_revision.type: organization
  package.type: dataset
  package_revision.type: dataset
  system_info.id: [1]
  system_info_revision.id: <system_info.id>
  user.email: <marker>@example.com
  user.name: user<marker>
