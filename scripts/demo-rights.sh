# The privacy request part of the demo, sourced by scripts/demo: one erasure across several systems, one access request, 300
# erasures during a failover, an opt-out and a legal hold.
# shellcheck shell=bash disable=SC2154 # The other parts of the demo assign these variables.

people=5000 leaving=300 letters=30
say
say "Next: privacy requests. Creating $people customers with orders in PostgreSQL and sessions in Redis. An erasure keeps the orders"
say "for tax purposes, but clears their identifying columns."
create_customers "$people"
kubectl wait --for=condition=Available deployment/sessions --namespace records --timeout=120s >/dev/null
redis() { kubectl exec --namespace records deployment/sessions -- redis-cli "$@"; }
redis EVAL "for i = 1, $people do redis.call('SET', 'session:' .. i .. ':web', 'x') end" 0 >/dev/null
# Prints the number of customers, orders and sessions for customer IDs FROM to TO, read directly from PostgreSQL and Redis.
left() { # FROM TO
  local rows keys
  # shellcheck disable=SC2016
  rows=$(in_client 'psql "$URI" -qAtF " " -c "select (select count(*) from customer where id between '"$1 and $2"'), (select count(*) from orders where customer_id between '"$1 and $2"')"')
  keys=$(redis EVAL "local n = 0; for i = $1, $2 do n = n + redis.call('EXISTS', 'session:' .. i .. ':web') end; return n" 0)
  printf '%s %s\n' "$rows" "$keys"
}
say "customers, orders, sessions: $(left 1 $people)"

say
say "\$ kubectl wait --for=condition=Ready rwf/consumers -n records"
kubectl wait --for=condition=Ready rwf/consumers --namespace records --timeout=300s
workers=deployment/consumers-rights-worker-us-west
# Waits until a worker is ready.
await_worker() {
  local changes ready='' watch
  exec {changes}< <(exec kubectl get "$workers" --namespace records --watch --output jsonpath='{.status.readyReplicas}{"\n"}')
  watch=$!
  while [[ ${ready:-0} -eq 0 ]]; do
    read -r -t 120 ready <&"$changes" || die "no worker became ready within 120 s: $(kubectl domicile explain workflow consumers --namespace records)"
  done
  exec {changes}<&-
  kill "$watch" 2>/dev/null || true
}

source scripts/demo-gateway.sh
source scripts/demo-opt-out-and-hold.sh
trap 'kill -INT $drill_pid 2>/dev/null || true; stop_forwarding; rm -rf "$work"' EXIT

# Add email messages and photos for the first customer, who is erased, and for one customer who is kept.
kubectl wait --for=condition=Available deployment/mails --namespace records --timeout=120s >/dev/null
forward mails 4222
queue=$forwarded
# Publishes to a NATS subject and prints the reply.
nats() { # SUBJECT [TEXT]
  local text=${2:-} line='' connection
  exec {connection}<>"/dev/tcp/127.0.0.1/$queue"
  printf 'CONNECT {"verbose":false}\r\nSUB answer 1\r\nPUB %s answer %d\r\n%s\r\n' "$1" "${#text}" "$text" >&"$connection"
  until [[ $line == 'MSG answer '* ]]; do
    read -r -t 20 line <&"$connection" || die "no reply from NATS within 20 s: $line"
  done
  read -r -t 20 line <&"$connection"
  exec {connection}<&-
  printf '%s\n' "$line"
}
# shellcheck disable=SC2016
nats '$JS.API.STREAM.CREATE.MAILS' '{"name": "MAILS", "subjects": ["mails.>"], "storage": "memory"}' >"$work/answer"
grep -q '"config"' "$work/answer" || die "failed to create the NATS stream: $(cat "$work/answer")"
# shellcheck disable=SC2016
nats '$JS.API.STREAM.PURGE.MAILS' >/dev/null
if grep -q photos "$work/everywhere/kustomization.yaml"; then
  kubectl wait --for=condition=Available deployment/photos --namespace records --timeout=120s >/dev/null
  forward photos 9000
  photos=$forwarded
