# DAViCal 1.1.12. Model-labelled; see README.md.
name: davical
heldOut: false
tables: 34
subject: usr
# Contacts and attendees are outsiders. Their rows belong to the owner of the address book or calendar.
owned:
  access_ticket: dav_owner_id
  addressbook_address_adr: dav_id
  addressbook_address_email: dav_id
  addressbook_address_tel: dav_id
  addressbook_resource: dav_id
  caldav_data: user_no
  calendar_alarm: dav_id
  calendar_attendee: dav_id
  calendar_item: user_no
  collection: user_no
  dav_binding: dav_owner_id
  freebusy_ticket: user_no
  grants: by_principal
  group_member: member_id
  locks: dav_name
  principal: user_no
  property: dav_name
  relationship: from_user
  role_member: user_no
  session: user_no
  sync_changes: collection_id
  sync_tokens: collection_id
  tmp_password: user_no
  usr_setting: user_no
references:
  caldav_data.dav_etag: [calendar_item.dav_etag]
  caldav_data.dav_id: [dav_id]
  caldav_data.dav_name: [locks.dav_name, sync_changes.dav_name]
  collection.dav_name: [property.dav_name]
  supported_locales.locale: [usr.locale]
sameOwner: [collection_id, dav_etag, dav_id, dav_name, target_collection_id, target_resource_id]
shared: [grants.to_principal, relationship.to_user]
values:
  action: DISPLAY
  active: true
  attendee: mailto:<text>@example.org
  attendee_state: null
  bit_confers: '000000000001001000100001'
  caldav_type: VEVENT
  class: PUBLIC
  date_format_type: E
  dav_etag: <hex>
  default_privileges: '000000000001001000100001'
  depth: 0
  is_calendar: true
  opaquelocktoken: <uuid>
  parent_container: /<usr.username>/
  partstat: ACCEPTED
  principal_type_desc: [Person, Resource, Group]
  privileges: '000000000001001000100001'
  property_name: urn:ietf:params:xml:ns:caldav:calendar-description
  resourcetypes: '<DAV::collection/><urn:ietf:params:xml:ns:caldav:calendar/>'
  role: REQ-PARTICIPANT
  rrule: FREQ=WEEKLY
  schedule_transp: opaque
  scope: exclusive
  status: CONFIRMED
  sync_status: 201
  timeout: 1 hour
  transp: OPAQUE
  trigger: -PT15M
  trigger_state: 'N'
  type: HOME
  uid: <uuid>
  url: https://example.org/<text>
  version: '3.0'
  weak_etag: <hex>
  addressbook_address_email.email: <text>@example.org
  caldav_data.dav_name: <collection.dav_name><hex>.ics
  collection.dav_name: /<usr.username>/calendar/
  dav_binding.dav_name: /<usr.username>/<text>/
  dav_binding.type: calendar
  grants.by_collection: null
  locks.type: write
  principal.type_id: '<principal_type.principal_type_id:1>'
  relationship.confers: '000000000001001000100001'
  usr.email: <marker>@example.com
  usr.username: user<marker>
