# Tiny Tiny RSS 21 (2021-02-04). Model-labelled; see README.md.
name: ttrss
heldOut: false
tables: 32
subject: ttrss_users
# Articles and their enclosures are the publishers' content, so they have no owner.
owned:
  ttrss_access_keys: owner_uid
  ttrss_app_passwords: owner_uid
  ttrss_archived_feeds: owner_uid
  ttrss_cat_counters_cache: owner_uid
  ttrss_counters_cache: owner_uid
  ttrss_entry_comments: owner_uid
  ttrss_error_log: owner_uid
  ttrss_feed_categories: owner_uid
  ttrss_feeds: owner_uid
  ttrss_filters2: owner_uid
  ttrss_filters2_actions: filter_id
  ttrss_filters2_rules: filter_id
  ttrss_labels2: owner_uid
  ttrss_plugin_storage: owner_uid
  ttrss_settings_profiles: owner_uid
  ttrss_tags: owner_uid
  ttrss_user_entries: owner_uid
  ttrss_user_labels2: label_id
  ttrss_user_prefs: owner_uid
references:
  ttrss_feeds.id: [feed_id]
  ttrss_feed_categories.id: [ttrss_cat_counters_cache.feed_id]
sameOwner: [feed_id, cat_id, orig_feed_id, post_int_id, profile, ref_id, article_id]
values:
  bg_color: '#fff7d5'
  content_type: audio/mpeg
  favicon_avg_color: '#cc0000'
  feed_language: english
  feed_url: https://example.org/<text>.xml
  fg_color: '#063064'
  icon_url: https://example.org/<text>.ico
  lang: en
  last_modified: Mon, 01 Jan 2024 12:00:00 GMT
  match_on: '["<ttrss_feeds.id>"]'
  service: _api
  site_url: https://example.org/<text>
  uuid: <hex>
  view_settings: ''
  ttrss_error_log.filename: classes/rssutils.php
  ttrss_feed_categories.parent_cat: null
  ttrss_feeds.parent_feed: null
  ttrss_plugin_storage.name: Mail
  ttrss_users.email: <marker>@example.com
  ttrss_users.login: user<marker>
