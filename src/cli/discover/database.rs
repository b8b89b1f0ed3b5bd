//! Connects `discover` to a PostgreSQL or MySQL database.
//!
//! A store is reached through a port-forward to its primary, as the owner of the application
//! database. The superuser is not used, because a dry run can call operators that the application
//! has defined. A URL needs no kubeconfig. Errors never contain a URL or a password.

use std::path::PathBuf;

use anyhow::{Context as _, anyhow, bail, ensure};
use k8s_openapi::api::core::v1::Secret;
use kube::{Api, ResourceExt as _};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::ClusterArgs;
use crate::lookup::get_store;
use crate::port_forward::start_quiet_port_forward;
use domicile_api::{PrivacyDataStore, names};
use domicile_erasure::MySqlAddress;
use domicile_erasure::discovery::WorkflowSettings;
use domicile_erasure::inspection::DatabaseAddress;
use domicile_operator::store::{primary, remote_clusters};
use domicile_shared::postgres::PgConnector;
use domicile_shared::target_error::TargetError;

/// The arguments that select the database.
#[derive(Debug, clap::Args)]
pub struct DatabaseArgs {
    /// Name of the PrivacyDataStore whose application database to read.
    #[arg(required_unless_present = "url_env", conflicts_with_all = ["url_env", "ca_file"])]
    pub store: Option<String>,
    /// Environment variable with the postgresql:// or mysql:// URL of a database to read instead of a store. Needs no Kubernetes cluster.
    #[arg(long, value_name = "NAME")]
    url_env: Option<String>,
    /// CA certificate (PEM) that verifies the server of --url-env. Defaults to the system's root certificates.
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// The address and credentials of a database. Does not implement `Debug`, which would print the
/// password.
pub struct Database<'a> {
    url: String,
    ca: Option<Vec<u8>>,
    store: Option<Box<PrivacyDataStore>>,
    cluster: &'a ClusterArgs,
}

impl DatabaseArgs {
    /// Rejects a connection string in place of a name, before another error can quote it.
    pub fn validate(&self) -> anyhow::Result<()> {
        let mut names = self.store.iter().chain(&self.url_env);
        ensure!(
            names.all(|name| !name.is_empty() && !name.contains([':', '/', '=', '@'])),
            "expected the name of a store or of an environment variable; to use a URL, export it and pass the variable's name, as in \
             --url-env DATABASE_URL"
        );
        Ok(())
    }

    pub async fn locate(&self) -> anyhow::Result<Database<'_>> {
        if let Some(store) = &self.store {
            return Box::pin(self.locate_store(store)).await;
        }
        let variable = self.url_env.as_deref().unwrap_or_default();
        // The cause is dropped, because it can quote the value.
        let url = std::env::var(variable).ok().filter(|url| !url.is_empty());
        let url = url.with_context(|| {
            format!("environment variable {variable} is not set; export it as postgresql://USER:PASSWORD@HOST/DATABASE")
        })?;
        let ca = self.ca_file.as_ref().map(|path| {
            std::fs::read(path).with_context(|| format!("failed to read {}", path.display()))
        });
        Ok(Database {
            url,
            ca: ca.transpose()?,
            store: None,
            cluster: &self.cluster,
        })
    }

    async fn locate_store(&self, name: &str) -> anyhow::Result<Database<'_>> {
        let (client, namespace) = self.cluster.connect().await?;
        let store = Box::new(get_store(&client, &namespace, name).await?);
        let secret_name = names::app_secret(name);
        let secret = Api::<Secret>::namespaced(client, &namespace)
            .get(&secret_name)
            .await;
        let secret = secret.with_context(|| format!("failed to read Secret {secret_name}"))?;
        let mut data = secret.data.unwrap_or_default();
        let mut take = |key: &str| {
            data.remove(key).map(|value| value.0).with_context(|| {
                format!("Secret {secret_name} has no key {key}; check the store with `kubectl domicile status`")
            })
        };
        Ok(Database {
            url: String::from_utf8_lossy(&take("database-url")?).into_owned(),
            ca: Some(take("ca.crt")?),
            store: Some(store),
            cluster: &self.cluster,
        })
    }
}

