//! Builds the Secret that gives the instances of a store access to the bucket of its witness. The
//! witness is a tie-breaking voter in primary elections. It holds no database data and keeps its
//! state in that bucket.
//!
//! The directory in the bucket depends only on the namespace and the store name, so it is the same
//! in every Kubernetes cluster. Credentials are never logged or reported.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;

use super::validate::Problem;
use crate::common::bucket_credentials::{
    SecretFiles, bucket_files, bucket_folder, read_credentials,
};
use crate::common::context::Context;
use domicile_api::{PrivacyDataStore, names};
use domicile_backup::layout::store_dir;

/// Returns the desired content of the Secret, or `None` if the store has no witness bucket.
///
/// The outer error is a failed API request. The inner error is a problem that an administrator must
/// fix.
pub async fn desired_content(
    ctx: &Context,
    store: &PrivacyDataStore,
) -> anyhow::Result<Option<Result<SecretFiles, Problem>>> {
    let Some(witness) = &store.spec.witness else {
        return Ok(None);
    };
    let (bucket, namespace) = (witness.bucket(), store.namespace().unwrap_or_default());
    let credentials = read_credentials(&ctx.client, &namespace, "spec.witness", &bucket);
    let credentials = match credentials.await? {
        Ok(credentials) => credentials,
        Err(problem) => return Ok(Some(Err(problem))),
    };
    // The directory is shared by all clusters, so it cannot include the store's UID, which differs
    // in each.
    let location = bucket_folder(&bucket, &store_dir(None, &namespace, &store.name_any()));
    Ok(Some(Ok(bucket_files(&location, &credentials)?)))
}

/// Returns whether the Secret has the desired content. `None` and errors are as for
/// [`desired_content`].
pub async fn observe(
    ctx: &Context,
    store: &PrivacyDataStore,
    secrets: &[Secret],
) -> anyhow::Result<Option<Result<bool, Problem>>> {
    let name = names::witness(&store.name_any());
    let existing = secrets.iter().find(|secret| secret.name_any() == name);
    let actual: BTreeMap<String, Vec<u8>> = existing
        .and_then(|secret| secret.data.clone())
        .into_iter()
        .flatten()
        .map(|(key, value)| (key, value.0))
        .collect();
    let desired = desired_content(ctx, store).await?;
    Ok(desired.map(|desired| desired.map(|files| files == actual)))
}
