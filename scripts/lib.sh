# Shared by the scripts that run only on Linux: the settings in build.sh, helpers that print one line per step with its duration, and
# helpers for the test bed.
# shellcheck shell=bash

source "$(dirname "${BASH_SOURCE[0]}")/build.sh"
CLUSTER=${CLUSTER:-testbed}
# Tests must never query the metadata server of a machine in Google Cloud.
export NO_GCE_CHECK=true

# since BEGIN WHAT: prints one line with the time elapsed since BEGIN.
since() { awk -v w="$2" -v b="$1" -v e="$EPOCHREALTIME" 'BEGIN { printf "ok    %-60s %8.1f s\n", w, e - b }'; }

# Prints the progress of a build from the end of its log: Cargo's progress bar ("120/430: serde"), or else the last line.
progress() {
  tail --bytes=2000 "$1" | tr '\r' '\n' | sed -n 's/.*\] *\([0-9]*\/[0-9]*\).*/\1 units/p;t;s/^ *\(..*\)/\1/p' | tail -n 1 | cut -c1-70
}

# step WHAT COMMAND…: runs the command quietly. Prints its progress every 15 seconds, its duration at the end, and its full output if it
# fails.
step() {
  local what=$1 begin=$EPOCHREALTIME log status=0 watcher
  shift
  log=$(mktemp)
  (
    # Sleep by reading from a pipe that has no writer. A `sleep` child would outlive this subshell, and an interrupted script does not kill
    # its background jobs.
    until read -rt 15 <>/dev/fd/3 || ! kill -0 $$ 2>/dev/null; do
      printf '...   %-60s %8d s  %s\n' "$what" $((EPOCHSECONDS - ${begin%.*})) "$(progress "$log")"
    done
  ) 3< <(:) &
  watcher=$!
  CARGO_TERM_PROGRESS_WHEN=always CARGO_TERM_PROGRESS_WIDTH=80 "$@" >"$log" 2>&1 || status=$?
  { kill "$watcher" && wait "$watcher"; } 2>/dev/null || true
  if [[ $status -ne 0 ]]; then
    printf 'FAIL  %s\n' "$what" >&2
    tr '\r' '\n' <"$log" | grep -v '^ *Building \[' >&2 || true
    rm -f "$log"
    exit "$status"
  fi
  rm -f "$log"
  since "$begin" "$what"
}

# verbose_step WHAT COMMAND…: like step, but shows the command's output while it runs.
verbose_step() {
  local what=$1 begin=$EPOCHREALTIME status=0
  shift
  printf '\n----  %s\n' "$what"
  "$@" || status=$?
  [[ $status -eq 0 ]] || die "$what"
  since "$begin" "$what"
}

# in_background COMMAND…: runs the command in the background; several may run at once. wait_for_background waits for all of them and fails if any failed.
# Callers must call stop_background in their EXIT trap.
background_pids=()
in_background() {
  # Use a separate process group, because a compiler outlives the cargo that started it. Do not use a separate session: the kernel would
  # schedule it as an equal of this session, regardless of `renice`.
  set -m
  "$@" </dev/null &
  background_pids+=($!)
  set +m
}
wait_for_background() {
  local pid status=0
  for pid in "${background_pids[@]}"; do
    wait "$pid" || status=$?
  done
  background_pids=()
  return "$status"
}
stop_background() {
  local pid
  for pid in "${background_pids[@]}"; do
    # Skip jobs that have exited, because their PID may have been reused.
    ! jobs -rp | grep -qx "$pid" || kill -- "-$pid" || true
  done
}

# without_leaks COMMAND…: runs the command in a subshell, and fails if a process that it started is left behind. Kills such processes.
without_leaks() {
  # The limit on file locks marks the processes. Linux does not enforce it, and every descendant inherits it. An environment variable would
  # not work, because PostgreSQL overwrites its environment with its process title.
  local mark=$((1000000000 + BASHPID)) status=0 deadline leaked
  (ulimit -S -x "$mark" && "$@") || status=$?
  # The helpers of a test clean up after it has exited.
  deadline=$((SECONDS + 30))
  while leaked=$(marked_processes "$mark") && [[ -n $leaked ]] && ((SECONDS < deadline)); do
    sleep 0.2
  done
  [[ -n $leaked ]] || return "$status"
  printf 'FAIL  processes were left behind by: %s\n%s\n' "${*:1:3}" "$leaked" >&2
  awk '{ print $1 }' <<<"$leaked" | xargs kill -KILL
  return 1
}
# marked_processes MARK: prints the PID, state and command of each live process with that limit on file locks.
marked_processes() {
  local pids
  pids=$(grep --files-with-matches --no-messages "^Max file locks  *$1 " /proc/[0-9]*/limits | cut -d / -f 3 | paste -sd ,) || true
  [[ -z $pids ]] || ps -o pid=,stat=,args= -p "$pids" | awk '$2 !~ /^Z/' || true
}

testbed() { "$BUILT/testbed" "$@"; }

# Builds everything that the demo and the tests run. The test bed's binaries and images are fetched or built while Domicile compiles,
# because neither job keeps all CPUs busy.
build_all() { # COMMAND…: the command that compiles Domicile
  step "build the test bed" build --bin testbed
  in_background testbed prepare
  step "build domicile" "$@"
  wait_for_background || die "failed to prepare the binaries and images of the test bed"
}

# use_testbed: selects the test bed's kubeconfig and its own kubectl and helm, which match the cluster version.
use_testbed() {
  KUBECONFIG=$(testbed kubeconfig)
  export KUBECONFIG
  PATH=$(dirname "$KUBECONFIG")/bin:$PATH
}

# load_program BINARY PATH MANIFEST: builds an image with the binary at PATH and the tag that the manifest uses, and loads it on every node.
load_program() {
  local name=${2##*/} tag libraries
  tag=$(sed -n 's/^ *image: //p' "$3")
  mapfile -t libraries < <(ldd "$1" 2>/dev/null | sed -n 's|^[^/]*\(/[^ ]*\) (0x.*|--library=\1|p')
  testbed image --binary "$1" --path "$2" "${libraries[@]}" --tag "$tag" --out "$CACHE/img/$name.tar"
  step "load the image of $name on every node" testbed load "$CACHE/img/$name.tar"
}

load_object_store() {
  load_program "$1" /usr/bin/minio config/everywhere/photos.yaml
}
