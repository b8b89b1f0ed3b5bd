# Gitea 1.25. Model-labelled; see README.md.
name: gitea
heldOut: false
tables: 112
subject: user
# Repositories, their workflow runs, projects and packages belong to organization 21, so they have no owner.
# Secrets, variables, runners and webhooks are those of a user's own settings.
owned:
  access: user_id
  access_token: uid
  action: act_user_id
  action_runner: owner_id
  action_runner_token: owner_id
  action_tasks_version: owner_id
  action_variable: owner_id
  attachment: uploader_id
  auth_token: user_id
  collaboration: user_id
  comment: poster_id
  email_address: uid
  email_hash: email
  external_login_user: user_id
  follow: user_id
  gpg_key: owner_id
  gpg_key_import: key_id
  hook_task: hook_id
  issue: poster_id
  issue_assignees: assignee_id
  issue_content_history: poster_id
  issue_dependency: issue_id
  issue_label: issue_id
  issue_pin: issue_id
  issue_user: uid
  issue_watch: user_id
  lfs_lock: owner_id
  notification: user_id
  oauth2_application: uid
  oauth2_authorization_code: grant_id
  oauth2_grant: user_id
  org_user: uid
  package_cleanup_rule: owner_id
  project_issue: issue_id
  public_key: owner_id
  pull_auto_merge: doer_id
  pull_request: issue_id
  reaction: user_id
  repo_redirect: owner_id
  repo_transfer: doer_id
  review: reviewer_id
  review_state: user_id
  secret: owner_id
  star: uid
  stopwatch: user_id
  task: doer_id
  team_invite: email
  team_user: uid
  tracked_time: user_id
  two_factor: uid
  user_badge: user_id
  user_blocking: blocker_id
  user_open_id: uid
  user_redirect: redirect_user_id
  user_setting: user_id
  watch: user_id
  webauthn_credential: user_id
  webhook: owner_id
references:
  user.id: [user_id, uid, owner_id, act_user_id, approved_by, assignee_id, blockee_id, blocker_id, creator_id, deleted_by_id, doer_id,
    follow_id, inviter_id, merger_id, poster_id, publisher_id, pusher_id, recipient_id, redirect_user_id, resolve_doer_id, reviewer_id,
    trigger_user_id, updated_by, uploader_id]
  user.email: [email_hash.email, team_invite.email]
  action_run.id: [run_id]
  action_run_job.id: [action_task.job_id]
  action_runner.id: [runner_id]
  action_schedule.id: [schedule_id]
  action_task.id: [task_id]
  badge.id: [badge_id]
  comment.id: [comment_id, ref_comment_id]
  dbfs_meta.id: [meta_id]
  gpg_key.key_id: [gpg_key_import.key_id]
  issue.id: [issue_id, dependency_id, dependent_issue_id, ref_issue_id]
  label.id: [label_id]
  login_source.id: [login_source_id, user.login_source]
  milestone.id: [milestone_id, old_milestone_id]
  oauth2_application.id: [application_id]
  oauth2_grant.id: [grant_id]
  package.id: [package_id]
  package_blob.id: [blob_id]
  package_version.id: [version_id, ref_id]
  project.id: [project_id, old_project_id]
  project_board.id: [project_board_id]
  pull_request.id: [pull_id]
  repository.id: [repo_id, base_repo_id, fork_id, group_id, head_repo_id, redirect_repo_id, ref_repo_id, repository_id, template_id]
  review.id: [review_id]
  team.id: [team_id]
  topic.id: [topic_id]
  tracked_time.id: [time_id]
  webhook.id: [hook_id]
sameOwner: [review_id, time_id, attachment.issue_id, issue_content_history.issue_id, action.comment_id]
shared: [action.user_id, follow.follow_id, issue_dependency.dependency_id, repo_transfer.recipient_id, user_blocking.blockee_id]
values:
  agent_labels: '["ubuntu-latest"]'
  assignee_team_id: 0
  attestation_type: none
  base_branch: main
  client_id: <uuid>
  code_challenge_method: S256
  color: '#ee0701'
  comment_meta_data: null
  commit_id: <hex>
  commit_sha: <hex>
  default_branch: main
  diff_view_style: unified
  email_notifications_preference: enabled
  event: push
  event_type: push
  events: '{"push_only": true}'
  http_method: POST
  is_activated: true
  is_active: true
  is_primary: true
  login_type: 6
  merge_base: <hex>
  merge_style: squash
  merged_commit_id: <hex>
  mode: 1
  object_format_name: sha1
  op_type: 10
  org_id: 21
  original_author: ''
  original_author_id: 0
  passwd_hash_algo: pbkdf2$50000$50
  payload_content: '{"value": "<text>"}'
  primary_key_id: ''
  provider: openidConnect
  ref: refs/heads/main
  ref_name: refs/heads/main
  ref_type: 0
  release_id: 0
  reviewer_team_id: 0
  state: success
  status: 1
  team_i_ds: '[]'
  theme: gitea-auto
  trigger_event: push
  type: 1
  url: https://example.org/<text>
  uuid: <uuid>
  access_token.scope: read:repository
  action_artifact.owner_id: 21
  action_run.owner_id: 21
  action_run_job.owner_id: 21
  action_runner.repo_id: 0
  action_runner_token.repo_id: 0
  action_schedule.owner_id: 21
  action_task.owner_id: 21
  action_tasks_version.repo_id: 0
  action_variable.repo_id: 0
  attachment.comment_id: 0
  comment.commit_id: 0
  comment.type: 0
  deploy_key.key_id: 21
  email_address.email: <marker>@example.com
  email_address.lower_email: <marker>@example.com
  external_login_user.email: <marker>@example.com
  gpg_key.emails: '[{"Email": "<user.email>"}]'
  gpg_key.key_id: '<hex:16>'
  issue_content_history.comment_id: 0
  notification.source: 1
  oauth2_grant.scope: openid
  package.owner_id: 21
  package.type: npm
  package_cleanup_rule.type: npm
  project.owner_id: 21
  protected_branch.approvals_whitelist_user_i_ds: '[<user.id>]'
  protected_branch.force_push_allowlist_user_i_ds: '[<user.id>]'
  protected_branch.merge_whitelist_user_i_ds: '[<user.id>]'
  protected_branch.whitelist_user_i_ds: '[<user.id>]'
  protected_tag.allowlist_user_i_ds: '[<user.id>]'
  reaction.comment_id: 0
  reaction.type: heart
  repository.owner_id: 21
  repository.owner_name: acme
  secret.repo_id: 0
  task.owner_id: 21
  user.avatar_email: <marker>@example.com
  user.email: <marker>@example.com
  user.language: en-US
  user.lower_name: user<marker>
  user.name: user<marker>
  user.type: 0
  user_setting.setting_key: activitypub.priv_pem
  webhook.content_type: 1
  webhook.repo_id: 0
  webhook.type: gitea
