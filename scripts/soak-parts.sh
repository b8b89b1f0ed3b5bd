# Divides the long tests into parts, each of which takes at most 45 minutes on two cores once everything is compiled.
# shellcheck shell=bash disable=SC2034 # scripts/soak uses the variables.

parts=()
declare -A part_threads part_patterns
# part NAME THREADS PATTERN…: a test belongs to the first part with a pattern that matches its full name, TARGET::NAME. Part names contain a
# hyphen, so that they differ from test names. THREADS tests of the part run at once.
part() {
  parts+=("$1")
  part_threads[$1]=$2
  part_patterns[$1]=${*:3}
}

part unit-models 2 'unit::*model_checker::*' check::failover_protocol
part unit-properties 2 'unit::*' check::property_tests check::rustdoc
part cloud-storage 2 '*::cloud_storage*' 'rights::connectors::s3_*'
part instance-cases 3 'instance::history::cases::*'
part instance-histories 1 'instance::history::*'
part instance-import 2 'instance::import::*'
part instance-upgrade 2 'instance::upgrade::*'
part instance-parameters 2 'instance::parameters::*'
part instance-backups 3 'instance::*backup*' 'instance::*restore*'
part instance-failover 3 'instance::*'
part faults-local 1 'faults::local::*'
part faults-testbed 1 'faults::testbed::*'
part postgres-versions 1 check::postgres_16 check::postgres_18
part connectors-java 2 'rights::connectors::kafka*' 'rights::connectors::opensearch*'
part connectors-schemas 2 'rights::connectors::data_map::*' 'rights::connectors::random_schemas::*' 'rights::discovery_corpus::*'
part connectors-other 3 'rights::connectors::*' check::mysql_server_schemas
part rights-desk 2 'rights::desk::*'
part rights-load 1 'rights::ledger::scale::*' 'drill::*'
part rights-migration 1 'rights::ledger::migration_under_load::large_*'
part rights-ledger 3 'rights::*'
part rights-worker 1 'worker::*'
part api-sweep 1 'api::sweep::*'
part api-controllers 2 'api::*'
part cluster-shared 3 'cluster::shared::*'
part cluster-failover 1 'cluster::alone::drill*' 'cluster::alone::failover::*' 'cluster::alone::traffic::*'
part cluster-overload 1 'cluster::alone::overload::*'
part cluster-nodes 1 'cluster::*'
part clusters-rollout 1 'clusters::changes::*' 'clusters::ca_rotation::*' check::routed_clusters
part clusters-failover 1 'clusters::*'
part dependency-advisories 1 check::advisories
part release-upgrade 1 check::upgrade_under_load
part release-install 1 check::release_install check::quickstart
part release-arm64 1 check::release_arm64

# The target `check` consists of the following functions: long checks that are not ignored tests.
soak_rustdoc() { SUITES=docs scripts/test; }
soak_failover_protocol() {
  DOMICILE_SCHEDULES=10000 DOMICILE_UPGRADES=10000 DOMICILE_MODEL_SECONDS=5 DOMICILE_WALK_SECONDS=3 \
    tests --lib -- tests::simulation tests::model_checker tests::upgrade
}
soak_property_tests() {
  PROPTEST_CASES=3000 tests --lib -- templates:: &&
    PROPTEST_CASES=400 tests --lib -- store::tests workflow::tests --skip ca_rotation &&
    PROPTEST_CASES=50 tests --lib -- ca_rotation
}
soak_postgres_16() { postgres_suites 16; }
soak_postgres_18() { postgres_suites 18; }
# In `make test`, these tests use MariaDB.
soak_mysql_server_schemas() {
  DOMICILE_TEST_REPLACE_MARIADB=1 component_test rights verification connectors::{data_map,discover_proposals,undeclared_joins}
}
soak_advisories() { check_dependencies advisories; }
soak_upgrade_under_load() { scripts/upgrade-test; }
soak_release_install() { scripts/release-test install; }
soak_release_arm64() { scripts/release-test arm64; }
soak_quickstart() { scripts/quickstart-test; }
# The shape affects only how instances reach each other: through headless Services, whose addresses change when a pod is replaced.
soak_routed_clusters() {
  then_remove_testbed on_clusters routed clusters_tests --ignored --test-threads 1 --nocapture each_region changes::three_clusters
}

# postgres_suites MAJOR: runs the tests of `make test` that depend on the version of PostgreSQL.
postgres_suites() {
  local status=0 DOMICILE_TEST_POSTGRES='' excluded=()
  # These tests need ICU collations, which conda-forge's PostgreSQL 16 lacks.
  (($1 > 16)) || excluded=(--skip any_case_comparison_ignores_case --skip rejects_index_with_outdated_collation_version --skip child_ignores_case
    --skip online_import_keeps --skip production_manifest)
  fetch DOMICILE_TEST_POSTGRES "postgresql=$1"
  local -x DOMICILE_TEST_POSTGRES_BIN=$DOMICILE_TEST_POSTGRES/bin
  "$DOMICILE_TEST_POSTGRES_BIN/postgres" --version
  component_test instance "${excluded[@]}" || status=$?
  component_test rights ledger:: connectors::{postgres,sql_,alternative_identifiers,foreign_keys,opt_outs,quoted_names} \
    verification connectors::{data_map,discover_proposals,undeclared_joins,random_schemas,resolution,retention,unrelated_rows} "${excluded[@]}" || status=$?
  return "$status"
}

# Prints the full name of each long test. The benchmarks are ignored tests too, but scripts/bench runs them.
list_long_tests() {
  local output
  output=$(CARGO_TERM_COLOR=never CARGO_TERM_QUIET=false tests --tests -- --ignored --list 2>&1) || die "failed to list the tests: $output"
  awk '$1 == "Running" { split($2, path, "/"); target = $2 == "unittests" ? "unit" : path[2]; sub(/\.rs$/, "", target) }
    sub(/: test$/, "") && !/^benchmarks::/ { print target "::" $0 }' <<<"$output"
  compgen -A function soak_ | sed 's/^soak_/check::/'
}

# Fills part_tests. Fails if a test belongs to no part, if a pattern selects no test, or if CONTRIBUTING.md omits a part.
declare -A part_tests
assign_long_tests() {
  local unassigned remaining name pattern patterns test
  unassigned=$(list_long_tests) || exit
  for name in "${parts[@]}"; do
    grep --quiet --fixed-strings "\`$name\`" CONTRIBUTING.md || die "CONTRIBUTING.md does not say when to run the part $name"
    read -ra patterns <<<"${part_patterns[$name]}"
    for pattern in "${patterns[@]}"; do
      remaining=''
      for test in $unassigned; do
        # shellcheck disable=SC2053 # The pattern is a glob.
        if [[ $test == $pattern ]]; then part_tests[$name]+=" $test"; else remaining+=" $test"; fi
      done
      (($(wc -w <<<"$remaining") < $(wc -w <<<"$unassigned"))) || die "scripts/soak-parts.sh: the pattern $pattern of $name selects no test"
      unassigned=$remaining
    done
  done
  [[ -z $unassigned ]] || die "add these long tests to a part in scripts/soak-parts.sh:$unassigned"
}
