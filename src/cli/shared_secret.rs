//! `kubectl domicile shared-secret`: prints the Secret for a store (a replicated PostgreSQL
//! cluster) that spans several Kubernetes clusters. Each of those clusters needs the Secret. It
//! holds the store's CA, a seed from which passwords are derived, and any existing passwords.
//!
//! The command modifies nothing. For an existing store it reuses the CA and the passwords, so that
//! clients keep working.

use anyhow::Context as _;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use kube::api::ObjectMeta;
use kube::{Api, Client};
use std::collections::BTreeMap;

use super::ClusterArgs;
use super::output::print_text;
use domicile_api::{PrivacyDataStore, names};
use domicile_operator::common::certificates::{self, keys};
use domicile_operator::store::app_secret;
use domicile_operator::store::shared_secret::{
    APP_PASSWORD_KEY, SEED_KEY, new_seed, role_password_key,
};

/// The command line of `shared-secret`.
#[derive(Debug, clap::Args)]
pub struct SharedSecretCommand {
    /// Name of the PrivacyDataStore. It does not have to exist yet.
    store: String,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl SharedSecretCommand {
    pub(crate) async fn execute(self) -> anyhow::Result<()> {
        let (client, namespace) = self.cluster.connect().await?;
        print_text(&run(client, &namespace, &self.store).await?)
    }
}

/// Returns the Secret as YAML. If the store already references a shared Secret that exists, its
/// contents are returned unchanged.
pub async fn run(client: Client, namespace: &str, name: &str) -> anyhow::Result<String> {
    let stores: Api<PrivacyDataStore> = Api::namespaced(client.clone(), namespace);
    let secrets: Api<Secret> = Api::namespaced(client, namespace);
    let store = stores.get_opt(name).await?;
    let get_secret = async |name: &str| -> anyhow::Result<Option<Secret>> {
        let existing = secrets.get_opt(name).await;
        existing.with_context(|| format!("failed to read Secret {name}"))
    };
    let secret_ref = store
        .as_ref()
        .and_then(|s| s.spec.shared_secret_ref.as_ref());
    if let Some(secret_ref) = secret_ref
        && let Some(existing) = get_secret(&secret_ref.name).await?
    {
        return render_secret(&secret_ref.name, decode_data(&existing));
    }
    let mut content = BTreeMap::from([(SEED_KEY.to_owned(), new_seed())]);
    let ca = match get_secret(&names::ca_secret(name)).await? {
        Some(existing) if store.is_some() => {
            certificates::read_cert_key_pair(&existing, keys::ACTIVE)?
        }
        _ => certificates::generate_ca(name, namespace, Timestamp::now())?,
    };
    content.insert(keys::ACTIVE.0.to_owned(), ca.certificate);
    content.insert(keys::ACTIVE.1.to_owned(), ca.key);
    if let Some(store) = &store {
        let roles = store.spec.roles.iter();
        let roles = roles.map(|r| {
            (
                role_password_key(&r.name),
                names::role_secret(name, &r.name),
            )
        });
        let application = (APP_PASSWORD_KEY.to_owned(), names::app_secret(name));
        for (key, secret) in roles.chain([application]) {
            let password = get_secret(&secret)
                .await?
                .map(|s| app_secret::read_password(&s, app_secret::PASSWORD_KEY));
            if let Some(password) = password.transpose()?.flatten() {
                content.insert(key, password);
            }
        }
    }
    let secret_ref = secret_ref.map_or_else(
        || format!("{name}-shared"),
        |secret_ref| secret_ref.name.clone(),
    );
    render_secret(&secret_ref, content)
}

fn decode_data(secret: &Secret) -> BTreeMap<String, String> {
    let data = secret.data.iter().flatten();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    data.map(|(key, value)| (key.clone(), text(&value.0)))
        .collect()
}

fn render_secret(name: &str, content: BTreeMap<String, String>) -> anyhow::Result<String> {
    let secret = Secret {
        metadata: ObjectMeta {
            name: Some(name.to_owned()),
            ..ObjectMeta::default()
        },
        string_data: Some(content),
        ..Secret::default()
    };
    Ok(serde_yaml::to_string(&secret)?)
}
