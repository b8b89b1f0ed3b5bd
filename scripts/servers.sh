# Fetches, for a single run, the servers that `make setup` does not install. Sourced after lib.sh and apt.sh.
# shellcheck shell=bash

# World-readable, because the tests drop root.
fetched=$(mktemp --directory)
chmod 755 "$fetched"
# Scripts that source this file must call this in their EXIT trap.
remove_fetched() { rm -rf "$fetched"; }

# install COMMAND PACKAGE…: installs each package whose command is missing.
install() {
  local missing=()
  while [[ $# -gt 0 ]]; do
    command -v "$1" >/dev/null || missing+=("$2")
    shift 2
  done
  [[ ${#missing[@]} -eq 0 ]] || step "install ${missing[*]}" apt_install "${missing[@]}"
}
# fetch VARIABLE PACKAGE…: installs servers that Debian does not package, and exports their directory as VARIABLE. micromamba caches the
# downloads.
fetch() {
  [[ -z ${!1:-} ]] || return 0
  has micromamba || die "failed to fetch ${2%%=*}: install micromamba"
  local folder=$fetched/${2/=/-}
  [[ -d $folder ]] || step "fetch $2" micromamba create --yes --prefix "$folder" --override-channels --channel conda-forge "${@:2}"
  export "$1=$folder"
}
fetch_opensearch() { fetch DOMICILE_TEST_OPENSEARCH opensearch=3.5.0 'openjdk>=21'; }
fetch_mongodb() { fetch DOMICILE_TEST_MONGODB mongodb=8; }
fetch_mysql_server() { fetch DOMICILE_TEST_MYSQL mysql-server; }
fetch_major_versions() { fetch DOMICILE_TEST_OLDEST_POSTGRES postgresql=13 && fetch DOMICILE_TEST_NEWEST_POSTGRES postgresql=18; }
fetch_pgaudit() {
  local versions=(/usr/lib/postgresql/*)
  [[ -f ${versions[-1]}/lib/pgaudit.so ]] || step "install pgaudit" apt_install "postgresql-${versions[-1]##*/}-pgaudit"
}
# fetch_cached VARIABLE NAME COMMAND…: runs `COMMAND… FOLDER` unless $CACHE/NAME exists, and exports a world-readable copy as VARIABLE.
fetch_cached() {
  [[ -z ${!1:-} ]] || return 0
  local cached=$CACHE/$2 folder=$fetched/$2
  if [[ ! -d $cached ]]; then
    rm -rf "$cached.partial" && mkdir "$cached.partial"
    step "fetch $2" "${@:3}" "$cached.partial"
    mv --no-target-directory "$cached.partial" "$cached"
  fi
  cp --recursive --no-target-directory "$cached" "$folder"
  chmod --recursive a+rX "$folder"
  export "$1=$folder"
}
go_install() { CGO_ENABLED=0 GOBIN=$2 go install "$1"; }
# Fetches the emulators of Azure Blob Storage and Google Cloud Storage.
fetch_cloud_storage() {
  local azurite=3.35.0 gcs=v1.56.1
  fetch_cached DOMICILE_TEST_AZURITE "azurite-$azurite" npm install --ignore-scripts --no-audit --no-fund "azurite@$azurite" --prefix
  fetch_cached DOMICILE_TEST_FAKE_GCS "fake-gcs-server-$gcs" go_install "github.com/fsouza/fake-gcs-server@$gcs"
}
# Fetches the schemas on which discovery is evaluated.
fetch_real_schemas() {
  local app version
  version=$(cksum <scripts/dump-schema | cut -d ' ' -f 1)
  for app in roundcube mediawiki oscar redmine synapse keycloak pretalx zabbix requesttracker ttrss camunda davical gitea airflow \
    mattermost ejabberd wagtail superset mailman directus kratos litellm keystone ckan n8n openqa; do
    fetch_cached "DOMICILE_TEST_SCHEMA_${app^^}" "schema-$app-$version" scripts/dump-schema "$app"
  done
}
# Fetches the official Apache Kafka artifacts with Maven.
fetch_kafka() {
  [[ -z ${DOMICILE_TEST_KAFKA:-} ]] || return 0
  install java default-jdk-headless mvn maven
  local kafka=$fetched/kafka
  mkdir -p "$kafka"
  cat >"$kafka/pom.xml" <<'EOF'
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>domicile</groupId><artifactId>kafka</artifactId><version>1</version>
  <dependencies>
    <dependency><groupId>org.apache.kafka</groupId><artifactId>kafka_2.13</artifactId><version>4.2.2</version></dependency>
  </dependencies>
</project>
EOF
  step "fetch Kafka" mvn --quiet --batch-mode --file "$kafka/pom.xml" \
    org.apache.maven.plugins:maven-dependency-plugin:3.6.1:copy-dependencies -DoutputDirectory="$kafka/libs"
  export DOMICILE_TEST_KAFKA=$kafka
}
