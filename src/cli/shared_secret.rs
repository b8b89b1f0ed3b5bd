//! `kubectl domicile shared-secret`: prints the Secret for a store (a replicated PostgreSQL
//! cluster) that spans several Kubernetes clusters. Each of those clusters needs the Secret. It
//! holds the store's CA, a seed from which passwords are derived, and any existing passwords.
//!
//! The command modifies nothing. For an existing store it reuses the CA and the passwords, so that
//! clients keep working. `--next-ca` and `--finish` print the two Secrets of a CA rotation.

use anyhow::{Context as _, ensure};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use kube::api::ObjectMeta;
use kube::{Api, Client};
use std::collections::BTreeMap;

use super::ClusterArgs;
use super::lookup::get_store;
use super::output::print_text;
use domicile_api::{PrivacyDataStore, names};
use domicile_operator::common::certificates::{self, CertKeyPair, keys};
use domicile_operator::store::app_secret;
use domicile_operator::store::shared_secret::{
    APP_PASSWORD_KEY, GRACE_PERIOD_KEY, SEED_KEY, inspect, new_seed, next_ca, role_password_key,
};

/// The command line of `shared-secret`.
#[derive(Debug, clap::Args)]
pub struct SharedSecretCommand {
    /// Name of the PrivacyDataStore. It does not have to exist yet.
    store: String,
    /// Add a new CA to the store's current Secret. Applying the output in every cluster starts a CA rotation.
    #[arg(long, conflicts_with = "finish")]
    next_ca: bool,
    /// With --next-ca: time for clients to load the new CA bundle before servers switch to the new CA, for example 10m or 24h.
    #[arg(
        long,
        value_name = "DURATION",
        default_value = "10m",
        requires = "next_ca"
    )]
    grace_period: String,
    /// Remove the previous CA from the store's current Secret. Applying the output in every cluster completes the CA rotation.
    #[arg(long)]
    finish: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl SharedSecretCommand {
    pub(crate) async fn execute(self) -> anyhow::Result<()> {
        let (client, namespace) = self.cluster.connect().await?;
        print_text(&match self.next_ca || self.finish {
            true => self.render_rotation(client, &namespace).await?,
            false => run(client, &namespace, &self.store).await?,
        })
    }

    async fn render_rotation(&self, client: Client, namespace: &str) -> anyhow::Result<String> {
        let (name, now) = (&self.store, Timestamp::now());
        super::rotate_ca::check_grace_period(&self.grace_period)?;
        let store = get_store(&client, namespace, name).await?;
        let reference = store.spec.shared_secret_ref.with_context(|| {
            format!("store {name} has no spec.sharedSecretRef: rotate its CA with `kubectl domicile rotate-ca {name}`")
        })?;
        let secrets: Api<Secret> = Api::namespaced(client, namespace);
        let get_secret = async |name: &str| {
            let secret = secrets.get(name).await;
            secret.with_context(|| format!("failed to read Secret {name}"))
        };
        let shared = get_secret(&reference.name).await?;
        let content = if self.finish {
            inspect(&reference.name, Some(&shared), now)?;
            without_previous_ca(&shared, &get_secret(&names::ca_secret(name)).await?)?
        } else {
            let generated = certificates::generate_ca(name, namespace, now)?;
            with_next_ca(&shared, generated, &self.grace_period)
        };
        render_secret(&reference.name, content)
    }
}

/// Keeps an existing next CA, so that repeating the command does not start a competing rotation.
fn with_next_ca(
    shared: &Secret,
    generated: CertKeyPair,
    grace_period: &str,
) -> BTreeMap<String, String> {
    let mut content = decode_data(shared);
    if next_ca(shared).is_none() {
        content.insert(keys::NEXT.0.to_owned(), generated.certificate);
        content.insert(keys::NEXT.1.to_owned(), generated.key);
        content.insert(GRACE_PERIOD_KEY.to_owned(), grace_period.to_owned());
    }
    content
}

fn without_previous_ca(
    shared: &Secret,
    ca_secret: &Secret,
) -> anyhow::Result<BTreeMap<String, String>> {
    let next = next_ca(shared).context(
        "the shared Secret in this cluster has no next CA: start a rotation with --next-ca, or omit --finish to print the current Secret",
    )?;
    ensure!(
        certificates::parse_ca_set(shared).and_then(|cas| cas.next)
            == certificates::parse_ca_set(ca_secret).map(|cas| cas.active),
        "the next CA is not active yet: wait until the store's Certified condition asks for --finish"
    );
    let mut content = decode_data(shared);
    content.insert(keys::ACTIVE.0.to_owned(), next.certificate);
    content.insert(keys::ACTIVE.1.to_owned(), next.key);
    // `kubectl apply` would keep a key that is merely omitted from `stringData`.
    content.extend([keys::NEXT.0, keys::NEXT.1].map(|key| (key.to_owned(), String::new())));
    Ok(content)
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

#[cfg(test)]
mod tests {
    use domicile_operator::store::shared_secret::{fingerprints_conflict, password};
    use k8s_openapi::ByteString;

    use super::*;

    /// Merges `stringData` into a Secret, as the API server does.
    fn apply(secret: &Secret, content: BTreeMap<String, String>) -> Secret {
        let mut secret = secret.clone();
        let entries = content.into_iter().map(|(k, v)| (k, ByteString(v.into())));
        secret.data.get_or_insert_default().extend(entries);
        secret
    }

    #[test]
    fn a_rotation_replaces_the_ca_and_keeps_the_passwords() {
        let now = Timestamp::now();
        let generate = || certificates::generate_ca("s", "n", now).unwrap();
        let secret_of = |ca: CertKeyPair| {
            let content = [
                ("ca.crt", ca.certificate),
                ("ca.key", ca.key),
                (SEED_KEY, new_seed()),
            ];
            apply(
                &Secret::default(),
                content.map(|(k, v)| (k.to_owned(), v)).into(),
            )
        };
        let original = secret_of(generate());
        assert!(without_previous_ca(&original, &original).is_err());
        let rotating = apply(&original, with_next_ca(&original, generate(), "1h"));
        assert_eq!(
            with_next_ca(&rotating, generate(), "2h"),
            decode_data(&rotating)
        );
        assert!(without_previous_ca(&rotating, &original).is_err());
        let switched = secret_of(next_ca(&rotating).unwrap());
        let finished = apply(
            &rotating,
            without_previous_ca(&rotating, &switched).unwrap(),
        );
        let reseeded = apply(&rotating, [(SEED_KEY.to_owned(), new_seed())].into());

        let app_password = |secret| password(secret, APP_PASSWORD_KEY).unwrap();
        assert_eq!(app_password(&original), app_password(&finished));
        let [original, rotating, finished, reseeded] = [&original, &rotating, &finished, &reseeded]
            .map(|s| inspect("s", Some(s), now).unwrap());
        assert_eq!(rotating.grace_period.as_hours(), 1);
        assert_eq!(rotating.next_ca_id.as_ref(), Some(&finished.ca_id));
        assert_eq!(finished.next_ca_id, None);
        let conflicts = [original, finished, reseeded]
            .map(|other| fingerprints_conflict(&rotating.fingerprint, &other.fingerprint));
        assert_eq!(conflicts, [false, false, true]);
    }
}
