//! Executes the operator's reconciliation steps that write the Secrets of a store: the CAs, the
//! instance certificates and the connection credentials.
//!
//! These are the steps that need key material. Key material is never logged or kept beyond a call,
//! and an existing password is never replaced with a generated one.

use anyhow::{Context as _, bail};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use kube::api::{ListParams, PostParams};
use rand::RngCore;
use serde_json::json;

use super::StepExecutor;
use crate::common::certificates::{self, CertKeyPair, keys, read_secret_text};
use crate::common::context::call_api;
use crate::common::metadata::{store_labels, store_metadata};
use crate::common::owned_objects::NameConflictError;
use crate::common::proxy_secret;
use crate::coordination::transact;
use crate::store::app_secret::{self, AppSecret, PASSWORD_KEY, PasswordError};
use crate::store::build;
use crate::store::ca_rotation::agreement::CaDeclaration;
use crate::store::connection_variants::VariantSecret;
use crate::store::observe::{get_shared_secret, referenced_password, referenced_role_password};
use crate::store::{role_secrets, shared_secret, witness_secret};
use domicile_api::secrets::PasswordRef;
use domicile_api::{labels, names};

/// The spec field that may reference a Secret with a role's password.
#[derive(Clone, Copy)]
struct PasswordField<'a> {
    /// How messages refer to the field.
    name: &'static str,
    value: Option<&'a PasswordRef>,
}

