# The suites of tests, as scripts/test and scripts/soak run them; sourced after lib.sh.
# shellcheck shell=bash

tests() { cargo test "${whole[@]}" "$@"; }
runner=CARGO_TARGET_${TARGET^^}_RUNNER
export "${runner//-/_}=$SOURCE/scripts/time-tests"

# At the end of a run: which tests failed, since what they said is far above.
name_failed() {
  ! grep --quiet ' FAILED$' "$TIMES" || printf '\nTests that failed, after how many seconds:\n%s\n' "$(sed -n 's/ FAILED$//p' "$TIMES" | sed 's/^/  /')"
}

# By deny.toml. cargo-deny itself would first fetch what only Windows and others need.
check_dependencies() {
  local graph status=0
  graph=$(mktemp)
  cargo metadata --locked --all-features --format-version 1 --filter-platform x86_64-unknown-linux-gnu \
    --filter-platform aarch64-unknown-linux-gnu >"$graph" &&
    cargo deny --workspace --log-level error check --metadata-path "$graph" licenses bans sources || status=$?
  rm -f "$graph"
  return "$status"
}

unit_tests() {
  # A number of failover schedules, not what fits in a minute: beside other tests that could be nearly none.
  export DOMICILE_SCHEDULES=${DOMICILE_SCHEDULES:-10000}
  local status=0
  # These make HTTP calls with timeouts of a few seconds, which a starved process misses.
  tests --lib -- sign_in:: || status=$?
  # Component and API tests wait more than they compute: this computes with what they leave.
  renice --priority 19 --pid "$BASHPID" >/dev/null
  tests --lib --bins --no-fail-fast -- --skip sign_in:: || status=$?
  return "$status"
}

# fetch_axe: axe-core, which finds what keeps people from using a page, to $1. It is under the MPL: a tool that tests fetch, never a file of ours.
fetch_axe() {
  local digest=1477dafa598d8d065f273d6af302aa203c02e83131707b7fa648cd41bd3d6b734f8c22a0dab86ee6a6f64b8afbe804b214d36db85a2826965edfb3a0b9d546b5
  local folder status=0
  mkdir -p "$CACHE/bin" && folder=$(mktemp --directory "$CACHE/bin/axe.XXXXXX") || return
  (cd "$folder" && npm pack --silent axe-core@4.14.1 && sha512sum --check <<<"$digest  axe-core-4.14.1.tgz" &&
    tar --extract --gzip --file axe-core-4.14.1.tgz package/axe.min.js && mv package/axe.min.js "$1") || status=$?
  rm -rf "$folder"
  return "$status"
}

# They start their own PostgreSQL servers; the packaging tests render the chart.
component_tests() {
  DOMICILE_HELM=$(testbed program helm)
  export DOMICILE_HELM
  if command -v npm >/dev/null; then
    export DOMICILE_AXE=$CACHE/bin/axe-core-4.14.1.js
    [[ -e $DOMICILE_AXE ]] || step "fetch axe-core" fetch_axe "$DOMICILE_AXE"
  fi
  # All that Cargo finds in tests/: a file, or a folder with a main.rs. Not '*', which would be the cluster's, too.
  local file program status=0
  for file in tests/*.rs tests/*/main.rs; do
    file=${file#tests/} file=${file%/main.rs} program=${file%.rs}
    RUST_TEST_THREADS=$(threads_of "$program") tests --test "$program" -- "$@" || status=$?
  done
  return "$status"
}
# Their tests mostly wait: how many at a time end soonest on two processors, without one being late for another's sake.
threads_of() { # PROGRAM
  case $1 in
    drill | manifests) echo 2 ;;
    worker) echo 3 ;;
    instance) echo 5 ;;
    *) echo 8 ;;
  esac
}

api_tests() { tests --test api -- "$@"; }

# The test bed runs, with the product on it.
cluster_tests() { tests --test cluster -- "$@"; }

# The test bed runs with a control plane in each region.
clusters_tests() { tests --test clusters -- "$@"; }

# install_on_clusters SHAPE: a test bed with a control plane in each region, and the chart on each.
install_on_clusters() {
  local region KUBECONFIG
  scripts/image && testbed down && testbed up --shape "$1" && use_testbed || return
  step "load the image" testbed load "$ARCHIVE"
  for region in us-west us-east eu-central; do
    KUBECONFIG=$(testbed kubeconfig "$region")
    export KUBECONFIG
    step "install the chart in $region" scripts/install --set "cluster=$region"
    step "regions" kubectl apply -f config/samples/10-regions.yaml
  done
}

# A test bed as `make demo` makes it, and the chart on it. An earlier run may have kept its own.
install_on_new_bed() {
  scripts/image && testbed down && testbed up && use_testbed || return
  step "load the image" testbed load "$ARCHIVE"
  load_object_store "$(command -v minio)"
  step "install the chart" scripts/install
  step "regions" kubectl apply -f config/samples/10-regions.yaml
}
