# Camunda 7.22. Model-labelled; see README.md.
name: camunda
heldOut: false
tables: 49
subject: act_id_user
# A process or case instance belongs to the user who started it. Its tasks are assigned to others. Batches have no owner.
owned:
  act_ge_bytearray: act_id_user.picture_id_
  act_hi_actinst: proc_inst_id_
  act_hi_attachment: user_id_
  act_hi_caseactinst: case_inst_id_
  act_hi_caseinst: create_user_id_
  act_hi_comment: user_id_
  act_hi_dec_in: dec_inst_id_
  act_hi_dec_out: dec_inst_id_
  act_hi_decinst: user_id_
  act_hi_detail: proc_inst_id_
  act_hi_ext_task_log: proc_inst_id_
  act_hi_identitylink: user_id_
  act_hi_incident: proc_inst_id_
  act_hi_job_log: process_instance_id_
  act_hi_op_log: user_id_
  act_hi_procinst: start_user_id_
  act_hi_taskinst: proc_inst_id_
  act_hi_varinst: proc_inst_id_
  act_id_info: user_id_
  act_id_membership: user_id_
  act_id_tenant_member: user_id_
  act_ru_authorization: user_id_
  act_ru_case_execution: id_
  act_ru_case_sentry_part: case_inst_id_
  act_ru_event_subscr: execution_id_
  act_ru_execution: id_
  act_ru_ext_task: execution_id_
  act_ru_filter: owner_
  act_ru_identitylink: user_id_
  act_ru_incident: proc_inst_id_
  act_ru_job: process_instance_id_
  act_ru_task: proc_inst_id_
  act_ru_variable: proc_inst_id_
references:
  act_id_user.id_: [user_id_, start_user_id_, create_user_id_, assignee_, assigner_id_, owner_, resource_id_]
  act_id_tenant.id_: [tenant_id_]
  act_ge_bytearray.id_: [picture_id_]
  act_hi_procinst.id_: [proc_inst_id_, process_instance_id_, root_proc_inst_id_, act_ru_execution.id_, act_hi_actinst.parent_act_inst_id_]
  act_ru_execution.id_: [execution_id_, var_scope_]
  act_hi_caseinst.id_: [act_hi_caseinst.case_inst_id_, act_hi_caseactinst.case_inst_id_, act_ru_case_execution.id_]
  act_hi_actinst.id_: [act_inst_id_]
  act_hi_taskinst.id_: [act_ru_task.id_, act_hi_actinst.task_id_, act_hi_attachment.task_id_, act_hi_comment.task_id_,
    act_hi_identitylink.task_id_, act_hi_op_log.task_id_]
  act_hi_varinst.id_: [var_inst_id_, act_ru_variable.id_]
  act_hi_incident.id_: [cause_incident_id_, root_cause_incident_id_, act_ru_incident.id_]
  act_hi_decinst.id_: [dec_inst_id_]
  act_hi_batch.id_: [act_ru_batch.id_]
  act_ru_job.id_: [job_id_, act_hi_incident.configuration_, act_ru_incident.configuration_]
  act_ru_ext_task.id_: [ext_task_id_, external_task_id_]
  act_ru_jobdef.id_: [job_def_id_, seed_job_def_id_, monitor_job_def_id_, batch_job_def_id_]
  act_re_deployment.id_: [deployment_id_]
  act_re_procdef.id_: [proc_def_id_, process_def_id_]
  act_re_procdef.key_: [proc_def_key_, process_def_key_]
  act_re_case_def.id_: [case_def_id_]
  act_re_case_def.key_: [case_def_key_]
  act_re_decision_def.id_: [dec_def_id_]
  act_re_decision_def.key_: [dec_def_key_]
  act_re_decision_def.name_: [dec_def_name_]
  act_re_decision_req_def.id_: [dec_req_id_]
  act_re_decision_req_def.key_: [dec_req_key_]
sameOwner: [id_, act_inst_id_, case_exec_id_, case_inst_id_, cause_incident_id_, configuration_, ext_task_id_, parent_act_inst_id_,
  resource_id_, root_cause_incident_id_, var_inst_id_, var_scope_, act_hi_actinst.task_id_, act_hi_job_log.job_id_,
  act_hi_actinst.execution_id_, act_hi_actinst.root_proc_inst_id_, act_hi_dec_in.root_proc_inst_id_, act_hi_dec_out.root_proc_inst_id_,
  act_hi_decinst.proc_inst_id_, act_hi_decinst.root_proc_inst_id_, act_hi_detail.execution_id_, act_hi_detail.root_proc_inst_id_,
  act_hi_ext_task_log.execution_id_, act_hi_ext_task_log.root_proc_inst_id_, act_hi_incident.execution_id_,
  act_hi_incident.root_proc_inst_id_, act_hi_job_log.execution_id_, act_hi_job_log.root_proc_inst_id_, act_hi_procinst.proc_inst_id_,
  act_hi_procinst.root_proc_inst_id_, act_hi_taskinst.execution_id_, act_hi_taskinst.root_proc_inst_id_, act_hi_varinst.execution_id_,
  act_hi_varinst.root_proc_inst_id_, act_ru_event_subscr.proc_inst_id_, act_ru_execution.proc_inst_id_,
  act_ru_execution.root_proc_inst_id_, act_ru_ext_task.proc_inst_id_, act_ru_incident.execution_id_, act_ru_job.execution_id_,
  act_ru_job.root_proc_inst_id_, act_ru_task.execution_id_, act_ru_variable.execution_id_]