impl StepExecutor<'_> {
    /// Creates or imports the active CA. The CAs that instances already trust stay trusted, so that
    /// the instances can authenticate each other until their certificates are reissued.
    pub(super) async fn create_ca(&self) -> anyhow::Result<()> {
        let now = Timestamp::now();
        let (pair, next) = match self.shared_secret().await? {
            // Other clusters may already use the next CA.
            Some(shared) => (active_ca(&shared)?, shared_secret::next_ca(&shared)),
            None => (
                certificates::generate_ca(&self.name, &self.namespace, now)?,
                None,
            ),
        };
        let store_secrets = self.list_secrets().await?;
        let trusted: String = store_secrets
            .iter()
            .filter(|s| s.labels().contains_key(labels::INSTANCE))
            .filter_map(|s| read_secret_text(s, keys::ACTIVE.0).ok())
            .collect();
        let mut content = key_pair_entries(keys::ACTIVE, pair);
        content.extend(
            next.into_iter()
                .flat_map(|next| key_pair_entries(keys::NEXT, next)),
        );
        content.extend(old_cas_entry(&certificates::prune_ca_bundle(&trusted, now)));
        self.put_ca_secret(None, &content).await
    }

    /// Starts a CA rotation by adding the next CA, which is trusted but does not sign yet.
    pub(super) async fn add_next_ca(&self, switch_after: Timestamp) -> anyhow::Result<()> {
        let secret = self.get_ca_secret().await?;
        if certificates::parse_ca_set(&secret).is_some_and(|a| a.next.is_some()) {
            return Ok(());
        }
        let pair = match self.shared_secret().await? {
            Some(shared) => shared_secret::next_ca(&shared)
                .context("the Secret named in spec.sharedSecretRef no longer has a next CA")?,
            None => certificates::generate_ca(&self.name, &self.namespace, Timestamp::now())?,
        };
        let mut content = entries_without_next_ca(&secret)?;
        content.extend(key_pair_entries(keys::NEXT, pair));
        self.put_ca_secret(Some(switch_after), &content).await
    }

    pub(super) async fn remove_next_ca(&self) -> anyhow::Result<()> {
        let content = entries_without_next_ca(&self.get_ca_secret().await?)?;
        self.put_ca_secret(None, &content).await
    }

    /// A failure only delays the rotation, and the `ClustersAgree` condition reports its cause.
    pub(super) async fn declare_ca_progress(&self, declaration: &CaDeclaration) {
        let declared = transact(self.ctx, self.store, |view| Ok(declaration.record(view)?));
        if let Err(error) = Box::pin(declared).await {
            tracing::warn!(store = %self.name, namespace = %self.namespace, %error, "failed to report the CA to the other clusters");
        }
    }

    /// Returns the validated Secret in `spec.sharedSecretRef`, or `None` if the field is unset.
    async fn shared_secret(&self) -> anyhow::Result<Option<Secret>> {
        let secret = get_shared_secret(self.ctx, self.store).await?;
        if let Some(reference) = &self.store.spec.shared_secret_ref {
            shared_secret::inspect(&reference.name, secret.as_ref(), Timestamp::now())?;
        }
        Ok(secret)
    }

    /// Makes the CA with the identifier `next` the one that signs. The previous CA stays trusted.
    pub(super) async fn activate_next_ca(
        &self,
        next: &str,
        retire_after: Option<Timestamp>,
    ) -> anyhow::Result<()> {
        let secret = self.get_ca_secret().await?;
        let stored_next = certificates::parse_ca_set(&secret).and_then(|a| a.next);
        if stored_next.is_none_or(|stored_next| stored_next.id != next) {
            bail!("the CA Secret has changed: the next CA is no longer {next}");
        }
        let next = certificates::read_cert_key_pair(&secret, keys::NEXT)?;
        let mut trusted = read_secret_text(&secret, keys::ACTIVE.0)?;
        trusted.push_str(&read_secret_text(&secret, keys::OLD).unwrap_or_default());
        let mut content = key_pair_entries(keys::ACTIVE, next);
        content.extend(old_cas_entry(&certificates::prune_ca_bundle(
            &trusted,
            Timestamp::now(),
        )));
        self.put_ca_secret(retire_after, &content).await
    }

    /// Ends a CA rotation by removing all CAs except the one with the identifier `active`.
    pub(super) async fn retire_old_cas(&self, active: &str) -> anyhow::Result<()> {
        let secret = self.get_ca_secret().await?;
        let stored = certificates::parse_ca_set(&secret);
        if stored.is_none_or(|stored| stored.active.id != active || stored.next.is_some()) {
            bail!(
                "the CA Secret has changed: {active} is no longer the active CA, or another rotation has started"
            );
        }
        self.put_ca_secret(None, &key_pair_entries(keys::ACTIVE, active_ca(&secret)?))
            .await
    }

    /// Updates the CA bundle in an instance's TLS Secret and keeps its certificate.
    pub(super) async fn update_ca_bundle(&self, instance: &str) -> anyhow::Result<()> {
        let bundle = certificates::ca_bundle(&self.get_ca_secret().await?);
        let name = names::tls_secret(instance);
        let secret = call_api("read the TLS Secret", self.secrets().get(&name)).await?;
        let pair = certificates::read_cert_key_pair(&secret, ("tls.crt", "tls.key"))?;
        self.put_certificate(instance, bundle, pair).await
    }

    pub(super) async fn issue_certificate(
        &self,
        instance: &str,
        dns_names: &[String],
    ) -> anyhow::Result<()> {
        let secret = self.get_ca_secret().await?;
        let pair = certificates::issue_instance_certificate(
            &active_ca(&secret)?,
            instance,
            dns_names,
            Timestamp::now(),
        )?;
        self.put_certificate(instance, certificates::ca_bundle(&secret), pair)
            .await
    }

    pub(super) async fn write_app_secret(&self, desired: &AppSecret) -> anyhow::Result<()> {
        let referenced = referenced_password(self.ctx, self.store).await?;
        let field = PasswordField {
            name: "spec.database.passwordSecretRef",
            value: self.store.spec.database.password_secret_ref.as_ref(),
        };
        let name = names::app_secret(&self.name);
        self.write_connection_secret(&name, desired, referenced, field)
            .await
    }

    /// Writes the connection Secret of a role in `spec.roles`.
    pub(super) async fn write_role_secret(&self, desired: &AppSecret) -> anyhow::Result<()> {
        let mut roles = self.store.spec.roles.iter();
        let role = roles.find(|r| r.name == desired.username);
        let role = role.context("the role is not declared in spec.roles")?;
        let referenced = referenced_role_password(self.ctx, self.store, role).await?;
        let name = names::role_secret(&self.name, &role.name);
        let field = PasswordField {
            name: "the role's passwordSecretRef",
            value: role.password_secret_ref.as_ref(),
        };
        self.write_connection_secret(&name, desired, referenced, field)
            .await
    }

    /// Copies the current passwords of the declared roles into the Secret that the instances mount.
    pub(super) async fn sync_role_passwords(&self) -> anyhow::Result<()> {
        let store_secrets = self.list_secrets().await?;
        let passwords = role_secrets::passwords(self.store, &store_secrets);
        let content = passwords.into_iter().map(|(role, p)| (role, p.0));
        let metadata = store_metadata(self.store, &names::roles_secret(&self.name), &[]);
        self.owned.put_secret(metadata, content).await?;
        Ok(())
    }

    /// Writes the credentials for the bucket that holds the state of the witness (a tie-breaking
    /// voter in primary elections).
    pub(super) async fn write_witness_secret(&self) -> anyhow::Result<()> {
        let desired = witness_secret::desired_content(self.ctx, self.store).await?;
        let files = desired.context("spec.witness does not name a bucket")?;
        let files = files.map_err(|problem| anyhow::Error::msg(problem.message))?;
        let metadata = store_metadata(self.store, &names::witness(&self.name), &[]);
        self.owned.put_secret(metadata, files).await?;
        Ok(())
    }

    pub(super) async fn write_proxy_secret(&self) -> anyhow::Result<()> {
        let metadata = store_metadata(self.store, &proxy_secret::name_for_store(&self.name), &[]);
        let content = self.ctx.settings.network_env.proxy_secret.content();
        self.owned.put_secret(metadata, content).await?;
        Ok(())
    }

    /// Creates or updates a connection Secret.
    ///
    /// `referenced` is the password that the spec references in `field`, if any.
    async fn write_connection_secret(
        &self,
        name: &str,
        desired: &AppSecret,
        referenced: Option<Result<String, PasswordError>>,
        field: PasswordField<'_>,
    ) -> anyhow::Result<()> {
        let bundle = certificates::ca_bundle(&self.get_ca_secret().await?);
        let existing = call_api("read the connection Secret", self.secrets().get_opt(name)).await?;
        let current_password = match &existing {
            Some(secret) => app_secret::read_password(secret, PASSWORD_KEY),
            None => Ok(None),
        };
        let password = match referenced {
            Some(Ok(referenced)) => referenced,
            // If the referenced password is unusable, keep the current one, but never generate one.
            Some(Err(error)) => current_password?.ok_or(error)?,
            None => current_password?.unwrap_or_else(new_password),
        };
        let data = desired.data(&password, &bundle);
        let hash = desired.hash(&certificates::fingerprint(bundle.as_bytes()));
        let Some(mut secret) = existing else {
            let content: Vec<(&str, String)> =
                data.iter().map(|(k, v)| (k.as_str(), v.clone())).collect();
            return self
                .put_secret(name, &[], Some((build::HASH_ANNOTATION, &hash)), &content)
                .await;
        };
        self.ensure_writable(&secret, field)?;
        // Preserve the keys that users have added, and the Secret's type, which is immutable.
        secret.labels_mut().extend(store_labels(self.store));
        secret
            .annotations_mut()
            .insert(build::HASH_ANNOTATION.to_owned(), hash);
        secret.string_data = Some(data);
        call_api(
            "update the connection Secret",
            self.secrets()
                .replace(name, &PostParams::default(), &secret),
        )
        .await?;
        Ok(())
    }

    /// Writes the Secret for pooler or external clients, with the password from the application
    /// Secret.
    pub(super) async fn write_variant_secret(&self, desired: &VariantSecret) -> anyhow::Result<()> {
        let bundle = certificates::ca_bundle(&self.get_ca_secret().await?);
        let name = names::app_secret(&self.name);
        let app = call_api("read the application Secret", self.secrets().get(&name)).await?;
        let password = app_secret::read_password(&app, PASSWORD_KEY)?
            .context("the application Secret has no password yet")?;
        let data = desired.data(&password, &bundle);
        let hash = desired.hash(&certificates::fingerprint(bundle.as_bytes()));
        let content: Vec<(&str, String)> =
            data.iter().map(|(k, v)| (k.as_str(), v.clone())).collect();
        let name = desired.variant.secret_name(&self.name);
        self.put_secret(&name, &[], Some((build::HASH_ANNOTATION, &hash)), &content)
            .await
    }

    /// Returns whether the application Secret exists, even if it is outdated.
    pub(super) async fn has_app_secret(&self) -> bool {
        let name = names::app_secret(&self.name);
        let found = call_api(
            "check whether the application Secret exists",
            self.secrets().get_metadata_opt(&name),
        )
        .await;
        found.is_ok_and(|found| found.is_some())
    }

    /// Checks that a connection Secret may be written: it belongs to this store, or the store
    /// references it for the password and nothing else manages it.
    fn ensure_writable(
        &self,
        secret: &Secret,
        password_field: PasswordField<'_>,
    ) -> anyhow::Result<()> {
        let field = password_field.name;
        let name = secret.name_any();
        let controller = secret
            .owner_references()
            .iter()
            .find(|o| o.controller == Some(true));
        let unmanaged = controller.is_none() && !secret.labels().contains_key(labels::MANAGED_BY);
        if unmanaged && password_field.value.is_some_and(|r| r.name == name) {
            return Ok(());
        }
        let ownership =
            self.owned
                .check_ownership("Secret", &name, secret.labels(), secret.owner_references());
        ownership.map_err(|mut error| {
            if let Some(taken) = error.downcast_mut::<NameConflictError>() {
                let manager = secret.labels().get(labels::MANAGED_BY);
                let managed_by = controller
                    .map(|owner| format!("{} {}", owner.kind, owner.name))
                    .or_else(|| manager.cloned());
                taken.remedy = match managed_by {
                    Some(managed_by) => format!(
                        "{managed_by} manages the Secret and would revert the operator's changes. Rename the Secret, and reference it in \
                         {field} if the store should use the password that it contains"
                    ),
                    None => format!(
                        "to use the password in this Secret, reference the Secret in {field}. Otherwise use another name for the \
                         store, or delete the Secret if it is not needed"
                    ),
                };
            }
            error
        })
    }

    async fn get_ca_secret(&self) -> anyhow::Result<Secret> {
        let name = names::ca_secret(&self.name);
        call_api("read the CA Secret", self.secrets().get(&name)).await
    }

    async fn put_ca_secret(
        &self,
        switch_after: Option<Timestamp>,
        content: &[(&str, String)],
    ) -> anyhow::Result<()> {
        let name = names::ca_secret(&self.name);
        let switch_after = switch_after.map(|at| at.to_string());
        let annotation = switch_after.as_deref().map(|at| (keys::SWITCH_AFTER, at));
        self.put_secret(&name, &[], annotation, content).await
    }

    async fn list_secrets(&self) -> anyhow::Result<Vec<Secret>> {
        let selector = ListParams::default().labels(&format!("{}={}", labels::STORE, self.name));
        let (action, api) = ("list the Secrets of the store", self.secrets());
        Ok(call_api(action, api.list(&selector)).await?.items)
    }

    async fn put_certificate(
        &self,
        instance: &str,
        bundle: String,
        pair: CertKeyPair,
    ) -> anyhow::Result<()> {
        let content = [
            ("ca.crt", bundle),
            ("tls.crt", pair.certificate),
            ("tls.key", pair.key),
        ];
        let name = names::tls_secret(instance);
        self.put_secret(&name, &[(labels::INSTANCE, instance)], None, &content)
            .await
    }

    /// Creates or updates a Secret of this store. Fails if the Secret belongs to something else.
    async fn put_secret(
        &self,
        name: &str,
        extra_labels: &[(&str, &str)],
        annotation: Option<(&str, &str)>,
        content: &[(&str, String)],
    ) -> anyhow::Result<()> {
        let mut metadata = store_metadata(self.store, name, extra_labels);
        if let Some((key, value)) = annotation {
            metadata["annotations"] = json!({ key: value });
        }
        let content = content
            .iter()
            .map(|(k, v)| ((*k).to_owned(), v.clone().into_bytes()));
        self.owned.put_secret(metadata, content).await?;
        Ok(())
    }
}

