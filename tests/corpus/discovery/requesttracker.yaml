# Request Tracker 5.0. Model-labelled; see README.md.
name: requesttracker
heldOut: false
tables: 33
subject: users
owned:
  articles: creator
  attachments: transactionid
  attributes: objectid
  authtokens: owner
  cachedgroupmembers: memberid
  groupmembers: memberid
  links: localbase
  objectcustomfieldvalues: objectid
  objecttopics: objectid
  principals: id
  tickets: creator
  transactions: creator
references:
  users.id: [creator, lastupdatedby, owner, memberid, principals.id, attributes.objectid, objectcustomfieldvalues.objectid]
  tickets.id: [effectiveid, localbase, localtarget, transactions.objectid]
  transactions.id: [transactionid]
  articles.id: [objecttopics.objectid]
  cachedgroupmembers.id: [via]
  groups.id: [groupid, immediateparentid, principalid]
  queues.id: [queue, objectid]
  catalogs.id: [catalog]
  classes.id: [class, topics.objectid]
  customfields.id: [customfield, basedon]
  customroles.id: [customrole]
  scrips.id: [scrip]
  scripactions.id: [scripaction]
  scripconditions.id: [scripcondition]
  templates.name: [template]
  topics.id: [topic]
sameOwner: [effectiveid, via, attachments.creator, attributes.creator, attributes.lastupdatedby, authtokens.creator,
  authtokens.lastupdatedby, links.creator, links.lastupdatedby, users.lastupdatedby]
shared: [links.localtarget]
values:
  commentaddress: <text>@example.org
  contentencoding: none
  contenttype: text/plain
  correspondaddress: <text>@example.org
  ismerged: null
  lang: en
  lifecycle: default
  lookuptype: RT::User
  newreference: null
  objecttype: RT::Queue
  oldreference: null
  parent: 0
  referencetype: null
  rightname: ShowTicket
  sla: standard
  stage: TransactionCreate
  timezone: UTC
  acl.principaltype: Group
  articles.uri: fsck.com-article://example.org/article/<articles.id>
  assets.status: in-use
  attachments.headers: 'From: <users.emailaddress>'
  attachments.messageid: <hex>@example.org
  attributes.contenttype: storable
  attributes.name: SavedSearch
  attributes.objecttype: RT::User
  customfields.type: Freeform
  groups.domain: UserDefined
  # Users and groups draw their IDs from one sequence.
  groups.id: [21, 22, 23, 24, 25, 26, 27, 28, 29, 30, 31, 32, 33, 34, 35, 36, 37, 38, 39, 40]
  groups.instance: 0
  links.base: fsck.com-rt://example.org/ticket/<links.localbase>
  links.target: fsck.com-rt://example.org/ticket/<links.localtarget>
  links.type: RefersTo
  objectcustomfields.objectid: 0
  objectcustomfieldvalues.objecttype: RT::User
  objecttopics.objecttype: RT::Article
  principals.principaltype: User
  templates.type: Perl
  tickets.status: open
  tickets.type: ticket
  topics.objecttype: RT::Class
  transactions.field: Subject
  transactions.objecttype: RT::Ticket
  transactions.type: Set
  users.creator: '<users.id:1>'
  users.emailaddress: <marker>@example.com
  users.name: user<marker>
