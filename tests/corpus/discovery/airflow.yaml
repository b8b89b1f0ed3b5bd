# Apache Airflow 2.10. Model-labelled; see README.md.
name: airflow
heldOut: false
tables: 48
subject: ab_user
# Workflows and their runs have no owner. A workflow's "owner" is a label in its source code, not an account.
owned:
  ab_register_user: email
  ab_user_role: user_id
  dag_run_note: user_id
  log: owner
  task_instance_note: user_id
references:
  ab_user.email: [ab_register_user.email]
  ab_user.username: [ab_register_user.username, log.owner]
  dag.dag_id: [dag_id, source_dag_id]
  dag.fileloc: [fileloc]
  dag_pickle.id: [pickle_id]
  dag_run.id: [dag_run_id]
  dag_run.run_id: [run_id, source_run_id]
  dataset.id: [dataset_id]
  job.id: [job_id, creating_job_id, queued_by_job_id, triggerer_id]
  slot_pool.pool: [pool]
  task_instance.task_id: [task_id, source_task_id]
  trigger.id: [trigger_id]
sameOwner: [ab_register_user.username]
values:
  active: true
  callback_type: DagCallbackRequest
  conn_type: postgres
  dag_hash: <hex>
  default_view: grid
  executor: LocalExecutor
  executor_class: LocalExecutor
  job_type: LocalTaskJob
  map_index: -1
  operator: PythonOperator
  queue: default
  root_dag_id: null
  run_type: manual
  source_map_index: -1
  state: success
  unixname: airflow
  warning_type: non-existent pool
  ab_user.email: <marker>@example.com
  ab_user.username: user<marker>
  dag.owners: airflow
  dag_owner_attributes.owner: airflow
  log.event: trigger
  log.extra: '{"conf": "<text>"}'
  log.owner_display_name: <ab_user.first_name> <ab_user.last_name>
  session.session_id: <uuid>
  xcom.key: return_value
