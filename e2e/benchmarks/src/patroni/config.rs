//! Generates the configuration and certificates for Patroni, etcd and PostgreSQL, with the settings
//! that a careful user would choose.

use super::{Host, PORT, PatroniTimeouts, SCOPE};
use anyhow::{Context, Result};
use domicile_testbed::layout::{Layout, write_atomically};
use domicile_testbed::topology::{CONTROL_PLANE, Node, SUPERNET};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use serde_json::json;
use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// etcd listens on the address of the test bed's control plane, like the test bed's own etcd.
pub const ETCD_ADDRESS: Ipv4Addr = CONTROL_PLANE;
/// The etcd client port.
pub const ETCD_PORT: u16 = 2379;
/// The port of Patroni's REST API.
pub const API_PORT: u16 = 8008;
/// The clients' role.
pub const USER: &str = "app";
/// The clients' database.
pub const DATABASE: &str = "app";
/// The password of all roles. It need not be secret: the hosts are isolated network namespaces that
/// exist for minutes.
pub const PASSWORD: &str = "bench";

/// Returns the etcd command line.
pub fn etcd_command(data: &Path) -> Vec<String> {
    let client = format!("http://{ETCD_ADDRESS}:{ETCD_PORT}");
    let peer = "http://127.0.0.1:2380";
    let data = data.display().to_string();
    [
        "/usr/bin/etcd",
        "--name",
        "etcd",
        "--data-dir",
        &data,
        "--listen-client-urls",
        &client,
        "--advertise-client-urls",
        &client,
        "--listen-peer-urls",
        peer,
        "--initial-advertise-peer-urls",
        peer,
        "--initial-cluster",
        &format!("etcd={peer}"),
    ]
    .map(str::to_owned)
    .to_vec()
}

/// Returns a host's Patroni configuration file as JSON, which is valid YAML.
pub fn patroni_config(node: &Node, dir: &Path, bin: &Path, timeouts: PatroniTimeouts) -> String {
    let address = node.address();
    let endpoint = |port: u16| format!("{address}:{port}");
    let login = |user: &str| json!({"username": user, "password": PASSWORD});
    json!({
        "scope": SCOPE,
        "name": node.name,
        "restapi": {"listen": endpoint(API_PORT), "connect_address": endpoint(API_PORT)},
        "etcd3": {"host": format!("{ETCD_ADDRESS}:{ETCD_PORT}")},
        "bootstrap": {
            "dcs": {
                "ttl": timeouts.ttl,
                "loop_wait": timeouts.loop_wait,
                "retry_timeout": timeouts.retry_timeout,
                "maximum_lag_on_failover": 1_048_576,
                // As in Domicile, every commit needs one of the two standbys, and a crash of PostgreSQL causes a failover.
                "synchronous_mode": "quorum",
                "synchronous_mode_strict": true,
                "primary_start_timeout": 0,
                "postgresql": {
                    "use_pg_rewind": true,
                    "use_slots": true,
                    "parameters": {
                        "wal_level": "replica",
                        "hot_standby": "on",
                        "wal_log_hints": "on",
                        "max_connections": 100,
                        "max_wal_senders": 20,
                        "max_replication_slots": 20,
                    },
                },
            },
            "initdb": [{"encoding": "UTF8"}, {"locale": "C.UTF-8"}, "data-checksums"],
        },
        "postgresql": {
            "listen": endpoint(PORT),
            "connect_address": endpoint(PORT),
            "data_dir": dir.join("data"),
            "bin_dir": bin,
            "pgpass": dir.join("pgpass"),
            "authentication": {
                "superuser": login("postgres"),
                "replication": login("replicator"),
                "rewind": login("rewind"),
            },
            "parameters": {
                // The same value as in the benchmarked Domicile stores.
                "shared_buffers": "32MB",
                "unix_socket_directories": dir.join("run"),
                "password_encryption": "scram-sha-256",
                "ssl": "on",
                "ssl_cert_file": dir.join("server.crt"),
                "ssl_key_file": dir.join("server.key"),
                "log_timezone": "UTC",
                "timezone": "UTC",
            },
            "pg_hba": [
                format!("hostssl replication replicator {SUPERNET} scram-sha-256"),
                format!("hostssl all all {SUPERNET} scram-sha-256"),
            ],
            // Let a former primary rejoin automatically even if it cannot be rewound.
            "remove_data_directory_on_rewind_failure": true,
            "remove_data_directory_on_diverged_timelines": true,
        },
        "watchdog": {"mode": "off"},
    })
    .to_string()
}

