# ejabberd 23.01. Model-labelled; see README.md.
name: ejabberd
heldOut: false
tables: 41
subject: users
# Rooms and channels have no owner. The nodes are those of personal eventing, so each belongs to the account that hosts it.
owned:
  archive: username
  archive_prefs: username
  last: username
  mix_pam: username
  mix_participant: username
  mix_subscription: username
  motd: username
  mqtt_pub: username
  muc_online_users: username
  muc_registered: jid
  muc_room_subscribers: jid
  oauth_token: jid
  privacy_default_list: username
  privacy_list: username
  privacy_list_data: id
  private_storage: username
  proxy65: jid_i
  pubsub_item: nodeid
  pubsub_node: host
  pubsub_node_option: nodeid
  pubsub_node_owner: nodeid
  pubsub_state: jid
  pubsub_subscription_opt: pubsub_state.subscriptions
  push_session: username
  roster_version: username
  rostergroups: username
  rosterusers: username
  sm: username
  spool: username
  sr_user: jid
  vcard: username
  vcard_search: lusername
references:
  users.username: [username, lusername]
  # The accounts do not store their JIDs, so this column stands in as the target.
  sr_user.jid: [bare_peer, rosterusers.jid, mix_channel.jid, privacy_list_data.value]
  privacy_list.name: [privacy_default_list.name]
  mix_channel.channel: [channel]
  muc_room.name: [room, muc_online_room.name, muc_online_users.name]
  sr_group.name: [sr_user.grp]
sameOwner: [vcard_search.username, privacy_default_list.name]
values:
  action: d
  affiliation: 'n'
  ask: 'N'
  content_type: text/plain
  creation: '001704:110400:000000'
  def: always
  domain: chat.example.com
  grant_type: password
  host: conference.chat.example.com
  jid: <users.username>@chat.example.com
  jid_i: <users.username>@chat.example.com/phone
  kind: chat
  modification: '001704:110400:000000'
  namespace: storage:bookmarks
  node: ejabberd@localhost
  node_i: ejabberd@localhost
  node_t: ejabberd@localhost
  nodes: '[<<"urn:xmpp:mucsub:nodes:messages">>]'
  opt_name: DELIVER
  opt_value: '1'
  owner: <users.username>@chat.example.com
  parent: ''
  peer: <archive.bare_peer>/phone
  pid: '<hex:8>'
  pid_i: '<hex:8>'
  pid_t: '<hex:8>'
  plugin: pep
  priority: '0'
  publisher: <users.username>@chat.example.com/phone
  scope: sasl_auth
  seconds: '1704110400'
  server_host: chat.example.com
  service: mix.chat.example.com
  sid: <hex>
  subid: '<hex:13>'
  subscribe: ''
  subscription: B
  subscriptions: 's:<pubsub_subscription_opt.subid>'
  t: j
  version: <hex>
  mix_pam.channel: <mix_participant.channel>
  mix_pam.id: <mix_participant.id>
  mix_participant.id: '<hex:20>'
  mix_subscription.channel: <mix_participant.channel>
  mix_subscription.node: urn:xmpp:mix:nodes:messages
  motd.xml: ''
  muc_online_users.server: chat.example.com
  pubsub_item.itemid: '<hex:13>'
  pubsub_node.host: <users.username>@chat.example.com
  pubsub_node.node: urn:xmpp:microblog:0
  pubsub_node_option.name: title
  push_session.node: <text>
  push_session.service: push.example.org
  rostergroups.jid: <rosterusers.jid>
  rosterusers.server: 'N'
  rosterusers.type: item
  users.username: user<marker>
  vcard_search.email: <marker>@example.com
  vcard_search.lemail: <marker>@example.com