fi
bucket() { # METHOD PATH [curl options]
  curl --silent --show-error --fail --max-time 60 --aws-sigv4 aws:amz:us-east-1:s3 --user photos:only-for-the-demo --request "$1" \
    "http://127.0.0.1:$photos/photos$2" "${@:3}"
}
[[ -z $photos ]] || bucket GET '?list-type=2' >/dev/null 2>&1 || bucket PUT ''
index() { # METHOD PATH [curl options]
  curl --silent --show-error --fail --max-time 60 --request "$1" "http://127.0.0.1:$search$2" --header 'Content-Type: application/json' "${@:3}"
}
if [[ -n ${SEARCH:-} ]]; then
  kubectl wait --for=condition=Available deployment/search --namespace records --timeout=300s >/dev/null
  forward search 9200
  search=$forwarded
  index PUT /customers --data '{"mappings": {"properties": {"id": {"type": "keyword"}}}}' >/dev/null 2>&1 || true
fi
printf 'a face' >"$work/face.jpg"
for person in 1 "$people"; do
  nats "mails.$person.welcome" 'Welcome!' >/dev/null
  nats "mails.$person.order" 'Your order is on its way' >/dev/null
  [[ -z $photos ]] || bucket PUT "/uploads/$person/face.jpg" --upload-file "$work/face.jpg"
  [[ -z $search ]] || index PUT "/customers/_doc/$person?refresh=true" --data "{\"id\": \"$person\", \"likes\": \"tea\"}" >/dev/null
done
# Prints the total number of messages, photos and documents. Systems that are not deployed are omitted.
kept() {
  # shellcheck disable=SC2016
  nats '$JS.API.STREAM.INFO.MAILS' | sed -n 's/.*"messages": *\([0-9]*\).*/\1 mails/p' | tr -d '\n'
  [[ -z $photos ]] || printf ', %d photos' "$(bucket GET '?list-type=2' | grep -o '<Key>' | wc -l)"
  [[ -z $search ]] || printf ', %d documents' "$(index GET /customers/_count | sed 's/^{"count":\([0-9]*\).*/\1/')"
}

# The check passes only now that the stream, the bucket and the index exist. One worker runs until then.
say "\$ kubectl wait --for=condition=TargetsReady rwf/consumers -n records"
kubectl wait --for=condition=TargetsReady rwf/consumers --namespace records --timeout=600s
kubectl wait --for=jsonpath='{.spec.replicas}'=0 "$workers" --namespace records --timeout=180s >/dev/null
say "There are no open requests, so the worker pool is scaled to zero (min: 0 in spec.workers.pools)."

# The demo also counts the open requests.
grant_role front-desk domicile-casework
connect_to_gateway
say
say "Before the erasure, the other systems hold: $(kept)"
say "Customer 1 requests erasure, and gives only an email address:"
submit_by_email deletion 1
await_state "$request" closed
say
say "The operator started a worker, which found the account, erased the customer from every target and recorded this evidence:"
say "\$ kubectl domicile requests consumers $request --as-account front-desk -n records"
kubectl domicile requests consumers "$request" --as-account front-desk --namespace records
say "After the erasure, only another customer's data remains: $(kept)"
[[ $(kept) == "2 mails${photos:+, 1 photos}${search:+, 1 documents}" ]] || die "customer 1 was not erased from every system, or another customer's data was erased"
say
say "Customer $people submits an access request, and the privacy officer downloads the export:"
create_account officer domicile-archives
answer=$(desk POST /v1/requests --header 'Idempotency-Key: demo-copy-'"$begin" \
  --data "{\"kind\": \"access\", \"identifiers\": {\"customerId\": \"$people\"}}")
