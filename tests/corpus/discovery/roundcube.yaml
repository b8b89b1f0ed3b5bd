# Roundcube 1.6. Model-labelled; see README.md.
name: roundcube
heldOut: false
tables: 17
subject: users
personal:
  cache: [user_id]
  cache_index: [user_id]
  cache_messages: [user_id]
  cache_thread: [user_id]
  collected_addresses: [user_id]
  contactgroupmembers: [contactgroup_id, contact_id]
  contactgroups: [user_id]
  contacts: [user_id]
  dictionary: [user_id]
  filestore: [user_id]
  identities: [user_id]
  responses: [user_id]
  searches: [user_id]
  session: [ip]
  users: [user_id, username]
