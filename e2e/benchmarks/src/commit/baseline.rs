//! The baseline of the commit benchmark: a manually configured PostgreSQL primary and standby.
//!
//! The two pods run only `postgres`, without an instance manager or probes, as on two plain
//! servers.

use std::time::Duration;

use anyhow::{Context, Result};
use domicile_test_support::harness::{DEFAULT_TIMEOUT, TestNamespace, wait_for};
use domicile_testbed::provisioner::CLASS;
use domicile_testbed::run::wait_until;
use k8s_openapi::api::core::v1::{Pod, ResourceRequirements};
use rcgen::generate_simple_self_signed;
use serde_json::{Value, json};

/// Name of the primary's pod.
pub const PRIMARY: &str = "by-hand-1";
const STANDBY: &str = "by-hand-2";
/// Directory of the Unix socket.
pub const SOCKET_DIR: &str = "/run/by-hand";
/// Connection URI. Clients connect through a Service, as they do for the store. There is no
/// password, because authentication happens once per connection and the connections are long-lived.
pub const URI: &str = "postgresql://app@by-hand-1:5432/app?sslmode=require";
/// An image that is preloaded on the test bed.
const IMAGE: &str = "postgres:17";
const PGDATA: &str = "/var/lib/by-hand/data";

/// Lists the explicitly configured settings as `postgresql.conf` lines, except for paths, names and
/// replication topology.
pub const CONFIGURED_SETTINGS_SQL: &str = "select name || ' = ' || quote_literal(current_setting(name)) from pg_settings \
    where source = 'configuration file' and name not in ('hba_file', 'ident_file', 'config_file', 'data_directory', \
    'ssl_ca_file', 'ssl_cert_file', 'ssl_key_file', 'unix_socket_directories', 'listen_addresses', 'cluster_name', \
    'synchronous_standby_names', 'primary_conninfo', 'primary_slot_name', 'external_pid_file', 'log_line_prefix') order by name";

/// Lists all settings, with the same exceptions, to compare the two primaries.
pub const COMPARABLE_SETTINGS_SQL: &str = "select name || '=' || setting from pg_settings \
    where name not in ('hba_file', 'ident_file', 'config_file', 'data_directory', \
    'ssl_ca_file', 'ssl_cert_file', 'ssl_key_file', 'unix_socket_directories', 'listen_addresses', 'cluster_name', \
    'synchronous_standby_names', 'primary_conninfo', 'primary_slot_name', 'external_pid_file', 'log_line_prefix') order by name";

/// The placement and configuration of the baseline primary and standby.
pub struct BaselinePair<'a> {
    /// The namespace to run in.
    pub scope: &'a TestNamespace,
    pub primary_node: &'a str,
    pub standby_node: &'a str,
    /// Lines for `postgresql.conf`.
    pub settings: &'a str,
    /// Those of the store's container, because the CPU request determines a pod's share of the CPUs.
    pub resources: &'a ResourceRequirements,
}