/// Returns the URI with which the superuser connects to a host from outside its namespace.
pub fn superuser_uri(host: &Host) -> String {
    format!(
        "postgresql://postgres:{PASSWORD}@{}:{}/postgres?sslmode=require&connect_timeout=5",
        host.address, host.port
    )
}

/// Returns the path of the CA certificate that verifies the servers.
pub fn ca_certificate_path(layout: &Layout) -> PathBuf {
    layout.pki().join("ca.crt")
}

fn ca_params() -> Result<CertificateParams> {
    let mut parameters =
        CertificateParams::new(Vec::new()).context("failed to create the CA parameters")?;
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    parameters
        .distinguished_name
        .push(DnType::CommonName, "patroni-bench");
    Ok(parameters)
}

/// Generates the cluster's CA certificate and key.
pub fn write_ca(layout: &Layout) -> Result<()> {
    let key = KeyPair::generate().context("failed to generate the CA key")?;
    let certificate = ca_params()?
        .self_signed(&key)
        .context("failed to sign the CA certificate")?;
    write_atomically(&ca_certificate_path(layout), certificate.pem().as_bytes())?;
    write_atomically(&layout.pki().join("ca.key"), key.serialize_pem().as_bytes())
}

/// Generates a server's certificate and key in `dir`.
pub fn write_server_certificate(layout: &Layout, node: &Node, dir: &Path) -> Result<()> {
    let path = layout.pki().join("ca.key");
    let text =
        fs::read_to_string(&path).with_context(|| format!("failed to read {}", path.display()))?;
    let issuer = Issuer::new(
        ca_params()?,
        KeyPair::from_pem(&text).context("failed to parse the CA key")?,
    );
    let key = KeyPair::generate().context("failed to generate the server key")?;
    let certificate = CertificateParams::new(vec![node.name.to_owned()])
        .context("invalid server name")?
        .signed_by(&key, &issuer)
        .context("failed to sign the server certificate")?;
    write_atomically(&dir.join("server.crt"), certificate.pem().as_bytes())?;
    let path = dir.join("server.key");
    write_atomically(&path, key.serialize_pem().as_bytes())?;
    // PostgreSQL rejects a key that other users can read.
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600))
        .with_context(|| format!("failed to restrict the permissions of {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt;

    #[test]
    fn config_is_synchronous_and_uses_given_timeouts() {
        let node = Node::find("w2").unwrap();
        let text = patroni_config(
            node,
            Path::new("/state/w2"),
            Path::new("/bin"),
            PatroniTimeouts::FAST,
        );
        let value: serde_json::Value = serde_json::from_str(&text).unwrap();
        let dcs = &value["bootstrap"]["dcs"];
        assert_eq!(dcs["synchronous_mode"], "quorum");
        assert_eq!(dcs["synchronous_mode_strict"], true);
        assert_eq!((&dcs["ttl"], &dcs["loop_wait"]), (&json!(20), &json!(1)));
        // Patroni rejects timeouts that leave no time for a retry.
        for c in [PatroniTimeouts::DEFAULT, PatroniTimeouts::FAST] {
            assert!(c.loop_wait + 2 * c.retry_timeout <= c.ttl);
        }
        assert_eq!(value["postgresql"]["connect_address"], "198.18.1.2:5432");
    }

    #[test]
    fn server_key_is_readable_only_by_owner() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::at(dir.path());
        write_ca(&layout).unwrap();
        let node = Node::find("e1").unwrap();
        write_server_certificate(&layout, node, dir.path()).unwrap();
        let mode = fs::metadata(dir.path().join("server.key")).unwrap().mode();
        assert_eq!(mode & 0o777, 0o600);
    }
}
