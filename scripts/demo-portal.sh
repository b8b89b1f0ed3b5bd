# The portal in the demo, sourced by scripts/demo: one consumer from the form to the download, with a mail sink.
# shellcheck shell=bash disable=SC2154 # The other parts of the demo assign these variables.

open_portal=''

install_portal() {
  if ! kubectl get secret inbox-tls --namespace records >/dev/null 2>&1; then
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 365 -subj /CN=inbox -keyout "$work/inbox.key" \
      -out "$work/inbox.crt" -addext subjectAltName=DNS:inbox.records.svc -addext basicConstraints=CA:FALSE 2>/dev/null
    kubectl create secret tls inbox-tls --cert "$work/inbox.crt" --key "$work/inbox.key" --namespace records >/dev/null
  fi
  sed -i 's/^# \(- .*\(inbox\|portal\)\.yaml\)/\1/' "$work/everywhere/kustomization.yaml"
  kubectl apply -k "$work/everywhere" >/dev/null
  kubectl wait --for=create deployment/consumers-rights-portal --namespace records --timeout=120s >/dev/null
  kubectl wait --for=condition=Available deployment/inbox --namespace records --timeout=120s >/dev/null
  kubectl rollout status deployment --selector domicile.dev/workflow=consumers --namespace records --timeout=180s >/dev/null
  kubectl wait --for=condition=Ready rwf/consumers --namespace records --timeout=180s >/dev/null
  # A port-forward can choose a terminating pod, and then ends with it.
  kubectl get pods --selector domicile.dev/workflow=consumers --namespace records \
    --output jsonpath='{range .items[?(@.metadata.deletionTimestamp)]}pod/{.metadata.name}{"\n"}{end}' |
    xargs --no-run-if-empty kubectl wait --for=delete --namespace records --timeout=120s >/dev/null
}

# Submits a form as the consumer's browser would.
visit() { # PATH [curl options]
  curl --silent --show-error --fail-with-body --location --max-time 60 --cacert "$work/ca.crt" --connect-to "localhost:8443:127.0.0.1:$portal" \
    --cookie-jar "$work/consumer" --cookie "$work/consumer" --header 'Origin: https://localhost:8443' "https://localhost:8443$1" "${@:2}"
}

empty_inbox() { curl --silent --show-error --fail --request DELETE "http://127.0.0.1:$inbox/api/v1/messages" >/dev/null; }

# Waits for an email to the consumer that matches a pattern, and prints the match.
await_email() { # PATTERN
  local id deadline=$((SECONDS + 120))
  while ((SECONDS < deadline)); do
    for id in $(curl --silent --fail "http://127.0.0.1:$inbox/api/v1/search?query=to:$address" | grep -o '"ID":"[^"]*' | cut -d '"' -f 4); do
      ! curl --silent --fail "http://127.0.0.1:$inbox/view/$id.txt" | grep -oE "$1" || return 0
    done
    sleep 0.2
  done
  die "no email with '$1' reached the mail sink within 120 s"
}

# Asks for a code, reads it in the mail sink, and enters it.
verify_mailbox() { # QUERY
  local code
  empty_inbox
  visit "/$1" --data-urlencode "email=$address" >/dev/null
  code=$(await_email 'Your code is [0-9]{8}')
  say "  Email: $code"
  visit "/code$1" --data-urlencode "email=$address" --data "code=${code##* }" >/dev/null
}

# Submits one of the desk's forms for the request, and prints the resulting page.
act() { look "${link%/open/*}/requests/$request/$1" --header 'Sec-Fetch-Site: same-origin' "${@:2}"; }
version_in() { grep -o 'name="seen" value="[^"]*' | sed -n '1s/.*"//p'; }

show_portal() {
  # Each run uses another customer, because an address gets only three codes an hour.
  local address=person$((2000 + EPOCHSECONDS % 2000))@mail.example portal inbox link page
  say
  if [[ $CLUSTER == testbed ]]; then
    has mailpit || { say "Mailpit is not installed, so the demo skips the portal" && return; }
    load_program "$(command -v mailpit)" /mailpit config/everywhere/inbox.yaml
  fi
  say "Adding the portal for data subjects to the workflow, with a mail sink in place of a relay."
  install_portal
  connect_to_gateway
  forward consumers-portal 8443
  portal=$forwarded
  forward inbox 8025
  inbox=$forwarded

  say "A consumer enters $address in the portal, types the emailed code, and asks for a copy of their data:"
  verify_mailbox ''
  request=$(visit /request --data-urlencode "email=$address" --data regime=us-ca-ccpa --data kind=access |
    sed -n 's/.*class="reference"[^>]*>\([^<]*\).*/\1/p')
  [[ -n $request ]] || die "the portal did not confirm the request"
  say "  Request $request"

  say "In the desk, the privacy lead approves the request, reviews the export and releases it:"
  open_desk_session
  look "$link" >/dev/null
  act approve --data "seen=$(look "${link%/open/*}/requests/$request" | version_in)" >/dev/null
  await_state "$request" ready
  grep -q "$address" <<<"$(act review --data '')" || die "the review does not show the consumer's data"
  page=$(act review --data go=summary)
  act release --data "seen=$(version_in <<<"$page")" >/dev/null
  kill -INT "${forwards[-1]}"
  page=$(await_email "https://localhost:8443/exports/$request")
  say "  Email: $page"

  say "The consumer follows the link, types a new code, downloads the export and confirms it:"
  verify_mailbox "?export=$request"
  visit "/download?export=$request" --data '' --output "$work/delivered.zip"
  busybox unzip -l "$work/delivered.zip"
  grep -q "$address" <<<"$(busybox unzip -p "$work/delivered.zip")" || die "the download lacks the consumer's data"
  visit "/received?export=$request" --data saved=on >/dev/null
  await_state "$request" closed
  say "The request is closed, and Domicile has deleted the export."
  # shellcheck disable=SC2034 # scripts/demo prints it.
  open_portal="
Portal:        kubectl port-forward service/consumers-portal 8443 -n records, then https://localhost:8443 (your browser does not know its CA)
Its emails:    kubectl port-forward service/inbox 8025 -n records, then http://localhost:8025"
}
