//! `kubectl domicile rotate-ca`: starts a rotation of the CA that signs
//! the TLS certificates of a store (PostgreSQL cluster).
//!
//! The command only sets an annotation, and fails if a rotation is already in progress. The
//! operator performs the rotation. It waits for the instances, and gives clients a grace period
//! (`--grace-period`) to load the new CA.

use std::time::Duration;

use anyhow::{bail, ensure};
use kube::{Api, Client};

use super::ClusterArgs;
use super::annotations::set_annotation;
use super::lookup::get_store;
use super::output::print_text;
use super::watch::await_condition;
use domicile_api::conditions::{self, reasons};
use domicile_api::{PrivacyDataStore, labels};
use domicile_operator::store::ca_rotation::grace_period::parse_grace_period;
use domicile_operator::store::ca_rotation::shared_rotation_hint;

/// How long to wait for the operator to start the rotation.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// The command line of `rotate-ca`.
#[derive(Debug, clap::Args)]
pub struct RotateCaCommand {
    /// Name of the PrivacyDataStore.
    store: String,
    #[command(flatten)]
    args: RotateCaArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl RotateCaCommand {
    pub(crate) async fn execute(self) -> anyhow::Result<()> {
        let (client, namespace) = self.cluster.connect().await?;
        print_text(&Box::pin(run(client, &namespace, &self.store, self.args)).await?)
    }
}

/// Options of `rotate-ca`.
#[derive(Clone, Debug, clap::Args)]
pub struct RotateCaArgs {
    /// Time for clients to load the new CA bundle (ca.crt in the application's Secret) before servers switch to certificates signed by the
    /// new CA, for example 10m or 24h. Pods see an updated Secret within two minutes; allow longer for clients that keep their own copy.
    #[arg(long, value_name = "DURATION", default_value = "10m")]
    pub grace_period: String,
}

pub(crate) fn check_grace_period(value: &str) -> anyhow::Result<()> {
    ensure!(
        parse_grace_period(value).is_ok(),
        "--grace-period must be a duration between 0s and 720h, for example 10m"
    );
    Ok(())
}

/// Requests a CA rotation and waits until the operator has started it.
pub async fn run(
    client: Client,
    namespace: &str,
    name: &str,
    args: RotateCaArgs,
) -> anyhow::Result<String> {
    check_grace_period(&args.grace_period)?;
    let store = get_store(&client, namespace, name).await?;
    if let Some((reason, message)) = certified_condition(&store)
        && reason == reasons::ROTATING
    {
        bail!("a CA rotation is already in progress: {message}");
    }
    if store.spec.shared_secret_ref.is_some() {
        bail!(shared_rotation_hint(&store));
    }
    let api: Api<PrivacyDataStore> = Api::namespaced(client, namespace);
    set_annotation(&api, store, labels::ROTATE_AUTHORITY, |_| {
        Some(args.grace_period.clone())
    })
    .await?;
    let has_started = |store: Option<&PrivacyDataStore>| {
        store.is_none_or(|s| {
            // The operator removes the annotation when the rotation starts. The reason can still be
            // `EndsSoon`, which takes precedence over `Rotating`.
            let consumed =
                !kube::ResourceExt::annotations(s).contains_key(labels::ROTATE_AUTHORITY);
            let condition = certified_condition(s);
            let reported = condition.as_ref().is_some_and(|(reason, _)| {
                [reasons::ROTATING, reasons::ENDS_SOON].contains(&reason.as_str())
            });
            consumed && reported
        })
    };
    match tokio::time::timeout(
        START_TIMEOUT,
        Box::pin(await_condition(api, name, has_started)),
    )
    .await
    {
        Err(_) => bail!(
            "timed out after {}s waiting for the CA rotation to start. Check that the operator is running, and see `kubectl describe \
             pds {name}`. The request is still pending; cancel it with `kubectl annotate pds {name} {}-`",
            START_TIMEOUT.as_secs(),
            labels::ROTATE_AUTHORITY
        ),
        Ok(store) => {
            let condition = store?.as_ref().and_then(certified_condition);
            let message = condition.map(|(_, message)| message).unwrap_or_default();
            Ok(format!(
                "{message}\nTo follow its progress, check the Certified condition in `kubectl domicile status \
                 {name}`\n"
            ))
        }
    }
}

/// Returns the reason and message of the `Certified` condition.
fn certified_condition(store: &PrivacyDataStore) -> Option<(String, String)> {
    let conditions = &store.status.as_ref()?.conditions;
    let condition = conditions
        .iter()
        .find(|c| c.type_ == conditions::CERTIFIED)?;
    Some((condition.reason.clone(), condition.message.clone()))
}
