# Apache Superset 4.1. Model-labelled; see README.md.
name: superset
heldOut: false
tables: 47
subject: ab_user
# Charts, dashboards and reports are the organization's content, with any number of editors, so they have no owner.
# A registration is deleted when it becomes an account.
owned:
  ab_user_role: user_id
  dashboard_user: user_id
  database_user_oauth2_tokens: user_id
  favstar: user_id
  key_value: created_by_fk
  logs: user_id
  query: user_id
  report_schedule_user: user_id
  saved_query: user_id
  slice_user: user_id
  sqlatable_user: user_id
  tab_state: user_id
  table_schema: tab_state_id
  user_attribute: user_id
  user_favorite_tag: user_id
references:
  ab_user.id: [created_by_fk, changed_by_fk]
  dashboards.id: [dashboard_id, obj_id, object_id]
  slices.id: [slice_id]
  tab_state.id: [sql_editor_id]
  tables.id: [datasource_id]
  tables.table_name: [datasource_name]
sameOwner:
  - latest_query_id
  - saved_query_id
  - sql_editor_id
  - database_user_oauth2_tokens.changed_by_fk
  - database_user_oauth2_tokens.created_by_fk
  - key_value.changed_by_fk
  - saved_query.changed_by_fk
  - saved_query.created_by_fk
  - tab_state.changed_by_fk
  - tab_state.created_by_fk
  - table_schema.changed_by_fk
  - table_schema.created_by_fk
  - user_attribute.changed_by_fk
  - user_attribute.created_by_fk
values:
  action: DashboardRestApi.get
  avatar_url: https://example.org/<text>.png
  catalog: warehouse
  class_name: Dashboard
  client_id: <hex:11>
  configuration_method: sqlalchemy_form
  creation_method: alerts_reports
  crontab: 0 9 * * 1
  ctas_method: TABLE
  datasource_type: table
  datasource_uid: <tables.id>__table
  filter_type: Regular
  last_state: Success
  limiting_factor: NOT_LIMITED
  metric_type: count
  object_type: dashboard
  recipient_config_json: '{"target": "<ab_user.email>"}'
  referrer: https://example.org/superset/dashboard/<text>/
  registration_hash: <uuid>
  report_format: PNG
  resource: dashboard_permalink
  results_key: <uuid>
  schema: public
  state: Success
  status: success
  timezone: UTC
  tmp_schema_name: public
  validator_type: operator
  viz_type: pie
  ab_register_user.email: <text>@example.org
  ab_user.email: <marker>@example.com
  ab_user.username: user<marker>
  logs.json: '{"q": "<text>"}'
  report_recipient.type: Email
  report_schedule.type: Report
  table_columns.type: VARCHAR
  table_schema.table: orders
  tag.type: custom
