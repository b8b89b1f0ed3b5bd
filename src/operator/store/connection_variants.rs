//! Builds the connection Secrets for clients that reach a store through PgBouncer or from outside
//! the Kubernetes cluster.
//!
//! These Secrets have the same role and password as the application Secret, but different hosts.

use std::collections::BTreeMap;

use kube::ResourceExt;
use serde_json::json;

use super::app_secret::{AppSecret, PASSWORD_KEY, percent_encode};
use crate::common::manifests::hash;
use crate::common::store_database::remote_hosts;
use domicile_api::{PrivacyDataStore, names};

/// An alternative way to connect to a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConnectionVariant {
    /// Through the connection pooler.
    Pooler,
    /// From outside the Kubernetes cluster.
    External,
}

impl ConnectionVariant {
    pub const ALL: [Self; 2] = [Self::Pooler, Self::External];

    #[must_use]
    pub fn secret_name(self, store: &str) -> String {
        match self {
            Self::Pooler => names::pooler(store),
            Self::External => names::external(store),
        }
    }
}

impl std::fmt::Display for ConnectionVariant {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Pooler => "pooler clients",
            Self::External => "external clients",
        })
    }
}

/// The content of the connection Secret for one [`ConnectionVariant`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VariantSecret {
    pub variant: ConnectionVariant,
    app: AppSecret,
}

impl VariantSecret {
    /// Derives the content from the application Secret. Returns `None` if the store does not enable
    /// the variant.
    #[must_use]
    pub fn new(
        variant: ConnectionVariant,
        store: &PrivacyDataStore,
        app: &AppSecret,
    ) -> Option<Self> {
        let mut app = app.clone();
        match variant {
            ConnectionVariant::Pooler => {
                store.spec.pooler.as_ref()?;
                let namespace = store.namespace().unwrap_or_default();
                app.service = format!("{}.{namespace}.svc", names::pooler(&store.name_any()));
            }
            ConnectionVariant::External => {
                let cluster = store.spec.cluster()?;
                cluster.address.as_ref()?;
                let remote_hosts = remote_hosts(store);
                let address = |host: &String| {
                    // An instance in a remote cluster already has an external host name.
                    if remote_hosts.contains(host) {
                        return Some(host.clone());
                    }
                    let (instance, _) = host.split_once('.')?;
                    cluster.address_of(instance)
                };
                app.hosts = app.hosts.iter().filter_map(address).collect();
                app.service.clear();
                // On a wide area network, a lost packet must not make a client skip the primary.
                app.detection_seconds = None;
            }
        }
        Some(Self { variant, app })
    }

    /// Hashes the content without the password, together with the fingerprint of the CA bundle.
    #[must_use]
    pub fn hash(&self, ca_fingerprint: &str) -> String {
        hash(&json!([self.data("", ""), ca_fingerprint]))
    }

    /// Returns the Secret's keys and values.
    #[must_use]
    pub fn data(&self, password: &str, ca: &str) -> BTreeMap<String, String> {
        match self.variant {
            ConnectionVariant::Pooler => self.pooler_data(password, ca),
            ConnectionVariant::External => {
                let mut data = self.app.data(password, ca);
                // No single external host name always points to the primary.
                data.retain(|key, _| !["host", "database-url"].contains(&key.as_str()));
                data
            }
        }
    }

    /// Returns the content for pooler clients. One host suffices because the pooler waits for a
    /// primary itself. JDBC prepared statements are disabled because old PgBouncer versions do not
    /// support them.
    fn pooler_data(&self, password: &str, ca: &str) -> BTreeMap<String, String> {
        let AppSecret {
            username,
            database,
            service,
            mount_path,
            ..
        } = &self.app;
        let (port, encoded_password) = (names::POSTGRES_PORT, percent_encode(password));
        let tls_options = format!("sslmode=verify-full&sslrootcert={mount_path}/ca.crt");
        let uri = format!(
            "postgresql://{username}:{encoded_password}@{service}:{port}/{database}?{tls_options}"
        );
        let pairs = [
            ("username", username.clone()),
            (PASSWORD_KEY, password.to_owned()),
            ("database", database.clone()),
            ("host", service.clone()),
            ("port", port.to_string()),
            ("uri", uri.clone()),
            ("database-url", uri),
            (
                "jdbc-uri",
                format!(
                    "jdbc:postgresql://{service}:{port}/{database}?user={username}&password={encoded_password}&prepareThreshold=0&{tls_options}"
                ),
            ),
            ("ca.crt", ca.to_owned()),
        ];
        pairs.into_iter().map(|(k, v)| (k.to_owned(), v)).collect()
    }
}