values:
  act_id_: review
  act_name_: Review
  act_type_: userTask
  action_: AddComment
  activity_id_: review
  batch_id_: null
  bytearray_id_: null
  call_case_inst_id_: null
  call_proc_inst_id_: null
  case_act_id_: review
  case_act_name_: Review
  case_act_type_: humanTask
  case_execution_id_: null
  case_inst_id_: null
  clause_id_: clause1
  clause_name_: Applicant
  configuration_: null
  content_id_: null
  delegation_: PENDING
  delete_reason_: completed
  end_act_id_: end
  entity_type_: Task
  error_details_id_: null
  event_name_: approved
  event_type_: message
  failed_act_id_: notify
  failed_activity_id_: notify
  group_id_: null
  handler_cfg_: transition-create-scope
  handler_type_: async-continuation
  history_configuration_: null
  hostname_: engine1
  id_: <uuid>
  incident_type_: failedJob
  job_def_configuration_: async-before
  job_def_type_: async-continuation
  job_exception_stack_id_: null
  job_type_: async-continuation
  last_failure_log_id_: null
  lock_owner_: <uuid>
  operation_id_: <uuid>
  parent_act_inst_id_: null
  parent_id_: null
  parent_task_id_: null
  properties_: '{"description":"<text>"}'
  property_: description
  query_: '{"nameLike":"<text>"}'
  repeat_: null
  restarted_proc_inst_id_: null
  rev_: 1
  root_dec_inst_id_: null
  rule_id_: rule1
  sentry_id_: sentry1
  source_: review
  source_case_exec_id_: null
  standard_event_: complete
  start_act_id_: start
  super_case_exec_: null
  super_case_instance_id_: null
  super_exec_: null
  super_process_instance_id_: null
  suspension_state_: 1
  task_def_key_: review
  task_id_: null
  task_state_: Created
  text2_: null
  topic_name_: notify
  var_name_: result
  var_type_: string
  variable_event_: update
  variable_name_: reason
  worker_id_: worker1
  act_ge_bytearray.deployment_id_: null
  act_ge_bytearray.name_: image/png
  act_ge_bytearray.root_proc_inst_id_: null
  act_ge_bytearray.type_: 1
  act_hi_attachment.type_: url
  act_hi_batch.type_: instance-migration
  act_hi_comment.type_: comment
  act_hi_detail.name_: reason
  act_hi_detail.type_: VariableUpdate
  act_hi_identitylink.operation_type_: add
  act_hi_identitylink.type_: candidate
  act_hi_op_log.category_: TaskWorker
  act_hi_op_log.operation_type_: Update
  act_hi_procinst.state_: ACTIVE
  act_hi_varinst.name_: reason
  act_hi_varinst.state_: CREATED
  act_id_group.type_: WORKFLOW
  act_id_info.key_: phone
  act_id_info.type_: userinfo
  act_id_tenant_member.group_id_: null
  act_id_user.email_: <marker>@example.com
  act_id_user.id_: user<marker>
  act_ru_authorization.resource_type_: 1
  act_ru_authorization.root_proc_inst_id_: null
  act_ru_authorization.type_: 1
  act_ru_batch.type_: instance-migration
  act_ru_case_execution.parent_id_: null
  act_ru_case_sentry_part.type_: planItemOnPart
  act_ru_execution.parent_id_: null
  act_ru_execution.super_exec_: null
  act_ru_ext_task.error_details_id_: null
  act_ru_filter.resource_type_: Task
  act_ru_identitylink.type_: candidate
  act_ru_job.exception_stack_id_: null
  act_ru_job.type_: message
  act_ru_task.case_execution_id_: null
  act_ru_variable.batch_id_: null
  act_ru_variable.bytearray_id_: null
  act_ru_variable.case_execution_id_: null
  act_ru_variable.case_inst_id_: null
  act_ru_variable.name_: reason
  act_ru_variable.type_: string
