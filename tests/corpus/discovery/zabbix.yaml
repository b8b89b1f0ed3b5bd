# Zabbix 6.0. Model-labelled; see README.md.
name: zabbix
heldOut: false
tables: 173
subject: users
owned:
  acknowledges: userid
  alerts: userid
  auditlog: userid
  dashboard: userid
  dashboard_page: dashboardid
  dashboard_user: userid
  dashboard_usrgrp: dashboardid
  media: userid
  opmessage_usr: userid
  profiles: userid
  report: userid
  report_param: reportid
  report_user: userid
  report_usrgrp: reportid
  sessions: userid
  sysmap_element_trigger: selementid
  sysmap_element_url: selementid
  sysmap_shape: sysmapid
  sysmap_url: sysmapid
  sysmap_user: userid
  sysmap_usrgrp: sysmapid
  sysmaps: userid
  sysmaps_element_tag: selementid
  sysmaps_elements: sysmapid
  sysmaps_link_triggers: linkid
  sysmaps_links: sysmapid
  token: userid
  users_groups: userid
  widget: dashboard_pageid
  widget_field: widgetid
references:
  users.userid: [userid]
  users.username: [auditlog.username]
  media.sendto: [alerts.sendto]
  acknowledges.acknowledgeid: [acknowledgeid]
  alerts.alertid: [alertid]
  hosts.hostid: [auditlog.resourceid, elementid]
  hosts.name: [auditlog.resourcename]
  items.itemid: [itemid]
  triggers.triggerid: [triggerid, objectid]
  events.eventid: [eventid, r_eventid]
sameOwner: [auditlog.username, alerts.sendto, selementid1, selementid2]
shared: [dashboard_user.dashboardid, sysmap_user.sysmapid, report_user.reportid]
values:
  auditid: 'c<hex:24>'
  background_color: CC0000
  border_color: CC0000
  color: CC0000
  font_color: CC0000
  recordsetid: 'c<hex:24>'
  resource_cuid: null
  sessionid: <hex>
  alerts.parameters: '{"Message":"<text>"}'
  auditlog.details: '{"host.description":["update","<text>",""]}'
  auditlog.resourcetype: 4
  dashboard.templateid: null
  dashboard.uuid: ''
  media.period: '1-7,00:00-24:00'
  media.sendto: <marker>@example.com
  profiles.idx: web.hosts.filter_host
  profiles.source: ''
  report_param.name: subject
  users.autologout: 15m
  users.lang: default
  users.refresh: 30s
  users.theme: default
  users.timezone: default
  users.username: user<marker>
  widget.type: url
  widget_field.name: url
