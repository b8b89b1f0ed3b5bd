# MediaWiki 1.39. Model-labelled; see README.md.
name: mediawiki
heldOut: false
tables: 58
subject: user
personal:
  actor: [actor_user, actor_name]
  archive: [ar_actor, ar_comment_id, ar_rev_id]
  bot_passwords: [bp_user]
  comment: [comment_id]
  filearchive: [fa_actor, fa_description_id]
  image: [img_actor, img_description_id]
  ip_changes: [ipc_rev_id, ipc_hex]
  ipblocks: [ipb_user, ipb_address]
  ipblocks_restrictions: [ir_ipb_id]
  log_search: [ls_log_id]
  logging: [log_actor, log_comment_id]
  oldimage: [oi_actor, oi_description_id]
  protected_titles: [pt_user, pt_reason_id]
  recentchanges: [rc_actor, rc_ip, rc_comment_id, rc_this_oldid, rc_logid]
  revision: [rev_actor, rev_comment_id]
  text: [old_id]
  uploadstash: [us_user]
  user: [user_id, user_name, user_email]
  user_former_groups: [ufg_user]
  user_groups: [ug_user]
  user_newtalk: [user_id, user_ip]
  user_properties: [up_user]
  watchlist: [wl_user]
  watchlist_expiry: [we_item]
