# The content scan of the demo, sourced by scripts/demo: an import brings back an erased customer, and the scan finds them.
# shellcheck shell=bash disable=SC2154 # The other parts of the demo assign these variables.

show_scan() {
  local status deadline=$((SECONDS + 180))
  local import="insert into visit (details) values (jsonb_build_object('contact', 'Person1@mail.example'))"
  local scan=(kubectl domicile scan consumers --as-account privacy-lead --namespace records)
  # Scans need a running worker, so this ends the scaling to zero.
  sed -i 's/^\( *\)min: 0$/\1min: 1/; s/# contentScan:/contentScan:/' "$work/samples/40-rights-workflow.yaml"
  kubectl apply -k "$work/everywhere" >/dev/null
  say
  say "Customer 1 has been erased. An import now writes their address into a JSON column that no rule covers:"
  say "\$ psql -c \"$import\""
  in_client "psql \"\$URI\" -qc \"$import\""
  say "A content scan reads every table, and compares what it finds with the keyed hashes of erased data subjects:"
  say "\$ ${scan[*]}"
  # The gateways and the store may not have seen the new setting yet.
  until status=0; "${scan[@]}" >"$work/scan" 2>&1 || status=$?; ((status == 3)); do
    ((status != 0 && SECONDS < deadline)) || die "the scan did not find the address: $(cat "$work/scan")"
    sleep 1
  done
  cat "$work/scan"
  grep -q 'visit.*details' "$work/scan" || die "the scan reported another column"
  # The change to the workflow replaces pods, which ends their port-forwards.
  kubectl rollout status deployment --selector domicile.dev/workflow=consumers --namespace records --timeout=180s >/dev/null
}
