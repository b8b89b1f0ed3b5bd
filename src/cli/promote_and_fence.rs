//! `kubectl domicile promote`, `fence` and `unfence`: request a switchover, a forced promotion or
//! fencing.
//!
//! Each command sets an annotation on the store and waits for the result. The instances perform the
//! action and reject it if it is unsafe. A forced promotion requires `--yes` and reports the WAL
//! that would be lost.

use std::collections::BTreeSet;
use std::fmt::{Debug, Write as _};
use std::time::Duration;

use anyhow::{Context as _, bail};
use kube::api::{Patch, PatchParams};
use kube::{Api, Client, Resource, ResourceExt};
use serde::de::DeserializeOwned;
use serde_json::json;

use super::explain;
use super::status::{ask, get, serves};
use super::watch::await_condition;
use domicile_api::instance_status::Status;
use domicile_api::privacy_data_store::InstanceStatus;
use domicile_api::{PrivacyDataStore, labels};
use domicile_operator::store::annotations::is_fenced;
use domicile_operator::store::successor::{best_switchover_target, count_missing_slots, switchover_blocker};
use domicile_operator::store::{elsewhere, primary};

/// How long a command waits for the requested change.
const PATIENCE: Duration = Duration::from_secs(30);
/// Maximum number of attempts to patch an object that is being updated concurrently.
const ATTEMPTS: usize = 4;
const MANAGER: &str = "kubectl-domicile";

