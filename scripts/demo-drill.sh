# The failover drill of the demo, sourced by scripts/demo. It starts while the demo waits for the workers to scale down, because a store
# must be healthy for 30 seconds before a drill injects its fault.
# shellcheck shell=bash disable=SC2154 # The other parts of the demo assign these variables.

drill_pid='' drill_name=demo-${begin%.*}
# The defaults assume an optimized build, and nodes that do not share two CPUs.
drill_options=(--commits-per-second 5 --rto-seconds 60)
begin_drill() {
  : >"$work/drill"
  # If the drill's preconditions are not met in time, SIGINT makes it stop and clean up.
  timeout --signal=INT 300 kubectl domicile drill consumers --name "$drill_name" --namespace records "${drill_options[@]}" --yes >>"$work/drill" 2>&1 &
  drill_pid=$!
}

# Prints the drill's output from the start, and follows it until the drill ends.
show_drill() {
  local status=0
  say
  say "A failover drill has been running in the background. It commits test rows, kills the primary pod, and then verifies that"
  say "no acknowledged commit was lost:"
  say "\$ kubectl domicile drill consumers -n records ${drill_options[*]}"
  tail --lines=+1 --follow --sleep-interval=0.2 --pid="$drill_pid" "$work/drill"
  wait "$drill_pid" || status=$?
  drill_pid=''
  case $status in
    0) ;;
    3) die "the failover drill failed" ;;
    *)
      # A client that a busy machine delays spoils only the timings. The check for lost commits has passed.
      [[ -z ${REQUIRE_DRILL_RESULT:-} ]] || grep --quiet '^Unclear: the drill client started .* commits late' "$work/drill" ||
        die "the failover drill produced no result"
      say "The drill produced no result this time; see the reason above."
      return
      ;;
  esac
  kubectl domicile drill-report "$drill_name" --namespace records --out "$CHECKOUT/target/drill.html"
}
