//! Writes a store's Secrets: the CAs, the instance certificates and the connection credentials.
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

use super::Writer;
use crate::common::certificates::{self, Pair, keys, text};
use crate::common::context::bounded;
use crate::common::owned_objects::Taken;
use crate::store::app_secret::{self, AppSecret, PASSWORD};
use crate::store::build;
use crate::store::observe::{named_by_role, named_password, shared};
use crate::store::other_ways::WaySecret;
use crate::store::{role_secrets, shared_secret, witness_secret};
use domicile_api::secrets::PasswordRef;
use domicile_api::{labels, names};

impl Writer<'_> {
    /// Creates or imports the active CA. The CAs that instances already trust stay trusted, so that
    /// the instances can authenticate each other until their certificates are reissued.
    pub(super) async fn create_authority(&self) -> anyhow::Result<()> {
        let now = Timestamp::now();
        let pair = if self.store.spec.shared_secret_ref.is_some() {
            let secret = shared(self.ctx, self.store).await?;
            shared_secret::authority(
                &secret.context("the Secret named in spec.sharedSecretRef does not exist")?,
            )?
        } else {
            certificates::new_authority(&self.name, &self.namespace, now)?
        };
        let ours = ListParams::default().labels(&format!("{}={}", labels::STORE, self.name));
        let all = bounded("list the Secrets of the store", self.secrets().list(&ours)).await?;
        let trusted: String = all
            .iter()
            .filter(|s| s.labels().contains_key(labels::INSTANCE))
            .filter_map(|s| text(s, keys::ACTIVE.0).ok())
            .collect();
        let mut content = pair_of(keys::ACTIVE, pair);
        content.extend(old(&certificates::distinct(&trusted, now)));
        self.put_authorities(None, &content).await
    }

    /// Starts a CA rotation by adding the next CA, which is trusted but does not sign yet.
    pub(super) async fn announce(&self, switch_after: Timestamp) -> anyhow::Result<()> {
        let secret = self.authorities().await?;
        if certificates::authorities(&secret).is_some_and(|a| a.next.is_some()) {
            return Ok(());
        }
        let pair = certificates::new_authority(&self.name, &self.namespace, Timestamp::now())?;
        let mut content = pair_of(keys::ACTIVE, signing(&secret)?);
        content.extend(pair_of(keys::NEXT, pair));
        content.extend(old(&text(&secret, keys::OLD).unwrap_or_default()));
        let at = switch_after.to_string();
        self.put_authorities(Some(&at), &content).await
    }

    pub(super) async fn switch_authority(&self, next: &str) -> anyhow::Result<()> {
        let secret = self.authorities().await?;
        let known = certificates::authorities(&secret).and_then(|a| a.next);
        if known.is_none_or(|known| known.id != next) {
            bail!("the CA Secret has changed: the next CA is no longer {next}");
        }
        let next = certificates::pair(&secret, keys::NEXT)?;
        let mut trusted = text(&secret, keys::ACTIVE.0)?;
        trusted.push_str(&text(&secret, keys::OLD).unwrap_or_default());
        let mut content = pair_of(keys::ACTIVE, next);
        content.extend(old(&certificates::distinct(&trusted, Timestamp::now())));
        self.put_authorities(None, &content).await
    }

    pub(super) async fn retire_authorities(&self, active: &str) -> anyhow::Result<()> {
        let secret = self.authorities().await?;
        let known = certificates::authorities(&secret);
        if known.is_none_or(|known| known.active.id != active || known.next.is_some()) {
            bail!(
                "the CA Secret has changed: {active} is no longer the active CA, or another rotation has started"
            );
        }
        self.put_authorities(None, &pair_of(keys::ACTIVE, signing(&secret)?))
            .await
    }

    /// Updates the CA bundle in an instance's TLS Secret and keeps its certificate.
    pub(super) async fn entrust(&self, instance: &str) -> anyhow::Result<()> {
        let bundle = certificates::bundle(&self.authorities().await?);
        let name = names::tls_secret(instance);
        let secret = bounded("read the TLS Secret", self.secrets().get(&name)).await?;
        let pair = certificates::pair(&secret, ("tls.crt", "tls.key"))?;
        self.put_certificate(instance, bundle, pair).await
    }

    pub(super) async fn issue_certificate(
        &self,
        instance: &str,
        dns: &[String],
    ) -> anyhow::Result<()> {
        let secret = self.authorities().await?;
        let pair = certificates::issue(&signing(&secret)?, instance, dns, Timestamp::now())?;
        self.put_certificate(instance, certificates::bundle(&secret), pair)
            .await
    }

    pub(super) async fn write_app_secret(&self, wanted: &AppSecret) -> anyhow::Result<()> {
        let named = named_password(self.ctx, self.store).await?;
        let reference = self.store.spec.database.password_secret_ref.as_ref();
        let reference = ("spec.database.passwordSecretRef", reference);
        let name = names::app_secret(&self.name);
        self.write_login(&name, wanted, named, reference).await
    }

    pub(super) async fn write_role_secret(&self, wanted: &AppSecret) -> anyhow::Result<()> {
        let mut roles = self.store.spec.roles.iter();
        let role = roles.find(|r| r.name == wanted.username);
        let role = role.context("the role is not declared in spec.roles")?;
        let named = named_by_role(self.ctx, self.store, role).await?;
        let name = names::role_secret(&self.name, &role.name);
        let reference = (
            "the role's passwordSecretRef",
            role.password_secret_ref.as_ref(),
        );
        self.write_login(&name, wanted, named, reference).await
    }

    /// Copies the current passwords of the declared roles into the Secret that the instances mount.
    pub(super) async fn hand_over_passwords(&self) -> anyhow::Result<()> {
        let ours = ListParams::default().labels(&format!("{}={}", labels::STORE, self.name));
        let all = bounded("list the Secrets of the store", self.secrets().list(&ours)).await?;
        let passwords = role_secrets::passwords(self.store, &all.items);
        let content = passwords.into_iter().map(|(role, p)| (role, p.0));
        let metadata = build::metadata(self.store, &names::roles_secret(&self.name), &[]);
        self.owned.put_secret(metadata, content).await?;
        Ok(())
    }

    /// Writes the credentials for the witness bucket.
    pub(super) async fn write_witness_secret(&self) -> anyhow::Result<()> {
        let wanted = witness_secret::wanted(self.ctx, self.store).await?;
        let files = wanted.context("spec.witness does not name a bucket")?;
        let files = files.map_err(|problem| anyhow::Error::msg(problem.message))?;
        let metadata = build::metadata(self.store, &names::witness(&self.name), &[]);
        self.owned.put_secret(metadata, files).await?;
        Ok(())
    }

    /// Creates or updates a connection Secret.
    ///
    /// `referenced` is the password that the spec references, if any. `reference` is the name and
    /// the value of that spec field.
    async fn write_login(
        &self,
        name: &str,
        wanted: &AppSecret,
        named: Option<Result<String, String>>,
        reference: (&str, Option<&PasswordRef>),
    ) -> anyhow::Result<()> {
        let bundle = certificates::bundle(&self.authorities().await?);
        let existing = bounded("read the connection Secret", self.secrets().get_opt(name)).await?;
        let kept = match &existing {
            Some(secret) => app_secret::password(secret, PASSWORD).map_err(anyhow::Error::msg),
            None => Ok(None),
        };
        let password = match named {
            Some(Ok(named)) => named,
            // If the referenced password is unusable, keep the current one, but never generate one.
            Some(Err(words)) => kept?.ok_or_else(|| anyhow::Error::msg(words))?,
            None => kept?.unwrap_or_else(new_password),
        };
        let data = wanted.data(&password, &bundle);
        let hash = wanted.hash(&certificates::fingerprint(bundle.as_bytes()));
        let Some(mut secret) = existing else {
            let content: Vec<(&str, String)> =
                data.iter().map(|(k, v)| (k.as_str(), v.clone())).collect();
            return self
                .put_secret(name, &[], Some((build::HASH, &hash)), &content)
                .await;
        };
        self.may_write(&secret, reference)?;
        // Preserve the keys that users have added, and the Secret's type, which is immutable.
        secret.labels_mut().extend(build::store_labels(self.store));
        secret
            .annotations_mut()
            .insert(build::HASH.to_owned(), hash);
        secret.string_data = Some(data);
        bounded(
            "update the connection Secret",
            self.secrets()
                .replace(name, &PostParams::default(), &secret),
        )
        .await?;
        Ok(())
    }

    /// Writes the Secret for pooler or external clients, with the password from the application
    /// Secret.
    pub(super) async fn write_way_secret(&self, wanted: &WaySecret) -> anyhow::Result<()> {
        let bundle = certificates::bundle(&self.authorities().await?);
        let name = names::app_secret(&self.name);
        let app = bounded("read the application Secret", self.secrets().get(&name)).await?;
        let password = app_secret::password(&app, PASSWORD).map_err(anyhow::Error::msg)?;
        let password = password.context("the application Secret has no password yet")?;
        let data = wanted.data(&password, &bundle);
        let hash = wanted.hash(&certificates::fingerprint(bundle.as_bytes()));
        let content: Vec<(&str, String)> =
            data.iter().map(|(k, v)| (k.as_str(), v.clone())).collect();
        let name = wanted.way.secret(&self.name);
        self.put_secret(&name, &[], Some((build::HASH, &hash)), &content)
            .await
    }

    /// Returns whether the application Secret exists, even if it is outdated.
    pub(super) async fn has_app_secret(&self) -> bool {
        let name = names::app_secret(&self.name);
        let found = bounded(
            "check whether the application Secret exists",
            self.secrets().get_metadata_opt(&name),
        )
        .await;
        found.is_ok_and(|found| found.is_some())
    }

    /// Checks that a connection Secret may be written: it belongs to this store, or the store
    /// references it for the password and nothing else manages it.
    fn may_write(
        &self,
        secret: &Secret,
        (field, named): (&str, Option<&PasswordRef>),
    ) -> anyhow::Result<()> {
        let name = secret.name_any();
        let kept = secret
            .owner_references()
            .iter()
            .find(|o| o.controller == Some(true));
        let free = kept.is_none() && !secret.labels().contains_key(labels::MANAGED_BY);
        if free && named.is_some_and(|n| n.name == name) {
            return Ok(());
        }
        let owned =
            self.owned
                .must_own("Secret", &name, secret.labels(), secret.owner_references());
        owned.map_err(|mut error| {
            if let Some(taken) = error.downcast_mut::<Taken>() {
                let manager = secret.labels().get(labels::MANAGED_BY);
                let keeper = kept
                    .map(|owner| format!("{} {}", owner.kind, owner.name))
                    .or_else(|| manager.cloned());
                taken.remedy = match keeper {
                    Some(keeper) => format!(
                        "{keeper} manages the Secret and would revert the operator's changes. Rename the Secret, and reference it in \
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

    async fn authorities(&self) -> anyhow::Result<Secret> {
        let name = names::ca_secret(&self.name);
        bounded("read the CA Secret", self.secrets().get(&name)).await
    }

    async fn put_authorities(
        &self,
        switch_after: Option<&str>,
        content: &[(&str, String)],
    ) -> anyhow::Result<()> {
        let name = names::ca_secret(&self.name);
        let annotation = switch_after.map(|at| (keys::SWITCH_AFTER, at));
        self.put_secret(&name, &[], annotation, content).await
    }

    async fn put_certificate(
        &self,
        instance: &str,
        bundle: String,
        pair: Pair,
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
        extra: &[(&str, &str)],
        annotation: Option<(&str, &str)>,
        content: &[(&str, String)],
    ) -> anyhow::Result<()> {
        let mut metadata = build::metadata(self.store, name, extra);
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

fn signing(secret: &Secret) -> anyhow::Result<Pair> {
    certificates::pair(secret, keys::ACTIVE)
}

fn pair_of(keys: (&'static str, &'static str), pair: Pair) -> Vec<(&'static str, String)> {
    vec![(keys.0, pair.certificate), (keys.1, pair.key)]
}

fn old(bundle: &str) -> Option<(&'static str, String)> {
    (!bundle.is_empty()).then(|| (keys::OLD, bundle.to_owned()))
}

/// Generates a URL-safe password with 192 bits of entropy.
fn new_password() -> String {
    use base64::Engine as _;
    let mut bytes = [0u8; 24];
    rand::rng().fill_bytes(&mut bytes);
    base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(bytes)
}
