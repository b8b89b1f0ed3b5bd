# MediaWiki 1.39. Model-labelled; see README.md.
name: mediawiki
heldOut: false
tables: 58
subject: user
owned:
  actor: actor_user
  archive: ar_actor
  bot_passwords: bp_user
  change_tag: ct_rev_id
  comment: revision_comment_temp.revcomment_comment_id
  content: slots.slot_content_id
  filearchive: fa_actor
  image: img_actor
  ipblocks: ipb_user
  ipblocks_restrictions: ir_ipb_id
  job: job_params
  log_search: ls_log_id
  logging: log_actor
  oldimage: oi_actor
  querycachetwo: qcc_title
  recentchanges: rc_actor
  revision: rev_actor
  revision_comment_temp: revcomment_rev
  slots: slot_revision_id
  text: content.content_address
  uploadstash: us_user
  user_former_groups: ufg_user
  user_groups: ug_user
  user_newtalk: user_id
  user_properties: up_user
  watchlist: wl_user
  watchlist_expiry: we_item
references:
  user.user_id: [actor_user, bp_user, fa_deleted_user, ipb_user, pt_user, us_user, ufg_user, ug_user, user_newtalk.user_id, up_user,
    wl_user]
  user.user_name: [actor_name, ipb_address, qcc_title]
  actor.actor_id: [ar_actor, fa_actor, img_actor, ipb_by_actor, log_actor, oi_actor, rc_actor, rev_actor]
  comment.comment_id: [ar_comment_id, fa_deleted_reason_id, fa_description_id, img_description_id, ipb_reason_id, log_comment_id,
    oi_description_id, pt_reason_id, rc_comment_id, revcomment_comment_id]
  revision.rev_id: [ct_rev_id, page_latest, rc_this_oldid, rc_last_oldid, rev_parent_id, revcomment_rev, slot_revision_id, slot_origin]
  page.page_id: [cl_from, el_from, il_from, ir_value, iwl_from, ll_from, log_page, pp_page, pr_page, pl_from, rc_cur_id, rd_from, rev_page,
    si_page, tl_from]
  page.page_title: [log_title, rc_title, wl_title, pl_title, rd_title]
  image.img_name: [oi_name, il_to]
  logging.log_id: [ct_log_id, ls_log_id, rc_logid]
  recentchanges.rc_id: [ct_rc_id]
  change_tag_def.ctd_id: [ct_tag_id]
  content.content_id: [slot_content_id]
  content_models.model_id: [content_model]
  slot_roles.role_id: [slot_role_id]
  ipblocks.ipb_id: [ir_ipb_id]
  watchlist.wl_id: [we_item]
  linktarget.lt_id: [tl_target_id]
  sites.site_id: [si_site]
sameOwner: [actor_name, ipb_address, ar_comment_id, fa_description_id, img_description_id, log_comment_id, oi_description_id, rc_comment_id,
  rc_this_oldid, rc_logid, slot_origin, ct_log_id, ct_rc_id]
values:
  ar_rev_id: 10<archive.ar_id>
  bp_grants: '["basic"]'
  content_address: 'tt:<text.old_id>'
  fa_major_mime: image
  fa_media_type: BITMAP
  fa_minor_mime: png
  fa_storage_group: deleted
  img_major_mime: image
  img_media_type: BITMAP
  img_minor_mime: png
  img_name: '<hex:12>.png'
  ipb_parent_block_id: null
  ipb_range_end: ''
  ipb_range_start: ''
  ipc_rev_id: 20<revision.rev_id>
  ir_type: 1
  job_cmd: enotifNotify
  job_params: 'a:2:{s:6:"editor";s:9:"<user.user_name>";s:7:"summary";s:11:"<text>";}'
  job_sha1: '<hex:31>'
  job_title: <page.page_title>
  job_token: ''
  log_action: upload
  log_type: upload
  ls_field: associated_rev_id
  ls_value: <revision.rev_id>
  oi_major_mime: image
  oi_media_type: BITMAP
  oi_minor_mime: png
  old_flags: utf-8
  qcc_namespace: 2
  qcc_titletwo: ''
  qcc_type: activeusers
  rc_log_action: upload
  rc_log_type: upload
  rc_source: mw.log
  rev_comment_id: 0
  ufg_group: bot
  ug_group: sysop
  up_property: nickname
  us_key: '<hex:12>.png'
  us_mime: image/png
  us_source_type: file
  us_status: finished
  user_email: <marker>@example.com
  user_ip: ''
  user_name: User<marker>
