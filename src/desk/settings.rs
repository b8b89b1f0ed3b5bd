//! Defines the command-line flags of the desk, and the configuration files that the operator
//! generates for it from a `RightsWorkflow` resource.
//!
//! The files are read once, because the operator replaces the pod when they change. Secrets can be
//! rotated at run time, so their consumers read them on use.

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::Context as _;

use domicile_api::names::rights::{DESK_PORT, desk_service, paths};
use domicile_api::rights_desk::{DeskSpec, files};
use domicile_gateway::tls::TlsFiles;
use domicile_requests::workflow_file::Workflow;

/// Options of the desk (web console).
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// Path of the workflow configuration file that the operator generates.
    #[arg(long, env = "DOMICILE_RIGHTS_CONFIG", default_value = paths::CONFIG)]
    pub config: PathBuf,
    /// Directory with the desk configuration (spec.desk) and the secrets that it references.
    #[arg(long, env = "DOMICILE_DESK", default_value = paths::DESK)]
    pub desk: PathBuf,
    /// Directory with the client certificate for connections to the ledger (ca.crt, tls.crt, tls.key).
    #[arg(long, env = "DOMICILE_RIGHTS_TLS", default_value = paths::TLS)]
    pub tls: PathBuf,
    /// Directory with the workflow's encryption keys, which protect the identifiers of data subjects.
    #[arg(long, env = "DOMICILE_RIGHTS_KEYS", default_value = paths::KEYS)]
    pub keys: PathBuf,
    /// Directory with the serving certificate for connections through the Service (tls.crt, tls.key).
    #[arg(long, env = "DOMICILE_RIGHTS_SERVING", default_value = paths::SERVING)]
    pub serving: PathBuf,
    /// Directory with the serving certificate for the host in spec.desk.url, if one is configured (tls.crt, tls.key).
    #[arg(long, env = "DOMICILE_DESK_CERTIFICATE", default_value = paths::DESK_CERTIFICATE)]
    pub certificate: PathBuf,
    /// Directory with the keys that encrypt session cookies.
    #[arg(long, env = "DOMICILE_DESK_COOKIE_KEYS", default_value = paths::COOKIE_KEYS)]
    pub cookie_keys: PathBuf,
    /// Directory with custom letter templates (spec.desk.lettersFrom), if any.
    #[arg(long, env = "DOMICILE_DESK_LETTERS", default_value = paths::LETTERS)]
    pub letters: PathBuf,
    /// Listen address for the web console (HTTPS).
    #[arg(long, env = "DOMICILE_HTTPS", default_value_t = SocketAddr::from(([0, 0, 0, 0], DESK_PORT)))]
    pub https: SocketAddr,
    /// Listen address for health probes and metrics (plain HTTP, no sensitive data).
    #[arg(long, env = "DOMICILE_HTTP", default_value = "0.0.0.0:8008")]
    pub http: SocketAddr,
    /// Token audiences to accept in addition to the workflow's own, domicile.dev/NAMESPACE/WORKFLOW.
    #[arg(
        long = "audience",
        env = "DOMICILE_GATEWAY_AUDIENCES",
        value_delimiter = ','
    )]
    pub audiences: Vec<String>,
    /// Reject new requests because the workflow is being deleted. Users can still close open requests.
    #[arg(long, env = "DOMICILE_DESK_NO_NEW_REQUESTS")]
    pub no_new_requests: bool,
    /// Refuse export downloads, because the residency policy does not permit exports where the desk runs.
    #[arg(long)]
    pub no_exports: bool,
    /// Seconds to keep serving at shutdown after the readiness probe starts to fail, so that load balancers can remove the pod.
    #[arg(long, env = "DOMICILE_DESK_LEAVE_SECONDS", default_value = "5")]
    pub leave_seconds: u64,
}

/// The contents of the configuration files.
#[derive(Clone, Debug)]
pub struct DeskSettings {
    /// The workflow's name, its ledger (the database of requests) and its targets (the systems from
    /// which data is erased or exported).
    pub workflow: Workflow,
    /// `spec.desk` of the RightsWorkflow.
    pub desk: DeskSpec,
}

impl Args {
    /// Reads the configuration files. Fails if one is missing or invalid.
    pub fn load_settings(&self) -> anyhow::Result<DeskSettings> {
        let path = self.desk.join(files::SPEC);
        let text = std::fs::read_to_string(&path);
        let text = text.with_context(|| format!("failed to read {}", path.display()))?;
        Ok(DeskSettings {
            workflow: domicile_ledger::read_workflow(&self.config)?,
            desk: serde_json::from_str(&text).with_context(|| {
                format!(
                    "failed to parse the desk configuration in {}",
                    path.display()
                )
            })?,
        })
    }

    /// Returns the serving certificates: an optional one for the host in `spec.desk.url`, and one
    /// for all other names.
    #[must_use]
    pub fn tls_files(&self, settings: &DeskSettings) -> TlsFiles {
        let custom_certificate = settings.desk.certificate_from.as_ref();
        let host = custom_certificate.and_then(|_| settings.host());
        TlsFiles {
            serving_dir: self.serving.clone(),
            client_ca: None,
            sni_host: host.map(|host| (host.to_owned(), self.certificate.clone())),
        }
    }
}

impl DeskSettings {
    /// Returns the host name in `spec.desk.url`.
    #[must_use]
    pub fn host(&self) -> Option<&str> {
        let origin = self.desk.origin()?.strip_prefix("https://")?;
        Some(without_port(origin))
    }

    /// Returns whether a `Host` header value names the desk: the host in `spec.desk.url`, or a DNS
    /// name of its Service.
    #[must_use]
    pub fn is_allowed_host(&self, host: &str) -> bool {
        let host = without_port(host).to_ascii_lowercase();
        let service = desk_service(&self.workflow.name);
        let Some(rest) = host.strip_prefix(&service) else {
            return self.host() == Some(&host);
        };
        let namespace = &self.workflow.namespace;
        let suffixes =
            ["", ".svc", ".svc.cluster.local"].map(|domain| format!(".{namespace}{domain}"));
        rest.is_empty()
            || suffixes.iter().any(|suffix| suffix == rest)
            || self.host() == Some(&host)
    }
}

fn without_port(host: &str) -> &str {
    host.rsplit_once(':').map_or(host, |(host, _)| host)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn allows_only_configured_host_and_service_names() {
        let workflow = json!({
            "name": "consumers", "namespace": "records", "regimes": [], "identifiers": [], "promptnessSeconds": 1,
            "closedRequestsMonths": 1, "ledger": {"hosts": ["a"], "port": 1, "name": "a"}, "targets": [],
        });
        let desk = json!({"url": "https://privacy.example.com:8443/"});
        let settings = DeskSettings {
            workflow: serde_json::from_value(workflow).unwrap(),
            desk: serde_json::from_value(desk).unwrap(),
        };
        assert_eq!(settings.host(), Some("privacy.example.com"));
        for host in [
            "privacy.example.com",
            "Privacy.example.com:8443",
            "consumers-desk",
            "consumers-desk.records",
            "consumers-desk.records.svc:41234",
            "consumers-desk.records.svc.cluster.local",
        ] {
            assert!(settings.is_allowed_host(host), "{host}");
        }
        for host in [
            "",
            "example.com",
            "privacy.example.com.evil.example",
            "consumers-desk.evil.example",
            "127.0.0.1:8443",
        ] {
            assert!(!settings.is_allowed_host(host), "{host}");
        }
    }
}
