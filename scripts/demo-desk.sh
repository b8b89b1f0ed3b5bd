# A part of both demos: the desk (web console), with requests that need manual action.
# shellcheck shell=bash disable=SC2154 # The other parts of the demo assign these variables.

# Submits a request that needs manual action, and stores its ID in $request.
file_for_desk() { # NAME WHAT
  request=$(id_of "$(desk POST /v1/requests --header "Idempotency-Key: demo-desk-$1-$begin" --data "$2")")
  [[ -n $request ]] || die "failed to submit the demo request $1"
}

# Opens the desk as privacy-lead, and stores its sign-in link in $link.
open_desk_session() {
  link=''
  : >"$work/desk"
  kubectl domicile desk consumers --as-account privacy-lead --namespace records >"$work/desk" 2>&1 &
  forwards+=($!)
  for _ in $(seq 300); do
    link=$(grep -o 'http://127.0.0.1:.*' "$work/desk") && break
    kill -0 "${forwards[-1]}" 2>/dev/null || break
    sleep 0.1
  done
  [[ -n $link ]] || die "failed to open the desk: $(cat "$work/desk")"
}
look() { curl --silent --show-error --fail --location --max-time 60 --cookie-jar "$work/cookies" --cookie "$work/cookies" "$@"; }

leave_desk_open() {
  local approve link page sorts
  say
  say "Some requests need manual action, such as an approval, a correction or the delivery of an export."
  say "The privacy team handles them in the desk (the web console):"
  create_account privacy-lead domicile-desk-lead
  file_for_desk approve "{\"kind\": \"deletion\", \"needsApproval\": true, \"channel\": \"operator\", \"identifiers\": {\"customerId\": \"$((people - 1))\"}}"
  approve=$request
  file_for_desk correct "{\"kind\": \"correction\", \"identifiers\": {\"customerId\": \"$((people - 2))\"}, \"message\": \"I have moved. My new address is 12 Elm Street.\"}"
  file_for_desk stop "{\"kind\": \"opt-out\", \"purposes\": [\"marketing\"], \"identifiers\": {\"customerId\": \"$((people - 3))\"}}"
  file_for_desk no-match "{\"kind\": \"deletion\", \"identifiers\": {\"customerId\": \"$((people + 1))\"}}"
  await_state "$request" in-review
  file_for_desk copy "{\"kind\": \"access\", \"identifiers\": {\"customerId\": \"$((people - 4))\"}}"
  await_state "$request" ready

  say "\$ $open_desk"
  open_desk_session
  page=$(look "$link")
  sorts=$(grep -o '>[A-Z][^<>:]* <b>[1-9][0-9,+]*' <<<"$page" | sed 's/^>//; s/ <b>/: /' | paste --serial --delimiters=';' | sed 's/;/; /g')
  say "$sorts"
  grep -q '/approve"' <<<"$(look "${link%/open/*}/requests/$approve")" || die "the desk shows no approval form for request $approve"
  kill -INT "${forwards[-1]}"

  say
  say "A tamper-evident audit log records who approved a request or downloaded an export, and when:"
  step "wait for the operator to sign the audit log" kubectl wait --for=create configmap/consumers-record --namespace records --timeout=180s
  say "\$ kubectl domicile requests consumers --audit-log audit-log.jsonl --as-account privacy-lead -n records"
  kubectl domicile requests consumers --audit-log "$work/audit-log.jsonl" --as-account privacy-lead --namespace records
  say "\$ kubectl domicile verify audit-log.jsonl"
  kubectl domicile verify "$work/audit-log.jsonl"
}
open_desk="kubectl domicile desk consumers --as-account privacy-lead -n records"