/// What `promote` is told.
#[derive(Clone, Debug, Default, clap::Args)]
#[group(id = "promote-options")]
pub struct Promote {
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

fn entries(store: &PrivacyDataStore) -> &[InstanceStatus] {
    store
        .status
        .as_ref()
        .map_or(&[], |s| s.instances.as_slice())
}

async fn annotate<K>(
    api: &Api<K>,
    object: &K,
    annotation: &str,
    value: Option<String>,
) -> kube::Result<K>
where
    K: Resource + Clone + DeserializeOwned + Debug,
{
    // The UID and `resourceVersion` keep the patch from applying to a recreated object or
    // overwriting a concurrent request.
    let patch = json!({ "metadata": {
        "uid": object.uid(), "resourceVersion": object.resource_version(), "annotations": { annotation: value },
    } });
    let params = PatchParams {
        field_manager: Some(MANAGER.to_owned()),
        ..PatchParams::default()
    };
    api.patch(&object.name_any(), &params, &Patch::Merge(patch))
        .await
}

/// Sets an annotation to `value(object)`, or removes it if that is `None`. On a conflict, fetches
/// the object again and retries.
pub(super) async fn set<K>(
    api: &Api<K>,
    mut object: K,
    annotation: &str,
    value: impl Fn(&K) -> Option<String>,
) -> anyhow::Result<K>
where
    K: Resource + Clone + DeserializeOwned + Debug,
{
    for _ in 0..ATTEMPTS {
        let wanted = value(&object);
        match annotate(api, &object, annotation, wanted).await {
            Ok(object) => return Ok(object),
            Err(kube::Error::Api(status)) if status.is_conflict() => {
                object = api.get(&object.name_any()).await?;
            }
            Err(error) => return Err(error.into()),
        }
    }
    bail!(
        "failed to annotate {}: {ATTEMPTS} attempts conflicted with concurrent updates; try again",
        object.name_any()
    )
}

/// Requests a switchover, or a forced promotion with `--accept-data-loss`, and waits for the
/// result.
pub async fn promote(
    client: Client,
    namespace: &str,
    name: &str,
    args: Promote,
) -> anyhow::Result<String> {
    let store = get(&client, namespace, name).await?;
    if args.accept_data_loss {
        return Box::pin(accept_loss(client, namespace, store, args)).await;
    }
    let before = primary::current(&store).map(|l| (l.name.to_owned(), l.term));
    let target = match args.instance {
        Some(target) => target,
        None => best_switchover_target(&store).map(str::to_owned).context(
            "no ready standby is eligible to be primary; run `kubectl domicile explain` for details",
        )?,
    };
    if before
        .as_ref()
        .is_some_and(|(primary, _)| *primary == target)
    {
        return Ok(format!("{target} is already the primary\n"));
    }
    if let Some((far, _)) = &before
        && elsewhere::remote_status(&store, far).is_some()
    {
        bail!(
            "primary {far} is in another Kubernetes cluster; request the switchover in that cluster"
        );
    }
    let all_clusters = store.with_remote_instances();
    if let Some(why) = switchover_blocker(&all_clusters, &target) {
        bail!("cannot promote {target}: {why}");
    }
    let missing = count_missing_slots(&all_clusters, &target);
    if missing > 0 {
        eprintln!(
            "warning: {target} lacks {missing} of the primary's failover slots. The switchover waits briefly for these slots to be \
             synchronized; any slot that is still missing after the wait is lost"
        );
    }
    let api: Api<PrivacyDataStore> = Api::namespaced(client, namespace);
    set(&api, store, labels::PROMOTE, |_| Some(target.clone())).await?;
    let wanted = target.clone();
    let over = move |store: Option<&PrivacyDataStore>| {
        store.is_none_or(|s| {
            let there = primary::current(s).is_some_and(|l| l.name == wanted);
            there || s.annotations().get(labels::PROMOTE) != Some(&wanted)
        })
    };
    match tokio::time::timeout(PATIENCE, await_condition(api, name, over)).await {
        Err(_) => bail!(
            "timed out after {}s waiting for {target} to become primary. The request stays pending for 10 minutes; cancel it with \
             `kubectl annotate pds {name} {}-`",
            PATIENCE.as_secs(),
            labels::PROMOTE
        ),
        Ok(seen) => {
            let store = seen
                .context(
                    "the promotion was requested, but watching the store for the result failed",
                )?
                .context("the store was deleted during the promotion")?;
            let reached = primary::current(&store).filter(|l| l.name == target);
            let Some(leader) = reached else {
                bail!(
                    "the switchover to {target} was rejected; see `kubectl describe pds {name}` for the reason"
                );
            };
            Ok(switched(
                &store,
                leader.term,
                &target,
                before.map(|b| b.0).as_deref(),
            ))
        }
    }
}

/// Renders the result of a switchover, including how long writes were paused.
fn switched(store: &PrivacyDataStore, term: i64, target: &str, before: Option<&str>) -> String {
    let mut out = format!("{target} is now the primary (term {term})");
    if let Some(before) = before {
        let _ = write!(out, ", replacing {before}");
    }
    let last = store.status.as_ref().and_then(|s| s.last_failover.as_ref());
    if let Some(last) = last.filter(|l| l.term == term)
        && let (Some(from), Some(to)) = (&last.detected_at, &last.promoted_at)
    {
        let took = to.0.duration_since(from.0).as_millis();
        let _ = write!(out, "; writes were paused for about {took} ms");
    }
    out.push('\n');
    out
}

/// Parses an LSN such as "16/B374D848".
fn position(text: &str) -> Option<u64> {
    let (high, low) = text.split_once('/')?;
    let part = |s: &str| u32::from_str_radix(s, 16).ok().map(u64::from);
    Some((part(high)? << 32) | part(low)?)
}

/// Lists the LSN of each instance and the WAL that promoting `target` would discard.
fn losses(seen: &[(String, Result<Status, String>)], target: &str) -> String {
    let at = |status: &Status| status.position.as_deref().and_then(position);
    let own = seen
        .iter()
        .find(|(name, _)| name == target)
        .and_then(|(_, s)| s.as_ref().ok())
        .and_then(at);
    let mut out = String::new();
    for (name, status) in seen {
        let words = match status {
            Err(why) => {
                format!("unknown ({why}): any commits that only this instance has will be lost")
            }
            Ok(status) => match (at(status), own) {
                (None, _) => {
                    "no LSN reported: any commits that only this instance has will be lost"
                        .to_owned()
                }
                (Some(there), Some(own)) if there > own => format!(
                    "{}: {} bytes of WAL ahead of {target}; this WAL will be lost",
                    status.position.as_deref().unwrap_or_default(),
                    there - own
                ),
                (Some(_), _) => status.position.clone().unwrap_or_default(),
            },
        };
        let _ = writeln!(out, "  {name:<20} {words}");
    }
    out
}

/// Returns the instance with the highest LSN among those that responded, are eligible as primary
/// and are not fenced.
fn furthest(store: &PrivacyDataStore, seen: &[(String, Result<Status, String>)]) -> Option<String> {
    seen.iter()
        .filter(|(name, _)| {
            let entry = entries(store).iter().find(|e| e.name == *name);
            entry.is_some_and(|e| e.may_be_primary == Some(true)) && !is_fenced(store, name)
        })
        .filter_map(|(name, status)| {
            let at = status
                .as_ref()
                .ok()?
                .position
                .as_deref()
                .and_then(position)?;
            Some((at, std::cmp::Reverse(name)))
        })
        .max()
        .map(|(_, name)| name.0.clone())
}

async fn accept_loss(
    client: Client,
    namespace: &str,
    store: PrivacyDataStore,
    args: Promote,
) -> anyhow::Result<String> {
    let name = store.name_any();
    if store.status.as_ref().is_some_and(serves) {
        let primary = primary::current(&store).map(|l| l.name.to_owned());
        bail!(
            "primary {} is available, so a forced promotion is not needed; run the command without --accept-data-loss",
            primary.unwrap_or_default()
        );
    }
    let mut seen = Vec::new();
    for entry in entries(&store) {
        seen.push((
            entry.name.clone(),
            ask(&client, namespace, &entry.name).await,
        ));
    }
    let target = match args.instance {
        Some(target) => target,
        None => furthest(&store, &seen).context(
            "no eligible instance reported its WAL position; specify the instance to promote",
        )?,
    };
    let Some(entry) = entries(&store).iter().find(|e| e.name == target) else {
        bail!("cannot promote {target}: the store has no instance with this name");
    };
    if entry.may_be_primary != Some(true) {
        bail!(
            "cannot promote {target}: the residency policy does not permit a primary in its region, even with --accept-data-loss"
        );
    }
    let answer = seen.iter().find(|(n, _)| *n == target);
    let term = answer
        .and_then(|(_, s)| s.as_ref().ok()?.term)
        .or(entry.term)
        .with_context(|| {
            format!("cannot promote {target}: the instance has not reported its current term")
        })?;
    let mut out = format!(
        "A forced promotion makes {target} (term {term}) the primary, using only the WAL that it has. WAL position of each instance:\n{}",
        losses(&seen, &target)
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
    set(&api, store, labels::ACCEPT_DATA_LOSS, |_| {
        Some(value.clone())
    })
    .await?;
    let over = move |store: Option<&PrivacyDataStore>| {
        store.is_none_or(|s| primary::current(s).is_some_and(|l| l.term > term))
    };
    match tokio::time::timeout(PATIENCE, await_condition(api, &name, over)).await {
        Err(_) => {
            print!("{out}");
            bail!(
                "timed out after {}s waiting for {target} to become primary; check `kubectl domicile explain {name}` and the instance's \
                 logs. The request stays pending for 10 minutes",
                PATIENCE.as_secs()
            )
        }
        Ok(seen) => {
            let store = seen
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
fn fences(present: Option<&str>, instance: &str, on: bool) -> Option<String> {
    let mut names: BTreeSet<&str> = present
        .unwrap_or_default()
        .split(',')
        .map(str::trim)
        .filter(|n| !n.is_empty())
        .collect();
    if on {
        names.insert(instance);
    } else {
        names.remove(instance);
    }
    let all: Vec<&str> = names.into_iter().collect();
    (!all.is_empty()).then(|| all.join(","))
}

/// Fences or unfences an instance, and waits until the store's status confirms it.
pub async fn fence(
    client: Client,
    namespace: &str,
    name: &str,
    instance: &str,
    on: bool,
) -> anyhow::Result<String> {
    let store = get(&client, namespace, name).await?;
    if on && entries(&store).iter().all(|e| e.name != instance) {
        let all: Vec<&str> = entries(&store).iter().map(|e| e.name.as_str()).collect();
        bail!(
            "store {name} has no instance {instance}; its instances are: {}",
            all.join(", ")
        );
    }
    let api: Api<PrivacyDataStore> = Api::namespaced(client, namespace);
    let now = set(&api, store, labels::FENCE, |s| {
        fences(
            s.annotations().get(labels::FENCE).map(String::as_str),
            instance,
            on,
        )
    })
    .await?;
    let wanted = instance.to_owned();
    let over = move |store: Option<&PrivacyDataStore>| {
        store.is_none_or(|s| {
            let entry = entries(s).iter().find(|e| e.name == wanted);
            entry.is_some_and(|e| e.fenced == Some(true)) == on
        })
    };
    let done = tokio::time::timeout(PATIENCE, await_condition(api, name, over)).await;
    match done {
        Ok(Ok(_)) if on => Ok(format!(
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
            PATIENCE.as_secs(),
            labels::FENCE,
            now.annotations()
                .get(labels::FENCE)
                .map_or("", String::as_str),
            explain::render(&now)
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store() -> PrivacyDataStore {
        let instance = |n: u32, region: &str, role: &str, may: bool| json!({ "name": format!("s-{n}"), "region": region, "role": role, "ready": true, "term": 4, "mayBePrimary": may });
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
    async fn an_unconfirmed_fence_is_an_error() {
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
    fn fences_are_a_set() {
        assert_eq!(fences(None, "a", true).as_deref(), Some("a"));
        assert_eq!(fences(Some(" b ,a"), "c", true).as_deref(), Some("a,b,c"));
        assert_eq!(fences(Some("a,b"), "a", true).as_deref(), Some("a,b"));
        assert_eq!(fences(Some("a,b"), "a", false).as_deref(), Some("b"));
        assert_eq!(fences(Some("a"), "a", false), None);
    }

    #[test]
    fn what_is_lost_is_named() {
        let status = |at: &str| {
            Ok(Status {
                position: Some(at.into()),
                ..Status::default()
            })
        };
        let seen = vec![
            ("s-1".to_owned(), status("1/10")),
            ("s-2".to_owned(), Err("timed out".to_owned())),
            ("s-3".to_owned(), status("1/0")),
            ("s-4".to_owned(), status("2/0")),
        ];
        assert_eq!(
            furthest(&store(), &seen).as_deref(),
            Some("s-1"),
            "s-4 is not eligible as primary"
        );
        let said = losses(&seen, "s-3");
        assert!(
            said.contains("1/10: 16 bytes of WAL ahead of s-3"),
            "{said}"
        );
        assert!(
            said.contains(
                "unknown (timed out): any commits that only this instance has will be lost"
            ),
            "{said}"
        );
        assert_eq!(position("16/B374D848"), Some(0x0016_B374_D848));
        assert_eq!(position("x"), None);
    }
}
