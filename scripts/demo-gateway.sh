# Sourced by the demo and the release test. Provides port forwarding, and a client for the gateway of the workflow consumers.
# shellcheck shell=bash disable=SC2154 # The caller sets $work to a temporary directory.

forwards=()
# Forwards a local port to a Service, and stores the local port in $forwarded.
forward() { # SERVICE PORT
  # Create the file first, because the background job may start after the loop below reads it.
  : >"$work/forward-$1"
  kubectl port-forward --namespace records "service/$1" ":$2" >>"$work/forward-$1" 2>&1 &
  forwards+=($!)
  for _ in $(seq 100); do
    forwarded=$(sed -n 's/^Forwarding from 127.0.0.1:\([0-9]*\) .*/\1/p' "$work/forward-$1")
    [[ -z $forwarded ]] || return 0
    sleep 0.1
  done
  die "failed to forward a port to Service $1: $(cat "$work/forward-$1")"
}
stop_forwarding() {
  kill "${forwards[@]}" 2>/dev/null || true
  forwards=()
}

# Prepares `desk` to authenticate as the ServiceAccount front-desk, to which the samples give the role domicile-requests.
connect_to_gateway() {
  local token
  token=$(kubectl create token front-desk --namespace records --audience domicile.dev/records/consumers)
  kubectl get configmap consumers-gateway-ca --namespace records -o jsonpath='{.data.ca\.crt}' >"$work/ca.crt"
  forward consumers-gateway 8443
  port=$forwarded
  printf 'header = "Authorization: Bearer %s"\n' "$token" >"$work/curlrc"
}
desk() { # METHOD PATH [curl options]
  curl --silent --show-error --fail-with-body --max-time 60 --config "$work/curlrc" --cacert "$work/ca.crt" \
    --connect-to "consumers-gateway.records.svc:8443:127.0.0.1:$port" --request "$1" \
    "https://consumers-gateway.records.svc:8443$2" --header 'Content-Type: application/json' "${@:3}"
}
id_of() { sed -n 's/.*"id": *"\([^"]*\)".*/\1/p' <<<"$1"; }
# Waits until a top-level field of a request has the given value.
await_field() { # REQUEST FIELD VALUE
  local response
  for _ in $(seq 900); do
    response=$(desk GET "/v1/requests/$1")
    # Match only the text before "steps", because each step has its own state field.
    [[ ${response%%\"steps\"*} != *"\"$2\":\"$3\""* ]] || return 0
    sleep 0.1
  done
  die "timed out waiting for request $1 to have $2 $3: $response"
}
await_state() { await_field "$1" state "$2"; }

# Binds a ServiceAccount to a ClusterRole in the namespace records.
grant_role() { # ACCOUNT ROLE
  kubectl create rolebinding "$1-$2" --clusterrole "$2" --serviceaccount "records:$1" --namespace records \
    --dry-run=client --output yaml | kubectl apply -f - >/dev/null
}
create_account() { # NAME ROLE
  kubectl create serviceaccount "$1" --namespace records --dry-run=client --output yaml | kubectl apply -f - >/dev/null
  grant_role "$1" "$2"
}
