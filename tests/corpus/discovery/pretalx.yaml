# pretalx 2024.3. Model-labelled; see README.md.
name: pretalx
heldOut: false
tables: 55
subject: person_user
owned:
  authtoken_token: user_id
  common_activitylog: person_id
  event_team_members: user_id
  event_teaminvite: email
  mail_queuedmail: mail_queuedmail_to_users.queuedmail_id
  mail_queuedmail_to_users: user_id
  person_speakerprofile: user_id
  person_user_groups: user_id
  person_user_user_permissions: user_id
  schedule_availability: person_id
  submission_answer: person_id
  submission_answer_options: answer_id
  submission_feedback: speaker_id
  submission_resource: submission_id
  submission_review: user_id
  submission_review_scores: review_id
  submission_submission: submission_submission_speakers.submission_id
  submission_submission_assigned_reviewers: user_id
  submission_submission_speakers: user_id
  submission_submission_tags: submission_id
  submission_submissionfavourite: user_id
references:
  person_user.email: [event_teaminvite.email, mail_queuedmail.to]
  submission_submission.id: [common_activitylog.object_id]
sameOwner: [mail_queuedmail.to, submission_feedback.talk_id]
values:
  action_type: pretalx.submission.update
  anonymised_data: '{"title": "<text>"}'
  bcc: <text>@example.org
  cc: <text>@example.org
  content_locale: en
  is_active: true
  locale: en
  pending_state: accepted
  reply_to: <text>@example.org
  state: submitted
  timezone: UTC
  common_activitylog.content_type_id: '<django_content_type.id:1>'
  common_activitylog.data: '{"title": "<text>"}'
  django_content_type.app_label: [submission, person]
  django_content_type.model: [submission, user]
  event_event.email: <text>@example.org
  person_user.code: '<hex:6>'
  person_user.email: <marker>@example.com
  person_user.nick: user<marker>
  schedule_availability.room_id: null
  submission_answer.review_id: null
  submission_answer.submission_id: null
  submission_submission.code: '<hex:6>'
