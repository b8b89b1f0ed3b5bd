# Defines the test suites for scripts/test and scripts/soak. Sourced after lib.sh.
# shellcheck shell=bash

# tests ARGUMENT…: runs `cargo test`, with the tools that the selected test target needs.
tests() {
  [[ " $* " != *" --test manifests "* ]] || use_helm || return
  [[ " $* " != *" --test rights "* ]] || use_axe || return
  # Cargo does not build the binaries of another package for a test.
  [[ " $* " != *" --test faults "* ]] || build --bin domicile || return
  # shellcheck disable=SC2154 # Assigned in build.sh.
  cargo test "${workspace_flags[@]}" "$@"
}
export "$(cargo_variable "$TARGET" RUNNER)=$SOURCE/scripts/time-tests"

# Lists the failed tests and their panic messages at the end of a run, because their output has usually scrolled away.
list_failed_tests() {
  grep --quiet ' FAILED$' "$TIMES" || return 0
  printf '\nFailed tests, with their duration in seconds:\n'
  sed --quiet 's/\(.*\) FAILED$/  \1/p; s/^0 thread /  thread /p' "$TIMES"
}

# Checks the dependencies against deny.toml. Passing the metadata keeps cargo-deny from fetching crates that only other platforms need.
check_dependencies() { # CHECK…
  local graph status=0
  graph=$(mktemp)
  cargo metadata --locked --all-features --format-version 1 --filter-platform x86_64-unknown-linux-gnu \
    --filter-platform aarch64-unknown-linux-gnu >"$graph" &&
    cargo deny --workspace --log-level error check --metadata-path "$graph" "$@" || status=$?
  rm -f "$graph"
  return "$status"
}

unit_tests() {
  # Component and API tests also wait for timers, so these CPU-bound tests run at low priority in the idle time.
  renice --priority 19 --pid "$BASHPID" >/dev/null
  tests --lib --bins --no-fail-fast
}

# fetch_axe FILE: downloads axe-core, an accessibility checker. It is licensed under the MPL, so tests fetch it and it is never committed.
fetch_axe() {
  local digest=1477dafa598d8d065f273d6af302aa203c02e83131707b7fa648cd41bd3d6b734f8c22a0dab86ee6a6f64b8afbe804b214d36db85a2826965edfb3a0b9d546b5
  local folder status=0
  mkdir -p "$CACHE/bin" && folder=$(mktemp --directory "$CACHE/bin/axe.XXXXXX") || return
  (cd "$folder" && npm pack --silent axe-core@4.14.1 && sha512sum --check <<<"$digest  axe-core-4.14.1.tgz" &&
    tar --extract --gzip --file axe-core-4.14.1.tgz package/axe.min.js && mv package/axe.min.js "$1") || status=$?
  rm -rf "$folder"
  return "$status"
}

use_axe() {
  export DOMICILE_AXE=$CACHE/bin/axe-core-4.14.1.js
  [[ -e $DOMICILE_AXE ]] || step "fetch axe-core" fetch_axe "$DOMICILE_AXE"
}
use_helm() {
  [[ -x $BUILT/testbed ]] || step "build the test bed" build --bin testbed
  DOMICILE_HELM=$(testbed program helm) && export DOMICILE_HELM
}

# Component tests start their own servers.
component_tests() {
  # Each directory in tests/ with a main.rs is a test target. `--test '*'` would also select the cluster tests.
  local file status=0
  for file in tests/*/main.rs; do
    without_leaks component_test "$(basename "$(dirname "$file")")" --skip sample_histories --skip largest_bulk || status=$?
  done
  # These tests need the CPUs for themselves.
  without_leaks component_test instance sample_histories || status=$?
  without_leaks component_test rights largest_bulk || status=$?
  without_leaks tests --test faults || status=$?
  return "$status"
}
# component_test TARGET [FILTER…]
component_test() { RUST_TEST_THREADS=$(threads_of "$1") tests --test "$1" -- "${@:2}"; }
# Prints the thread count for a test target. The tests mostly wait; these counts finish fastest on two CPUs without causing timeouts.
threads_of() { # PROGRAM
  case $1 in
    drill | manifests) echo 2 ;;
    worker) echo 3 ;;
    instance) echo 5 ;;
    *) echo 8 ;;
  esac
}

api_tests() { tests --test api -- "$@"; }

# Requires a running test bed with Domicile installed. The failover tests use `bench` as their client, and Cargo does not build the binaries
# of another package for a test.
cluster_tests() { build --bin bench && tests --test cluster -- "$@"; }

# Requires a running test bed with one control plane per region.
clusters_tests() { tests --test clusters -- "$@"; }

# install_on_clusters SHAPE: starts a test bed with one control plane per region, and installs the chart on each cluster. If a test bed of
# that shape is running, it is kept, and its operators are upgraded to the current build.
install_on_clusters() {
  local region KUBECONFIG
  scripts/image || return
  grep --quiet --no-messages --ignore-case "$1" "$(dirname "$(testbed kubeconfig)")/shape.json" || testbed down || return
  testbed up --shape "$1" && testbed heal && use_testbed || return
  step "load the image" testbed load "$ARCHIVE"
  for region in us-west us-east eu-central; do
    KUBECONFIG=$(testbed kubeconfig "$region")
    export KUBECONFIG
    step "install the chart in $region" scripts/install --set "cluster=$region"
    step "create the Regions" kubectl apply -f config/samples/10-regions.yaml
  done
}

install_checkout() {
  step "load the image" testbed load "$ARCHIVE"
  step "install the chart" scripts/install
}

# Starts the same test bed as `make demo` and installs the chart. Any test bed left by an earlier run is removed first.
install_on_new_bed() {
  scripts/image && testbed down && testbed up && use_testbed || return
  load_object_store "$(command -v minio)"
  install_checkout
  step "create the Regions" kubectl apply -f config/samples/10-regions.yaml
}

# then_remove_testbed COMMAND…: runs the command, and removes the test bed even if the command fails or is interrupted.
then_remove_testbed() (
  trap 'testbed down || exit' EXIT
  "$@"
)
