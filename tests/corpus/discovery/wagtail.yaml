# Wagtail 6.3. Model-labelled; see README.md.
name: wagtail
heldOut: false
tables: 50
subject: auth_user
# Pages and their indexes are the site's content, so they have no owner. Revisions and uploads belong to their authors.
# Forms are submitted by visitors without an account.
owned:
  auth_user_groups: user_id
  auth_user_user_permissions: user_id
  django_admin_log: user_id
  wagtailadmin_editingsession: user_id
  wagtailcore_comment: user_id
  wagtailcore_commentreply: user_id
  wagtailcore_modellogentry: user_id
  wagtailcore_pagelogentry: user_id
  wagtailcore_pagesubscription: user_id
  wagtailcore_revision: user_id
  wagtailcore_taskstate: finished_by_id
  wagtailcore_uploadedfile: uploaded_by_user_id
  wagtailcore_workflowstate: requested_by_id
  wagtaildocs_document: uploaded_by_user_id
  wagtailimages_image: uploaded_by_user_id
  wagtailimages_rendition: image_id
  wagtailusers_userprofile: user_id
references:
  auth_user.id: [user_id, wagtailcore_modellogentry.object_id]
  auth_user.username: [wagtailcore_modellogentry.label]
  wagtailcore_page.id: [page_id, object_id]
  wagtailcore_page.title: [object_repr, object_str, wagtailcore_pagelogentry.label]
  wagtailcore_revision.id: [revision_id]
  wagtailimages_image.id: [to_object_id]
sameOwner: [revision_created_id, wagtailcore_pagelogentry.revision_id]
values:
  action: wagtail.edit
  action_flag: 2
  avatar: avatar_images/<text>.png
  content_path: image
  contentpath: title
  contrast: system
  current_time_zone: UTC
  density: default
  dismissibles: '{"help": true}'
  file_hash: <hex>
  filter_spec: max-165x165
  focal_point_key: ''
  model_path: image
  position: ''
  preferred_language: en
  restriction_type: groups
  status: approved
  theme: system
  auth_user.email: <marker>@example.com
  auth_user.username: user<marker>
  django_admin_log.content_type_id: '<django_content_type.id:1>'
  django_content_type.app_label: [wagtailcore, auth, home, wagtailimages, wagtailcore, wagtailcore]
  django_content_type.model: [page, user, homepage, image, groupapprovaltask, taskstate]
  taggit_taggeditem.content_type_id: '<django_content_type.id:3>'
  wagtailadmin_editingsession.content_type_id: '<django_content_type.id:1>'
  wagtailcore_modellogentry.content_type_id: '<django_content_type.id:2>'
  wagtailcore_modellogentry.revision_id: null
  wagtailcore_page.alias_of_id: null
  wagtailcore_page.content_type_id: '<django_content_type.id:3>'
  wagtailcore_pagelogentry.content_type_id: '<django_content_type.id:3>'
  wagtailcore_referenceindex.base_content_type_id: '<django_content_type.id:1>'
  wagtailcore_referenceindex.content_type_id: '<django_content_type.id:3>'
  wagtailcore_referenceindex.to_content_type_id: '<django_content_type.id:4>'
  wagtailcore_revision.base_content_type_id: '<django_content_type.id:1>'
  wagtailcore_revision.content_type_id: '<django_content_type.id:3>'
  wagtailcore_task.content_type_id: '<django_content_type.id:5>'
  wagtailcore_taskstate.content_type_id: '<django_content_type.id:6>'
  wagtailcore_uploadedfile.for_content_type_id: '<django_content_type.id:4>'
  wagtailcore_workflowstate.base_content_type_id: '<django_content_type.id:1>'
  wagtailcore_workflowstate.content_type_id: '<django_content_type.id:3>'
  wagtaildocs_document.file: documents/<text>.pdf
  wagtailembeds_embed.type: video
  wagtailimages_image.file: original_images/<text>.png
  wagtailimages_rendition.file: images/<text>.max-165x165.png
  wagtailsearch_indexentry.content_type_id: '<django_content_type.id:3>'
