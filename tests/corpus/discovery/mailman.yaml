# Mailman 3 Web (Postorius and HyperKitty 1.3). Model-labelled; see README.md.
name: mailman
heldOut: false
tables: 37
subject: auth_user
# Archived messages belong to their senders. Lists, threads and tags have no owner.
owned:
  account_emailaddress: user_id
  account_emailconfirmation: email_address_id
  auth_user_groups: user_id
  auth_user_user_permissions: user_id
  django_admin_log: user_id
  django_mailman3_profile: user_id
  hyperkitty_attachment: email_id
  hyperkitty_email: sender_id
  hyperkitty_favorite: user_id
  hyperkitty_lastview: user_id
  hyperkitty_mailinglist_moderators: user_id
  hyperkitty_mailinglist_owners: user_id
  hyperkitty_profile: user_id
  hyperkitty_sender: address
  hyperkitty_tagging: user_id
  hyperkitty_vote: user_id
  socialaccount_socialaccount: user_id
  socialaccount_socialtoken: account_id
references:
  auth_user.email: [account_emailaddress.email, hyperkitty_sender.address]
  hyperkitty_email.id: [parent_id]
  hyperkitty_email.message_id: [in_reply_to]
  hyperkitty_email.message_id_hash: [hyperkitty_thread.thread_id]
  hyperkitty_mailinglist.id: [object_id]
  hyperkitty_mailinglist.list_id: [identifier]
  hyperkitty_mailinglist.name: [object_repr]
sameOwner: [account_emailaddress.email]
values:
  action_flag: 2
  archive_policy: 2
  archive_rendering_mode: text
  color: '#cc0000'
  content_type: text/plain
  context: list
  encoding: utf-8
  language: en
  list_id: <text>.lists.example.org
  mailman_id: <hex>
  message_id: <hex>@mail.example.org
  message_id_hash: <hex>
  provider: github
  schedule_type: D
  auth_user.email: <marker>@example.com
  auth_user.username: user<marker>
  django_admin_log.content_type_id: '<django_content_type.id:1>'
  django_content_type.app_label: [hyperkitty, auth]
  django_content_type.model: [mailinglist, user]
  django_mailman3_profile.timezone: UTC
  hyperkitty_email.timezone: 0
  hyperkitty_mailinglist.name: <text>@lists.example.org
  hyperkitty_vote.value: 1