impl BaselinePair<'_> {
    /// Starts the primary and then the standby.
    pub async fn start(&self) -> Result<()> {
        let identity =
            generate_simple_self_signed(vec![PRIMARY.to_owned()]).context("a certificate")?;
        let hba = "local all all trust\nhostssl replication postgres all trust\nhostssl all app all trust\n";
        let config = format!(
            "{}\nlisten_addresses = '*'\nunix_socket_directories = '{SOCKET_DIR}'\nhba_file = '/etc/by-hand/pg_hba.conf'\n\
             ssl_cert_file = '/etc/by-hand-tls/tls.crt'\nssl_key_file = '/etc/by-hand-tls/tls.key'\n",
            self.settings
        );
        let namespace = &self.scope.namespace;
        let new_object = |kind: &str, name: &str| json!({ "apiVersion": "v1", "kind": kind, "metadata": { "name": name, "namespace": namespace } });
        let mut config_map = new_object("ConfigMap", "by-hand");
        config_map["data"] = json!({ "postgresql.conf": config, "pg_hba.conf": hba });
        let mut secret = new_object("Secret", "by-hand-tls");
        secret["stringData"] = json!({
            "tls.crt": identity.cert.pem(), "tls.key": identity.signing_key.serialize_pem(),
        });
        let mut service = new_object("Service", PRIMARY);
        service["spec"] = json!({ "selector": { "pair": PRIMARY }, "ports": [{ "port": 5432 }] });
        for object in [config_map, secret, service] {
            self.scope.apply(&object).await?;
        }
        // Uses the instance manager's initdb options, so that both setups have the same collation,
        // checksums and WAL segment size.
        let commands = format!(
            "initdb -D {PGDATA} --data-checksums --wal-segsize=4 --encoding=UTF8 --username=postgres --auth=trust \
             --locale-provider=builtin --builtin-locale=C.UTF-8 --locale=C --lc-ctype=C.UTF-8"
        );
        self.start_server(
            PRIMARY,
            self.primary_node,
            &commands,
            "-c synchronous_standby_names='ANY 1 (\"by_hand_2\")'",
        )
        .await?;
        let sql =
            "set synchronous_commit = local; create role app login; create database app owner app";
        // One statement per `-c`, because CREATE DATABASE cannot run in a transaction block.
        let commands = sql
            .split("; ")
            .map(|s| format!("-c '{s}'"))
            .collect::<Vec<_>>()
            .join(" ");
        let psql = format!(
            "psql -h {SOCKET_DIR} -U postgres -d postgres -XAtqv ON_ERROR_STOP=1 {commands}"
        );
        let (timeout, interval) = (Duration::from_secs(60), Duration::from_millis(500));
        wait_until(
            "waiting for the manually configured primary",
            timeout,
            interval,
            || {
                self.scope
                    .exec(PRIMARY, &["pg_isready", "-q", "-h", SOCKET_DIR])
            },
        )
        .await?;
        self.scope.exec(PRIMARY, &["sh", "-ec", &psql]).await?;
        let conninfo =
            format!("host={PRIMARY} user=postgres sslmode=require application_name=by_hand_2");
        let clone_command = format!(
            "pg_basebackup -D {PGDATA} -d '{conninfo}' --wal-method=stream --checkpoint=fast -C --slot=by_hand_2; \
             touch {PGDATA}/standby.signal"
        );
        self.start_server(
            STANDBY,
            self.standby_node,
            &clone_command,
            &format!("-c primary_conninfo='{conninfo}' -c primary_slot_name=by_hand_2"),
        )
        .await
    }

    /// Creates a PVC and a PostgreSQL pod on `node`, and waits until the pod is running.
    /// `init_command` populates an empty data directory.
    async fn start_server(
        &self,
        name: &str,
        node: &str,
        init_command: &str,
        options: &str,
    ) -> Result<()> {
        let namespace = &self.scope.namespace;
        let pvc = json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "metadata": { "name": name, "namespace": namespace },
            "spec": {
                "storageClassName": CLASS, "accessModes": ["ReadWriteOnce"],
                "resources": { "requests": { "storage": "4Gi" } },
            },
        });
        self.scope.apply(&pvc).await?;
        let script = format!(
            "umask 077; test -s {PGDATA}/PG_VERSION || {{ {init_command}; }}; \
             exec postgres -D {PGDATA} -c config_file=/etc/by-hand/postgresql.conf {options}"
        );
        self.scope
            .apply(&pod_manifest(
                namespace,
                name,
                node,
                &script,
                self.resources,
            ))
            .await?;
        let running = wait_for(self.scope.api::<Pod>(), name, |pod| {
            pod.status.as_ref().and_then(|s| s.phase.as_deref()) == Some("Running")
        });
        tokio::time::timeout(DEFAULT_TIMEOUT, running)
            .await
            .with_context(|| format!("timed out waiting for pod {name} to start"))??;
        Ok(())
    }
}

fn pod_manifest(
    namespace: &str,
    name: &str,
    node: &str,
    script: &str,
    resources: &ResourceRequirements,
) -> Value {
    let memory = || json!({ "medium": "Memory" });
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": { "name": name, "namespace": namespace, "labels": { "pair": name } },
        "spec": {
            "nodeSelector": { "kubernetes.io/hostname": node },
            "terminationGracePeriodSeconds": 5, "enableServiceLinks": false,
            "securityContext": {
                "runAsNonRoot": true, "runAsUser": 999, "runAsGroup": 999, "fsGroup": 999,
                "seccompProfile": { "type": "RuntimeDefault" },
            },
            "containers": [{
                "name": "postgres", "image": IMAGE, "imagePullPolicy": "IfNotPresent",
                "command": ["sh", "-ec", script],
                "resources": resources,
                "securityContext": { "allowPrivilegeEscalation": false, "capabilities": { "drop": ["ALL"] } },
                "volumeMounts": [
                    { "name": "data", "mountPath": "/var/lib/by-hand" },
                    { "name": "run", "mountPath": SOCKET_DIR },
                    { "name": "shm", "mountPath": "/dev/shm" },
                    { "name": "files", "mountPath": "/etc/by-hand", "readOnly": true },
                    { "name": "tls", "mountPath": "/etc/by-hand-tls", "readOnly": true },
                ],
            }],
            "volumes": [
                { "name": "data", "persistentVolumeClaim": { "claimName": name } },
                { "name": "run", "emptyDir": memory() }, { "name": "shm", "emptyDir": memory() },
                { "name": "files", "configMap": { "name": "by-hand" } },
                { "name": "tls", "secret": { "secretName": "by-hand-tls", "defaultMode": 0o440 } },
            ],
        },
    })
}
