# Two parts of the demo, sourced by scripts/demo-rights.sh: an opt-out with its lookup, and a deletion that a legal hold stops.
# shellcheck shell=bash disable=SC2154 # The other parts of the demo assign these variables.

# Prints and runs a command of the kubectl plugin, and stores its output in $shown.
show_plugin() {
  say "\$ kubectl domicile $* -n records"
  shown=$(kubectl domicile "$@" --namespace records)
  say "$shown"
}

# Submits a request with only a customer's email address, and stores its ID in $request.
submit_by_email() { # KIND CUSTOMER
  local body="{\"kind\": \"$1\", \"identifiers\": {\"email\": \"person$2@mail.example\"}}" response
  say "\$ curl --request POST https://consumers-gateway.records.svc:8443/v1/requests --data '$body'"
  response=$(desk POST /v1/requests --header "Idempotency-Key: demo-$1-$2-$begin" --data "$body")
  say "$response"
  request=$(id_of "$response")
}

show_opt_out() { # CUSTOMER
  local flagged
  say
  say "Customer $1 opts out of the sale and sharing of their data:"
  submit_by_email opt-out "$1"
  await_state "$request" closed
  flagged=$(in_client "psql \"\$URI\" -qAt -c 'select id from customer where do_not_sell'")
  say "Customers with do_not_sell in PostgreSQL: $flagged"
  [[ $flagged == "$1" ]] || die "do_not_sell is not set for exactly customer $1"
  say "An application looks the customer up by ID:"
  create_account website domicile-lookups
  show_plugin lookup consumers --identifier "customerId=$1" --as-account website
  [[ $shown == *'sale, advertising'* ]] || die "the lookup does not report the opt-out"
}

show_legal_hold() { # CUSTOMER
  local hold remaining
  say
  say "Customer $1 is a party to a lawsuit, so the privacy lead places a legal hold:"
  create_account privacy-lead domicile-desk-lead
  show_plugin holds place consumers --identifier "customerId=$1" --basis litigation --reference case-17 --as-account privacy-lead
  hold=$(awk 'NR == 2 { print $1 }' <<<"$shown")
  say "The customer then requests erasure:"
  submit_by_email deletion "$1"
  await_field "$request" waitingFor hold
  remaining=$(left "$1" "$1")
  say "The request waits for the hold. The customer's accounts, orders and sessions remain: $remaining"
  [[ $remaining == "1 4 1" ]] || die "data under a legal hold was erased"
  show_plugin holds release consumers "$hold" --as-account privacy-lead
  await_state "$request" closed
  remaining=$(left "$1" "$1")
  say "After the release, the request completes: $remaining"
  [[ $remaining == "0 0 0" ]] || die "customer $1 was not erased after the hold was released"
}
