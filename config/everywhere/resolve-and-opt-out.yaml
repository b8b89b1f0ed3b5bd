# Finds the customer ID for a request that has only an email address.
- op: add
  path: /spec/resolve
  value:
    target: accounts
    table: customer
    where: {email: email}
    yields: {customerId: id}
# Sets a flag in the customer's row for an opt-out of sale or sharing.
- op: add
  path: /spec/targets/0/postgresql/optOut
  value:
  - purposes: [sale, advertising]
    table: customer
    where: {id: customerId}
    set: {do_not_sell: "true"}