request=$(id_of "$answer")
await_state "$request" ready
say "\$ kubectl domicile requests consumers $request --as-account officer --save export.zip -n records"
kubectl domicile requests consumers "$request" --as-account officer --save "$work/export.zip" --namespace records
busybox unzip -l "$work/export.zip" 2>/dev/null || ls -l "$work/export.zip"
say
say "Submitting erasure requests for customers 2 to $leaving. $letters of them arrived by mail 50 days ago and are already overdue:"
TZ=UTC printf -v received '%(%Y-%m-%dT%H:%M:%SZ)T' "$((EPOCHSECONDS - 50 * 86400))"
awk -v from=2 -v to="$leaving" -v letters="$letters" -v received="$received" -v run="$begin" 'BEGIN {
  printf "{\"requests\": ["
  for (i = from; i <= to; i++) {
    printf "%s{\"idempotencyKey\": \"demo-%s-%d\", \"request\": {", (i > from ? ", " : ""), run, i
    if (i < from + letters) printf "\"channel\": \"operator\", \"receivedAt\": \"%s\", ", received
    printf "\"kind\": \"deletion\", \"identifiers\": {\"customerId\": \"%d\"}}}", i
  }
  print "]}" }' >"$work/bulk.json"
filed=$EPOCHREALTIME
desk POST /v1/requests/bulk --data "@$work/bulk.json" >"$work/answer"
grep -q "\"accepted\":$((leaving - 1))[,}]" "$work/answer" || die "the gateway did not accept all requests: $(head -c 500 "$work/answer")"
awk -v b="$filed" -v e="$EPOCHREALTIME" 'BEGIN { printf "accepted and stored on a quorum of instances in %.2f s\n", e - b }'
await_worker
say
say "The operator scales up the workers. This command explains the number:"
say "\$ kubectl domicile explain workflow consumers -n records"
kubectl domicile explain workflow consumers --namespace records
say
say "Killing the primary pod while the workers process the requests:"
primary=$(kubectl get pds consumers --namespace records -o jsonpath='{.status.primary}')
say "\$ kubectl delete pod $primary --grace-period=0 --force -n records"
kubectl delete pod "$primary" --namespace records --grace-period=0 --force 2>/dev/null
open=
for _ in $(seq 600); do
  counts=$(desk GET /v1/counts 2>/dev/null || true)
  open=$(sed -n 's/.*"open": *\([0-9]*\).*/\1/p' <<<"$counts" | head -n 1)
  [[ $open == 0 ]] && break
  sleep 0.2
done
[[ $open == 0 ]] || die "requests are still open: $counts"
awk -v b="$filed" -v e="$EPOCHREALTIME" 'BEGIN { printf "all requests closed with evidence %.1f s after submission\n", e - b }'
gone=$(left 1 $leaving)
rest=$(left $((leaving + 1)) $people)
say "Remaining customers, orders and sessions: $gone for the erased customers, $rest for all others"
[[ $gone == "0 0 0" ]] || die "data of the erased customers remains"
[[ $rest == "$((people - leaving)) $(((people - leaving) * 4)) $((people - leaving))" ]] || die "data of other customers was deleted"
# Gateways refresh their counts every few seconds.
say "\$ kubectl domicile requests consumers -n records"
for _ in $(seq 60); do
  shown=$(kubectl domicile requests consumers --namespace records)
  grep -q ' open  *0,' <<<"$shown" && break
  sleep 0.5
done
say "$shown"

show_opt_out $((people - 5))
show_legal_hold $((people - 6))

begin_drill
say
say "The backlog is empty, so the operator scales the workers back to zero:"
say "\$ kubectl get events -n records --field-selector reason=Scaled"
kubectl wait --for=jsonpath='{.spec.replicas}'=0 "$workers" --namespace records --timeout=180s >/dev/null
kubectl get events --namespace records --field-selector reason=Scaled,involvedObject.name=consumers --sort-by=.metadata.creationTimestamp \
  --output custom-columns=TIME:.metadata.creationTimestamp,MESSAGE:.message