fn active_ca(secret: &Secret) -> anyhow::Result<CertKeyPair> {
    certificates::read_cert_key_pair(secret, keys::ACTIVE)
}

/// Returns the Secret entries of `pair`. `keys` names the entries of (certificate, private key).
fn key_pair_entries(
    keys: (&'static str, &'static str),
    pair: CertKeyPair,
) -> Vec<(&'static str, String)> {
    // The certificates are concatenated into a bundle, and secret managers often trim values.
    let certificate = format!("{}\n", pair.certificate.trim_end());
    vec![(keys.0, certificate), (keys.1, pair.key)]
}

fn entries_without_next_ca(secret: &Secret) -> anyhow::Result<Vec<(&'static str, String)>> {
    let mut entries = key_pair_entries(keys::ACTIVE, active_ca(secret)?);
    let old = read_secret_text(secret, keys::OLD).unwrap_or_default();
    entries.extend(old_cas_entry(&old));
    Ok(entries)
}

fn old_cas_entry(bundle: &str) -> Option<(&'static str, String)> {
    (!bundle.is_empty()).then(|| (keys::OLD, bundle.to_owned()))
}

/// Generates a URL-safe password with 192 bits of entropy.
fn new_password() -> String {
    use base64::Engine as _;
    let mut bytes = [0u8; 24];
    rand::rng().fill_bytes(&mut bytes);
    base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(bytes)
}
