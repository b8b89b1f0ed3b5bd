//! `kubectl domicile switchover`, `fence` and `unfence`: change the primary of a store (PostgreSQL
//! cluster) by a switchover or a forced promotion, or fence one of its instances. Fencing here
//! stops PostgreSQL on the instance and prevents its promotion.
//!
//! Each command sets an annotation on the store and waits for the result. The instances perform the
//! action and reject it if it is unsafe. A forced promotion requires `--yes` and reports the WAL
//! that would be lost. A term is an election number, as in Raft: each term has at most one primary.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::time::Duration;

use anyhow::{Context as _, bail};
use futures::future::join_all;
use kube::{Api, Client, ResourceExt};

use super::ClusterArgs;
use super::annotations::set_annotation;
use super::availability::has_serving_primary;
use super::errors::FetchError;
use super::explain;
use super::lookup::get_store;
use super::output::print_text;
use super::pod_proxy::PodClient;
use super::watch::await_condition;
use domicile_api::instance_status::Status;
use domicile_api::privacy_data_store::InstanceStatus;
use domicile_api::{PrivacyDataStore, labels};
use domicile_operator::store::annotations::is_fenced;
use domicile_operator::store::switchover_target::{
    best_switchover_target, count_missing_slots, switchover_blocker,
};
use domicile_operator::store::{primary, remote_clusters};
use domicile_shared::lsn::parse_lsn;

