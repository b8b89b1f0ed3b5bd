# django-oscar 3.2. Model-labelled; see README.md.
name: oscar
heldOut: false
tables: 93
subject: auth_user
owned:
  address_useraddress: user_id
  analytics_userproductview: user_id
  analytics_userrecord: user_id
  analytics_usersearch: user_id
  auth_user_groups: user_id
  auth_user_user_permissions: user_id
  basket_basket: owner_id
  basket_basket_vouchers: basket_id
  basket_line: basket_id
  basket_lineattribute: line_id
  communication_email: user_id
  communication_notification: recipient_id
  customer_productalert: user_id
  django_admin_log: user_id
  order_billingaddress: order_order.billing_address_id
  order_communicationevent: order_id
  order_line: order_id
  order_lineattribute: line_id
  order_lineprice: order_id
  order_order: user_id
  order_orderdiscount: order_id
  order_orderlinediscount: line_id
  order_ordernote: order_id
  order_orderstatuschange: order_id
  order_paymentevent: order_id
  order_paymenteventquantity: event_id
  order_shippingaddress: order_order.shipping_address_id
  order_shippingevent: order_id
  order_shippingeventquantity: event_id
  order_surcharge: order_id
  partner_partner_users: user_id
  payment_bankcard: user_id
  payment_source: order_id
  payment_transaction: source_id
  reviews_productreview: user_id
  reviews_vote: user_id
  voucher_voucherapplication: user_id
  wishlists_line: wishlist_id
  wishlists_wishlist: owner_id
  wishlists_wishlistsharedemail: wishlist_id
references:
  auth_user.email: [communication_email.email, customer_productalert.email, order_order.guest_email, reviews_productreview.email]
  offer_conditionaloffer.id: [order_orderdiscount.offer_id]
  offer_conditionaloffer.name: [offer_name]
  voucher_voucher.id: [order_orderdiscount.voucher_id]
  voucher_voucher.code: [voucher_code]
  catalogue_product.id: [django_admin_log.object_id]
  catalogue_product.title: [django_admin_log.object_repr, order_line.title, wishlists_line.title]
  catalogue_product.upc: [order_line.upc]
  partner_partner.name: [partner_name]
  partner_stockrecord.partner_sku: [order_line.partner_sku]
  catalogue_option.code: [order_lineattribute.type]
sameOwner: [email, guest_email, basket_id, line_id, order_id, order_discount_id, shipping_event_id]
shared: [communication_notification.sender_id]
values:
  card_type: Visa
  currency: GBP
  is_active: true
  new_status: Complete
  note_type: Info
  old_status: Pending
  price_currency: GBP
  shipping_code: free-shipping
  shipping_method: 'Free shipping'
  shipping_tax_code: standard
  tax_code: standard
  txn_type: Debit
  visibility: Private
  address_useraddress.title: Dr
  auth_user.email: <marker>@example.com
  auth_user.username: user<marker>
  basket_basket.status: Submitted
  basket_line.line_reference: <basket_line.product_id>_<basket_line.stockrecord_id>
  communication_notification.location: Inbox
  customer_productalert.status: Active
  django_admin_log.content_type_id: '<django_content_type.id:1>'
  django_content_type.app_label: [catalogue, auth]
  django_content_type.model: [product, user]
  order_billingaddress.title: Dr
  order_line.status: Complete
  order_order.number: 1000<order_order.basket_id>
  order_order.status: Complete
  order_orderdiscount.category: Basket
  order_shippingaddress.title: Dr
  order_surcharge.code: flat-surcharge
  order_surcharge.name: 'Flat surcharge'
  payment_transaction.status: Complete
  wishlists_wishlist.key: '<hex:6>'
  wishlists_wishlistsharedemail.email: <text>@example.org
