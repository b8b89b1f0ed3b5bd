# Mattermost 6.7. Model-labelled; see README.md.
name: mattermost
heldOut: false
tables: 54
subject: users
# Teams, channels, emoji, compliance reports and terms of service have no owner. A bot has an account of its own, which is not filled.
owned:
  audits: userid
  bots: ownerid
  channelmemberhistory: userid
  channelmembers: userid
  commands: creatorid
  commandwebhooks: userid
  fileinfo: creatorid
  groupmembers: userid
  incomingwebhooks: userid
  oauthaccessdata: userid
  oauthapps: creatorid
  oauthauthdata: userid
  outgoingwebhooks: creatorid
  posts: userid
  preferences: userid
  productnoticeviewstate: userid
  reactions: userid
  sessions: userid
  sharedchannelattachments: fileid
  sharedchannelusers: userid
  sidebarcategories: userid
  sidebarchannels: userid
  status: userid
  teammembers: userid
  threadmemberships: userid
  threads: postid
  tokens: extra
  uploadsessions: userid
  useraccesstokens: userid
  usertermsofservice: userid
references:
  users.id: [userid, creatorid, ownerid]
  users.email: [teams.email, compliances.emails]
  posts.id: [postid, rootid, lastpostid]
  fileinfo.id: [fileid]
  sessions.id: [sessionid]
  commands.id: [commandid]
  oauthapps.id: [clientid]
  sidebarcategories.id: [categoryid]
  channels.id: [channelid, publicchannels.id]
  teams.id: [teamid]
  usergroups.id: [groupid]
  schemes.id: [schemeid]
  termsofservice.id: [termsofserviceid]
  remoteclusters.remoteid:
    [sharedchannelattachments.remoteid, sharedchannelremotes.remoteid, sharedchannels.remoteid, sharedchannelusers.remoteid]
sameOwner: [sessionid, categoryid, fileinfo.postid]
values:
  authservice: ldap
  callbackurls: '["https://example.org/<text>"]'
  contenttype: application/json
  createat: 1704110400000
  deleteat: 0
  extension: png
  fileids: '["<fileinfo.id>"]'
  filenames: '[]'
  iconurl: https://example.org/<text>.png
  locale: en
  mattermostappid: ''
  method: P
  mimetype: image/png
  noticeid: desktop_upgrade
  originalid: ''
  participants: '["<users.id>"]'
  pluginid: ''
  prevstatus: away
  redirecturi: https://example.org/callback
  remoteid: ''
  reqfileid: ''
  roles: ''
  scope: user
  sorting: manual
  timezone: '{"automaticTimezone": "UTC", "manualTimezone": "", "useAutomaticTimezone": "true"}'
  updateat: 1704110400000
  audits.action: /api/v4/users/login
  bots.userid: '<hex:26>'
  channelmembers.notifyprops: '{"desktop": "default", "email": "default", "mark_unread": "all", "push": "default"}'
  channels.type: O
  compliances.status: finished
  compliances.type: adhoc
  jobs.status: success
  jobs.type: migrations
  linkmetadata.type: opengraph
  pluginkeyvaluestore.pluginid: com.mattermost.nps
  posts.type: ''
  preferences.category: custom_status
  preferences.name: recent_custom_statuses
  reactions.emojiname: smile
  remoteclusters.remoteid: '<hex:26>'
  schemes.scope: team
  sessions.roles: system_user
  sidebarcategories.id: '<hex:26>'
  sidebarcategories.type: custom
  status.status: online
  teams.type: O
  threads.channelid: <posts.channelid>
  tokens.extra: '{"UserId":"<users.id>","Email":"<users.email>"}'
  tokens.type: password_recovery
  uploadsessions.type: attachment
  usergroups.remoteid: <uuid>
  usergroups.source: ldap
  users.email: <marker>@example.com
  users.roles: system_user
  users.username: user<marker>