/// How long a command waits for the requested change.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// The command line of `switchover`.
#[derive(Debug, clap::Args)]
pub struct PromoteCommand {
    /// Name of the PrivacyDataStore.
    store: String,
    #[command(flatten)]
    args: PromoteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl PromoteCommand {
    pub(crate) async fn execute(self) -> anyhow::Result<()> {
        let (client, namespace) = self.cluster.connect().await?;
        print_text(
            &Box::pin(promote(
                client,
                &self.cluster,
                &namespace,
                &self.store,
                self.args,
            ))
            .await?,
        )
    }
}

/// Options of `switchover`.
#[derive(Clone, Debug, Default, clap::Args)]
#[group(id = "promote-options")]
pub struct PromoteArgs {
    /// Instance to promote. Defaults to the best ready standby that is eligible to be primary.
    pub instance: Option<String>,
    /// Force the promotion even though acknowledged commits may be lost. Use this only if the instances that hold those commits are
    /// permanently lost.
    #[arg(long)]
    pub accept_data_loss: bool,
    /// Confirm --accept-data-loss. Without this flag, the command only shows what may be lost.
    #[arg(long, requires = "accept_data_loss")]
    pub yes: bool,
}

/// The command line of `fence` and `unfence`.
#[derive(Debug, clap::Args)]
pub struct FenceCommand {
    /// Name of the PrivacyDataStore.
    store: String,
    /// Name of the instance.
    instance: String,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl FenceCommand {
    /// Runs `fence` if `should_fence` is true, and `unfence` otherwise.
    pub(crate) async fn execute(self, should_fence: bool) -> anyhow::Result<()> {
        let (client, namespace) = self.cluster.connect().await?;
        let text = Box::pin(fence(
            client,
            &namespace,
            &self.store,
            &self.instance,
            should_fence,
        ))
        .await?;
        print_text(&text)
    }
}

fn instances(store: &PrivacyDataStore) -> &[InstanceStatus] {
    store
        .status
        .as_ref()
        .map_or(&[], |s| s.instances.as_slice())
}

/// Requests a switchover, or a forced promotion with `--accept-data-loss`, and waits for the
/// result.
pub async fn promote(
    client: Client,
    cluster: &ClusterArgs,
    namespace: &str,
    name: &str,
    args: PromoteArgs,
) -> anyhow::Result<String> {
    let store = get_store(&client, namespace, name).await?;
    if args.accept_data_loss {
        return Box::pin(force_promote(client, cluster, namespace, store, args)).await;
    }
    let old_primary = primary::current(&store).map(|l| (l.name.to_owned(), l.term));
    let target = match args.instance {
        Some(target) => target,
        None => best_switchover_target(&store).map(str::to_owned).context(
            "no ready synchronous standby is eligible to be primary; run `kubectl domicile explain` for details",
        )?,
    };
    if old_primary
        .as_ref()
        .is_some_and(|(primary, _)| *primary == target)
    {
        return Ok(format!("{target} is already the primary\n"));
    }
    if let Some((current, _)) = &old_primary
        && remote_clusters::remote_status(&store, current).is_some()
    {
        bail!(
            "primary {current} is in another Kubernetes cluster; request the switchover in that cluster"
        );
    }
    let all_clusters = store.with_remote_instances();
    if let Some(reason) = switchover_blocker(&all_clusters, &target) {
        bail!("cannot promote {target}: {reason}");
    }
    let missing = count_missing_slots(&all_clusters, &target);
    if missing > 0 {
        eprintln!(
            "warning: {target} lacks {missing} of the primary's failover slots. The switchover waits briefly for these slots to be \
             synchronized; any slot that is still missing after the wait is lost"
        );
    }
    let api: Api<PrivacyDataStore> = Api::namespaced(client, namespace);
    set_annotation(&api, store, labels::PROMOTE, |_| Some(target.clone())).await?;
    let target_name = target.clone();
    let is_done = move |store: Option<&PrivacyDataStore>| {
        store.is_none_or(|s| {
            let promoted = primary::current(s).is_some_and(|l| l.name == target_name);
            promoted || s.annotations().get(labels::PROMOTE) != Some(&target_name)
        })
    };
    match tokio::time::timeout(WAIT_TIMEOUT, Box::pin(await_condition(api, name, is_done))).await {
        Err(_) => bail!(
            "timed out after {}s waiting for {target} to become primary. The request stays pending for 10 minutes; cancel it with \
             `kubectl annotate pds {name} {}-`",
            WAIT_TIMEOUT.as_secs(),
            labels::PROMOTE
        ),
        Ok(result) => {
            let store = result
                .context(
                    "the promotion was requested, but watching the store for the result failed",
                )?
                .context("the store was deleted during the promotion")?;
            let new_primary = primary::current(&store).filter(|l| l.name == target);
            let Some(leader) = new_primary else {
                bail!(
                    "the switchover to {target} was rejected; see `kubectl describe pds {name}` for the reason"
                );
            };
            Ok(render_switchover(
                &store,
                leader.term,
                &target,
                old_primary.map(|b| b.0).as_deref(),
            ))
        }
    }
}

/// Renders the result of a switchover, including how long writes were paused.
fn render_switchover(
    store: &PrivacyDataStore,
    term: i64,
    target: &str,
    old_primary: Option<&str>,
) -> String {
    let mut out = format!("{target} is now the primary (term {term})");
    if let Some(old_primary) = old_primary {
        let _ = write!(out, ", replacing {old_primary}");
    }
    let failover = store.status.as_ref().and_then(|s| s.last_failover.as_ref());
    if let Some(failover) = failover.filter(|l| l.term == term)
        && let (Some(from), Some(to)) = (&failover.detected_at, &failover.promoted_at)
    {
        let paused_millis = to.0.duration_since(from.0).as_millis();
        let _ = write!(out, "; writes were paused for about {paused_millis} ms");
    }
    out.push('\n');
    out
}

/// Lists the LSN of each instance and the WAL that promoting the instance `target` would discard.
/// `statuses` pairs each instance name with its live status, in which `position` is the LSN.
fn describe_data_loss(statuses: &[(String, Result<Status, FetchError>)], target: &str) -> String {
    let status_lsn = |status: &Status| status.position.as_deref().and_then(parse_lsn);
    let target_lsn = statuses
        .iter()
        .find(|(name, _)| name == target)
        .and_then(|(_, s)| s.as_ref().ok())
        .and_then(status_lsn);
    let mut out = String::new();
    for (name, status) in statuses {
        let description = match status {
            Err(error) => {
                format!("unknown ({error}): any commits that only this instance has will be lost")
            }
            Ok(status) => match (status_lsn(status), target_lsn) {
                (None, _) => {
                    "no LSN reported: any commits that only this instance has will be lost"
                        .to_owned()
                }
                (Some(lsn), Some(target_lsn)) if lsn > target_lsn => format!(
                    "{}: {} bytes of WAL ahead of {target}; this WAL will be lost",
                    status.position.as_deref().unwrap_or_default(),
                    lsn - target_lsn
                ),
                (Some(_), _) => status.position.clone().unwrap_or_default(),
            },
        };
        let _ = writeln!(out, "  {name:<20} {description}");
    }
    out
}

/// Returns the instance with the highest LSN among those that responded, are eligible as primary
/// and are not fenced.
fn most_advanced_instance(
    store: &PrivacyDataStore,
    statuses: &[(String, Result<Status, FetchError>)],
) -> Option<String> {
    statuses
        .iter()
        .filter(|(name, _)| {
            let instance_status = instances(store).iter().find(|e| e.name == *name);
            instance_status.is_some_and(|e| e.may_be_primary == Some(true))
                && !is_fenced(store, name)
        })
        .filter_map(|(name, status)| {
            let lsn = status
                .as_ref()
                .ok()?
                .position
                .as_deref()
                .and_then(parse_lsn)?;
            Some((lsn, std::cmp::Reverse(name)))
        })
        .max()
        .map(|(_, name)| name.0.clone())
}

/// Shows the WAL that a forced promotion would lose. With `--yes`, also requests the promotion and
/// waits for a primary in a later term. Fails if the store has a serving primary.
async fn force_promote(
    client: Client,
    cluster: &ClusterArgs,
    namespace: &str,
    store: PrivacyDataStore,
    args: PromoteArgs,
) -> anyhow::Result<String> {
    let name = store.name_any();
    if store.status.as_ref().is_some_and(has_serving_primary) {
        let primary = primary::current(&store).map(|l| l.name.to_owned());
        bail!(
            "primary {} is available, so a forced promotion is not needed; run the command without --accept-data-loss",
            primary.unwrap_or_default()
        );
    }
    // Concurrently, because each lost instance costs a timeout.
    let pods = &PodClient::new(&client, cluster);
    let statuses = instances(&store).iter().map(|instance| async move {
        let status = pods.fetch_status(namespace, &instance.name).await;
        (instance.name.clone(), status)
    });
    let statuses = join_all(statuses).await;
    let target = match args.instance {
        Some(target) => target,
        None => most_advanced_instance(&store, &statuses).context(
            "no eligible instance reported its WAL position; specify the instance to promote",
        )?,
    };
    let Some(instance_status) = instances(&store).iter().find(|e| e.name == target) else {
        bail!("cannot promote {target}: the store has no instance with this name");
    };
    if instance_status.may_be_primary != Some(true) {
        bail!(
            "cannot promote {target}: the residency policy does not permit a primary in its region, even with --accept-data-loss"
        );
    }
    let target_status = statuses.iter().find(|(n, _)| *n == target);
    let term = target_status
        .and_then(|(_, s)| s.as_ref().ok()?.term)
        .or(instance_status.term)
        .with_context(|| {
            format!("cannot promote {target}: the instance has not reported its current term")
        })?;
    let mut out = format!(
        "A forced promotion makes {target} (term {term}) the primary, using only the WAL that it has. WAL position of each instance:\n{}",
        describe_data_loss(&statuses, &target)
    );
    out.push_str("Commits that were acknowledged to applications may be lost permanently.\n");
    if !args.yes {
        print!("{out}");
        bail!(
            "no changes were made; if the other instances are permanently lost, run the command again with --yes"
        );
    }
    let api: Api<PrivacyDataStore> = Api::namespaced(client, namespace);
    let value = format!("{target}@{term}");
    set_annotation(&api, store, labels::ACCEPT_DATA_LOSS, |_| {
        Some(value.clone())
    })
    .await?;
    let is_done = move |store: Option<&PrivacyDataStore>| {
        store.is_none_or(|s| primary::current(s).is_some_and(|l| l.term > term))
    };
    match tokio::time::timeout(WAIT_TIMEOUT, Box::pin(await_condition(api, &name, is_done))).await {
        Err(_) => {
            print!("{out}");
            bail!(
                "timed out after {}s waiting for {target} to become primary; check `kubectl domicile explain {name}` and the instance's \
                 logs. The request stays pending for 10 minutes",
                WAIT_TIMEOUT.as_secs()
            )
        }
        Ok(result) => {
            let store = result
                .context(
                    "the promotion was requested, but watching the store for the result failed",
                )?
                .context("the store was deleted during the promotion")?;
            if let Some(leader) = primary::current(&store) {
                let _ = writeln!(
                    out,
                    "{} is now the primary (term {})",
                    leader.name, leader.term
                );
            }
            Ok(out)
        }
    }
}

/// Returns the value of the fence annotation with `instance` added or removed, or `None` if it
/// becomes empty.
fn updated_fence_list(current: Option<&str>, instance: &str, should_fence: bool) -> Option<String> {
    let mut names: BTreeSet<&str> = current
        .unwrap_or_default()
        .split(',')
        .map(str::trim)
        .filter(|n| !n.is_empty())
        .collect();
    if should_fence {
        names.insert(instance);
    } else {
        names.remove(instance);
    }
    let sorted: Vec<&str> = names.into_iter().collect();
    (!sorted.is_empty()).then(|| sorted.join(","))
}

/// Fences or unfences an instance, and waits until the store's status confirms it.
pub async fn fence(
    client: Client,
    namespace: &str,
    name: &str,
    instance: &str,
    should_fence: bool,
) -> anyhow::Result<String> {
    let store = get_store(&client, namespace, name).await?;
    if should_fence && instances(&store).iter().all(|e| e.name != instance) {
        let names: Vec<&str> = instances(&store).iter().map(|e| e.name.as_str()).collect();
        bail!(
            "store {name} has no instance {instance}; its instances are: {}",
            names.join(", ")
        );
    }
    if should_fence && explain::loss_stops_writes(&store, instance) {
        eprintln!("warning: store {name} accepts no writes without {instance}");
    }
    let api: Api<PrivacyDataStore> = Api::namespaced(client, namespace);
    let updated = set_annotation(&api, store, labels::FENCE, |s| {
        updated_fence_list(
            s.annotations().get(labels::FENCE).map(String::as_str),
            instance,
            should_fence,
        )
    })
    .await?;
    let instance_name = instance.to_owned();
    let is_done = move |store: Option<&PrivacyDataStore>| {
        store.is_none_or(|s| {
            let instance_status = instances(s).iter().find(|e| e.name == instance_name);
            instance_status.is_some_and(|e| e.fenced == Some(true)) == should_fence
        })
    };
    let result = Box::pin(tokio::time::timeout(
        WAIT_TIMEOUT,
        await_condition(api, name, is_done),
    ))
    .await;
    match result {
        Ok(Ok(_)) if should_fence => Ok(format!(
            "{instance} is fenced: PostgreSQL is stopped, and the instance cannot be promoted until you run `kubectl domicile unfence \
             {name} {instance}`\n"
        )),
        Ok(Ok(_)) => Ok(format!("{instance} is no longer fenced\n")),
        Ok(Err(error)) => bail!(
            "the annotation {} was updated, but watching store {name} for the result failed: {error}. Check the instance with \
             `kubectl domicile status {name}`",
            labels::FENCE
        ),
        Err(_) => bail!(
            "timed out after {}s waiting for {instance} to confirm the change; the annotation {} remains set to {:?}. Current state of \
             the store:\n\n{}",
            WAIT_TIMEOUT.as_secs(),
            labels::FENCE,
            updated
                .annotations()
                .get(labels::FENCE)
                .map_or("", String::as_str),
            explain::render(&updated)
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn store() -> PrivacyDataStore {
        let instance = |n: u32, region: &str, role: &str, may_be_primary: bool| json!({ "name": format!("s-{n}"), "region": region, "role": role, "ready": true, "term": 4, "mayBePrimary": may_be_primary });
        serde_json::from_value(json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "metadata": { "name": "s" },
            "spec": { "residencyPolicyRef": { "name": "p" }, "placement": [], "storage": { "size": "1Gi" } },
            "status": { "primary": "s-2", "term": 4, "instances": [
                instance(1, "east", "Standby", true), instance(2, "west", "Primary", true),
                instance(3, "west", "Standby", true), instance(4, "west", "Standby", false) ],
                "configuration": { "term": 4, "syncMembers": ["s-1/a", "s-3/c"] } },
        }))
        .unwrap()
    }

    /// Returns a mock API server that accepts annotations, but whose instances never confirm them.
    /// It rejects lists unless `can_list` is set.
    fn unconfirming_server(can_list: bool) -> Client {
        let service = tower::service_fn(
            move |request: axum::http::Request<kube::client::Body>| async move {
                let (code, body) = if request.uri().path().ends_with("/s") {
                    (200, json!(store()))
                } else if request
                    .uri()
                    .query()
                    .is_some_and(|query| query.contains("watch=true"))
                {
                    std::future::pending().await
                } else if can_list {
                    (
                        200,
                        json!({"metadata": {"resourceVersion": "1"}, "items": [store()]}),
                    )
                } else {
                    (
                        403,
                        json!({"kind": "Status", "status": "Failure", "code": 403, "reason": "Forbidden", "message": "list is forbidden"}),
                    )
                };
                axum::http::Response::builder()
                    .status(code)
                    .body(axum::body::Body::from(body.to_string()))
            },
        );
        Client::new(service, "n")
    }

    #[tokio::test(start_paused = true)]
    async fn unconfirmed_fence_is_an_error() {
        for (can_list, expected) in [
            (true, "timed out after"),
            (false, "watching store s for the result failed"),
        ] {
            let result =
                Box::pin(fence(unconfirming_server(can_list), "n", "s", "s-1", true)).await;
            let error = format!("{:#}", result.unwrap_err());
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn fence_list_is_sorted_and_deduplicated() {
        assert_eq!(updated_fence_list(None, "a", true).as_deref(), Some("a"));
        assert_eq!(
            updated_fence_list(Some(" b ,a"), "c", true).as_deref(),
            Some("a,b,c")
        );
        assert_eq!(
            updated_fence_list(Some("a,b"), "a", true).as_deref(),
            Some("a,b")
        );
        assert_eq!(
            updated_fence_list(Some("a,b"), "a", false).as_deref(),
            Some("b")
        );
        assert_eq!(updated_fence_list(Some("a"), "a", false), None);
    }

    #[test]
    fn forced_promotion_reports_lost_wal() {
        let status = |lsn: &str| {
            Ok(Status {
                position: Some(lsn.into()),
                ..Status::default()
            })
        };
        let statuses = vec![
            ("s-1".to_owned(), status("1/10")),
            ("s-2".to_owned(), Err(FetchError::new("timed out"))),
            ("s-3".to_owned(), status("1/0")),
            ("s-4".to_owned(), status("2/0")),
        ];
        assert_eq!(
            most_advanced_instance(&store(), &statuses).as_deref(),
            Some("s-1"),
            "s-4 is not eligible as primary"
        );
        let output = describe_data_loss(&statuses, "s-3");
        assert!(
            output.contains("1/10: 16 bytes of WAL ahead of s-3"),
            "{output}"
        );
        assert!(
            output.contains(
                "unknown (timed out): any commits that only this instance has will be lost"
            ),
            "{output}"
        );
    }
}
