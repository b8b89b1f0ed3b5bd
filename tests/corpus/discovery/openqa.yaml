# openQA 4.6. Model-labelled; see README.md.
name: openqa
heldOut: true
tables: 35
subject: users
# Scheduled products, their jobs and their results belong to the project, so they have no owner.
# The assignee of a bug is copied from another system, and the owner of a lock is a job.
owned:
  api_keys: user_id
  audit_events: user_id
  comments: user_id
  developer_sessions: user_id
references:
  jobs.id: [locked_by]
  machines.name: [machine]
  test_suites.name: [test]
values:
  arch: x86_64
  assignee: <text>@example.org
  backend: qemu
  connection_id: <hex>
  distri: opensuse
  event: comment_create
  event_data: '{"id": <comments.id>, "text": "<comments.text>"}'
  provider: ''
  result: passed
  state: done
  assets.type: iso
  bugs.status: NEW
  comments.group_id: null
  comments.parent_group_id: null
  scheduled_products.status: scheduled
  users.email: <marker>@example.com
  users.nickname: user<marker>
  users.username: https://id.example.org/openid/user/user<marker>