impl Database<'_> {
    pub fn is_mysql(&self) -> bool {
        ["mysql:", "mariadb:"]
            .iter()
            .any(|scheme| self.url.trim_start().starts_with(scheme))
    }

    /// Runs an operation that can open any number of connections to the database.
    pub async fn inspect<T>(
        &self,
        operation: impl AsyncFnOnce(&DatabaseAddress) -> Result<T, TargetError>,
    ) -> anyhow::Result<T> {
        let run = async |url: String| {
            let address = match self.is_mysql() {
                true => DatabaseAddress::MySql(MySqlAddress {
                    url,
                    ca: self.ca.clone(),
                }),
                false => {
                    let address =
                        PgConnector::from_url(&url, self.ca.as_deref(), "domicile-discover");
                    DatabaseAddress::PostgreSql(
                        address
                            .map_err(|error| add_ca_hint(&error.to_string()))?
                            .into(),
                    )
                }
            };
            Box::pin(operation(&address))
                .await
                .map_err(|error| add_ca_hint(&error.detail))
        };
        let Some(store) = &self.store else {
            return run(self.url.clone()).await;
        };
        let listener = TcpListener::bind("127.0.0.1:0")
            .await
            .context("failed to listen on a local port")?;
        tokio::select! {
            result = run(forward_url(&self.url, listener.local_addr()?.port())) => result,
            Err(error) = self.forward_connections(store, &listener) => Err(error),
        }
    }

    /// Gives each connection its own port-forward, because kubectl can exit when a connection closes.
    async fn forward_connections(
        &self,
        store: &PrivacyDataStore,
        listener: &TcpListener,
    ) -> anyhow::Result<()> {
        let pod = format!("pod/{}", find_local_primary(store)?);
        let (namespace, mut connections) = (store.namespace().unwrap_or_default(), JoinSet::new());
        loop {
            let (mut client, _) = listener.accept().await?;
            let (forward, port) =
                start_quiet_port_forward(&namespace, &pod, names::POSTGRES_PORT, self.cluster)
                    .await?;
            let mut server = TcpStream::connect(("127.0.0.1", port)).await?;
            client.set_nodelay(true).and(server.set_nodelay(true))?;
            connections.spawn(async move {
                // The database client reports a broken connection.
                let _ = copy_bidirectional(&mut client, &mut server).await;
                drop(forward);
            });
        }
    }

    /// Returns the fields of a drafted workflow that do not come from the catalog.
    pub fn workflow_settings(&self) -> WorkflowSettings {
        let Some(store) = &self.store else {
            return WorkflowSettings {
                name: "app".to_owned(),
                namespace: self.cluster.namespace.clone(),
                ..WorkflowSettings::default()
            };
        };
        WorkflowSettings {
            name: store.name_any(),
            namespace: store.namespace(),
            store: Some(store.name_any()),
            policy: Some(store.spec.residency_policy_ref.name.clone()),
            region: store.spec.placement().first().map(|p| p.region.clone()),
        }
    }
}

/// Connection errors are worded for workers, which take their CA from the target's `caFrom`.
pub fn add_ca_hint(message: &str) -> anyhow::Error {
    if message.contains("caFrom") {
        anyhow!("{message} (for this command, use --ca-file instead)")
    } else {
        anyhow!("{message}")
    }
}

/// Returns the name of the primary's pod. A port-forward cannot reach another Kubernetes cluster.
fn find_local_primary(store: &PrivacyDataStore) -> anyhow::Result<&str> {
    let primary = primary::current(store)
        .context("the store has no primary yet; check `kubectl domicile status`")?
        .name;
    if remote_clusters::remote_status(store, primary).is_some() {
        let index = names::cluster_of(&store.name_any(), primary);
        let cluster = store
            .spec
            .clusters
            .iter()
            .find(|c| Some(c.first() / 100) == index);
        bail!(
            "primary {primary} is in another Kubernetes cluster; select the context of {} with --context",
            cluster.map_or("that cluster", |cluster| &cluster.name)
        );
    }
    Ok(primary)
}

/// Redirects a store's `database-url` to a local port. The host name remains, so that the server's
/// certificate is still verified.
fn forward_url(url: &str, port: u16) -> String {
    let url = url.split_once('?').map_or(url, |(base, _)| base);
    let url = url.replace(&format!(":{}/", names::POSTGRES_PORT), &format!(":{port}/"));
    format!("{url}?hostaddr=127.0.0.1")
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_operator::store::app_secret::AppSecret;
    use serde_json::json;

    fn store(primary: Option<&str>) -> PrivacyDataStore {
        serde_json::from_value(json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "metadata": { "name": "books", "namespace": "shelf" },
            "spec": { "residencyPolicyRef": { "name": "p" }, "storage": { "size": "1Gi" }, "clusters": [
                { "name": "west", "firstInstance": 1, "placement": [] }, { "name": "east", "firstInstance": 101, "placement": [] },
            ] },
            "status": { "primary": primary, "elsewhere": [{ "name": "books-101" }] },
        }))
        .unwrap()
    }

    #[test]
    fn names_cluster_of_remote_primary() {
        assert_eq!(
            find_local_primary(&store(Some("books-2"))).unwrap(),
            "books-2"
        );
        let error = |primary| find_local_primary(&store(primary)).unwrap_err().to_string();
        assert!(error(Some("books-101")).contains("the context of east"));
        assert!(error(None).contains("no primary"));
    }

    #[test]
    fn forwarded_url_keeps_password_and_host_name() {
        let secret = AppSecret::new(&store(None), &[], |_| true).data("?:5432/", "");
        assert_eq!(
            forward_url(&secret["database-url"], 40123),
            "postgresql://app:%3F%3A5432%2F@books-rw.shelf.svc:40123/app?hostaddr=127.0.0.1"
        );
    }
}
