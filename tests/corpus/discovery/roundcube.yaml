# Roundcube 1.6. Model-labelled; see README.md.
name: roundcube
heldOut: false
tables: 17
subject: users
owned:
  cache: user_id
  cache_index: user_id
  cache_messages: user_id
  cache_thread: user_id
  collected_addresses: user_id
  contactgroupmembers: contactgroup_id
  contactgroups: user_id
  contacts: user_id
  dictionary: user_id
  filestore: user_id
  identities: user_id
  responses: user_id
  searches: user_id
sameOwner: [contactgroupmembers.contact_id]
values:
  bcc: <text>@example.org
  email: <text>@example.org
  language: en_US
  reply-to: <text>@example.org
  cache.cache_key: IMAP.mailboxes
  filestore.context: enigma
  identities.email: <users.username>
  users.mail_host: localhost
  users.username: <marker>@example.com
