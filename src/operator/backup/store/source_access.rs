//! Decides whether a restore may learn anything about its source store.
//!
//! A store's editor can name any source in `spec.restore.store`. The operator reads a source in
//! another namespace only if the restoring namespace holds one of its private backup keys, which
//! every real restore needs. Otherwise the restore proceeds as if the source did not exist, so its
//! status does not even reveal that.

use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;

use crate::common::context::call_api;
use crate::common::object_cache::Owner;
use crate::common::owned_objects::OwnedObjects;
use crate::common::reader::Reader;
use domicile_api::{labels, names};
use domicile_backup::restore_request::key_digest;
use domicile_shared::encryption::derive_public_key;

/// More than a store with the longest retention has.
const MAX_KEYS: usize = 4096;

pub(super) enum SourceAccess {
    Allowed,
    /// Holds the content of `CHECKED_KEYS_FILE`. It keeps the pod from using keys that are added
    /// later, before the operator has consulted the source.
    Denied(Vec<u8>),
}

/// Checks the Secret `keys_secret` of the restoring store against the `source`'s cached Secrets.
pub(super) async fn check(
    owned: &OwnedObjects<'_>,
    keys_secret: &str,
    (namespace, name): (&str, &str),
) -> anyhow::Result<SourceAccess> {
    if namespace == owned.namespace() {
        return Ok(SourceAccess::Allowed);
    }
    let presented = call_api(
        "get the backup keys Secret",
        owned.secrets().get_opt(keys_secret),
    )
    .await?;
    let presented = Vec::from_iter(presented.iter().flat_map(values).take(MAX_KEYS));
    let source = Owner {
        label: labels::STORE,
        namespace,
        name,
    };
    let secrets: Vec<Secret> = Reader::cached(owned.ctx)
        .list("list the source store's Secrets", source)
        .await?;
    let values_of = |name: String| {
        Vec::from_iter(
            secrets
                .iter()
                .filter(|s| s.name_any() == name)
                .flat_map(values),
        )
    };
    // The instances' Secret has the public keys, even if the private ones have been moved away.
    let (private, public) = (
        values_of(names::backup_keys(name)),
        values_of(names::backup_secret(name)),
    );
    let is_source_key = |key: &&str| {
        derive_public_key(key).is_ok_and(|derived| {
            private.contains(key) || public.iter().any(|text| text.contains(&derived))
        })
    };
    // The newest keys sort last.
    if presented.iter().rev().any(is_source_key) {
        return Ok(SourceAccess::Allowed);
    }
    let digests = Vec::from_iter(presented.into_iter().map(key_digest));
    Ok(SourceAccess::Denied(digests.join("\n").into_bytes()))
}

fn values(secret: &Secret) -> impl Iterator<Item = &str> {
    let values = secret.data.iter().flat_map(|data| data.values());
    values.filter_map(|value| Some(std::str::from_utf8(&value.0).ok()?.trim()))
}
