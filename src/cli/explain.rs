//! `kubectl domicile explain STORE`: shows the conditions and quorum of a store (a replicated
//! PostgreSQL cluster), and what would happen if an instance, zone or region failed.
//!
//! The quorum configuration (`Configuration`) names the primary, the voters that elect it, and the
//! standbys that commits wait for. In the output, a witness is a voter without data, and a term is
//! an election number, as in Raft.
//!
//! The command reads only the `PrivacyDataStore`, so it also works while the instances are
//! unreachable. The failure forecasts come from the `domicile_rules` crate.
//!
//! [`ExplainCommand`] also dispatches `explain policy`, `explain region` and `explain workflow`.

mod json;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{Client, ResourceExt};

use super::availability::{has_lost_primary, has_serving_primary};
use super::lookup::get_store;
use super::output::{OutputArgs, OutputFormat, print_text};
use super::text_table::format_table;
use super::{ClusterArgs, explain_policy, explain_region, explain_workflow};
use domicile_api::privacy_data_store::{Durability, InstanceStatus, PrivacyDataStoreStatus};
use domicile_api::{PrivacyDataStore, conditions, labels};
use domicile_failover::Configuration;
use domicile_operator::store::primary::{self, instance_name};
use domicile_rules::whatif::{
    CommitStatus, FailureForecast, Voter, healthy_voters, predict_failure, quorum_configuration,
};

/// The command line of `explain`.
#[derive(Debug, clap::Args)]
pub struct ExplainCommand {
    /// Name of the PrivacyDataStore, or one of the keywords `policy`, `region` and `workflow`.
    #[arg(value_name = "STORE|policy|region|workflow")]
    resource: String,
    /// Name of the ResidencyPolicy, Region or RightsWorkflow.
    name: Option<String>,
    /// Dry run for `explain policy` and `explain region`: show the effect of applying the Regions and ResidencyPolicies in this file.
    /// Use `-` to read from standard input.
    #[arg(long = "if", value_name = "FILE")]
    manifests: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl ExplainCommand {
    pub(crate) async fn execute(self) -> anyhow::Result<()> {
        let manifests = self.manifests.as_deref().map(read_manifests).transpose()?;
        let (resource, format) = (self.resource.as_str(), self.output.format);
        let supports_dry_run = self.name.is_some() && matches!(resource, "policy" | "region");
        if manifests.is_some() && !supports_dry_run {
            bail!("--if can be used only with `explain policy NAME` and `explain region NAME`");
        }
        let (client, namespace) = self.cluster.connect().await?;
        let text = match (resource, &self.name) {
            ("policy", Some(name)) => {
                explain_policy::run(client, name, manifests.as_deref(), format).await?
            }
            ("region", Some(name)) => {
                explain_region::run(client, name, manifests.as_deref(), format).await?
            }
            ("workflow", Some(name)) => {
                explain_workflow::run(client, &namespace, name, format).await?
            }
            (_, Some(_)) => bail!(
                "unknown resource type {resource:?}; use `explain STORE`, `explain policy NAME`, `explain region NAME` or `explain \
                 workflow NAME`"
            ),
            (_, None) => run(client, &namespace, resource, format).await?,
        };
        print_text(&text)
    }
}

/// Reads a file, or standard input if `path` is `-`.
pub(super) fn read_manifests(path: &Path) -> anyhow::Result<String> {
    let text = if path.as_os_str() == "-" {
        std::io::read_to_string(std::io::stdin())
    } else {
        std::fs::read_to_string(path)
    };
    text.with_context(|| format!("failed to read {}", path.display()))
}

/// Fetches a store and renders its explanation.
pub async fn run(
    client: Client,
    namespace: &str,
    name: &str,
    format: OutputFormat,
) -> anyhow::Result<String> {
    let store = get_store(&client, namespace, name).await?;
    Ok(format.render(|| render(&store), || json::explanation(&store)))
}

/// Renders the explanation as text.
#[must_use]
pub fn render(store: &PrivacyDataStore) -> String {
    let store = &store.with_remote_instances();
    let status = store.status.clone().unwrap_or_default();
    let mut out = String::new();
    let _ = writeln!(
        out,
        "{}/{}",
        store.namespace().unwrap_or_default(),
        store.name_any()
    );
    for line in status_lines(store, &status) {
        let _ = writeln!(out, "  {line}");
    }
    out.push('\n');
    let Some(config) = quorum_configuration(store) else {
        out.push_str("  The instances have not formed a quorum yet, so the store has no voters.\n");
        return out;
    };
    for (label, text) in quorum_lines(store, &status, &config) {
        let _ = writeln!(out, "  {label:<11} {text}");
    }
    out.push('\n');
    out.push_str(&render_scenarios(store, &status, &config));
    out
}

/// The annotations by which users request an action.
const REQUEST_ANNOTATIONS: [&str; 5] = [
    labels::PROMOTE,
    labels::FENCE,
    labels::ACCEPT_DATA_LOSS,
    labels::PAUSE_RECONCILIATION,
    labels::NODE_MAINTENANCE,
];

/// Returns whether a condition is `Ready`, or reports a problem or a CA rotation.
fn is_notable(condition: &Condition) -> bool {
    // `Reconciling` and `Stalled` repeat what `Ready` reports.
    let redundant = [conditions::RECONCILING, conditions::STALLED];
    let healthy = condition.status == "True"
        && condition.type_ != conditions::READY
        && condition.reason != conditions::reasons::ROTATING;
    !healthy && !redundant.contains(&condition.type_.as_str())
}

/// Returns lines for the notable conditions, pending request annotations and instance messages.
fn status_lines(store: &PrivacyDataStore, status: &PrivacyDataStoreStatus) -> Vec<String> {
    let mut lines = Vec::new();
    for condition in status.conditions.iter().filter(|c| is_notable(c)) {
        lines.push(format!(
            "{:<10} {:<7} {}: {}",
            condition.type_, condition.status, condition.reason, condition.message
        ));
    }
    if lines.is_empty() {
        lines.push("the operator has not reported a status yet".to_owned());
    }
    for annotation in REQUEST_ANNOTATIONS {
        if let Some(value) = store.annotations().get(annotation) {
            lines.push(format!("requested  {annotation}: {value}"));
        }
    }
    // The conditions already include the messages of instances that are not ready.
    for instance in status.instances.iter().filter(|i| i.ready == Some(true)) {
        if let Some(message) = instance.message.as_deref().filter(|m| !m.is_empty()) {
            lines.push(format!("{}: {message}", instance.name));
        }
    }
    for instance in status.instances.iter().filter(|i| i.leaving == Some(true)) {
        lines.push(format!("{} is being removed from the store", instance.name));
    }
    lines
}

fn format_voters<'a>(voters: impl IntoIterator<Item = &'a Voter>) -> String {
    let names: Vec<&str> = voters.into_iter().map(|v| instance_name(v)).collect();
    if names.is_empty() {
        "none".to_owned()
    } else {
        names.join(", ")
    }
}

/// Returns labeled lines for the primary, the voters, the commit quorum and the last failover.
fn quorum_lines(
    store: &PrivacyDataStore,
    status: &PrivacyDataStoreStatus,
    config: &Configuration<Voter>,
) -> Vec<(&'static str, String)> {
    let mut lines = Vec::new();
    if let Some(leader) = primary::current(store) {
        let location = status
            .instances
            .iter()
            .find(|i| i.name == leader.name)
            .map(format_location)
            .unwrap_or_default();
        lines.push((
            "primary",
            format!("{} (term {}){location}", leader.name, leader.term),
        ));
    }
    let total = config.voters.len();
    let witness = config
        .witness
        .as_ref()
        .map_or("", |_| " (including one witness)");
    lines.push((
        "voters",
        format!(
            "{}{witness}; a majority is {} of {total}",
            format_voters(&config.voters),
            total / 2 + 1
        ),
    ));
    lines.push(("commits", describe_commit_quorum(store, config)));
    lines.push((
        "eligible",
        format!(
            "{} (can be elected primary, unless fenced)",
            format_voters(&config.may_be_primary)
        ),
    ));
    let non_voting = non_voters(status, config);
    if !non_voting.is_empty() {
        lines.push((
            "non-voting",
            format!(
                "{} (still joining, or being removed)",
                non_voting.join(", ")
            ),
        ));
    }
    if let Some(failover) = &status.last_failover {
        let at = failover
            .promoted_at
            .as_ref()
            .or(failover.elected_at.as_ref());
        let replaced = failover
            .previous_primary
            .as_deref()
            .map_or_else(String::new, |p| format!(", replacing {p},"));
        let at = at.map_or_else(String::new, |t| format!(", {}", t.0));
        lines.push((
            "last change",
            format!(
                "{} became primary{replaced} in term {}: {}{at}",
                failover.primary, failover.term, failover.reason
            ),
        ));
    }
    lines
}

/// Returns the names of the instances that do not vote, because they are still joining or are being
/// removed.
fn non_voters<'a>(
    status: &'a PrivacyDataStoreStatus,
    config: &Configuration<Voter>,
) -> Vec<&'a str> {
    let names = status.instances.iter().map(|i| i.name.as_str());
    names
        .filter(|name| config.voters.iter().all(|v| instance_name(v) != *name))
        .collect()
}

fn describe_commit_quorum(store: &PrivacyDataStore, config: &Configuration<Voter>) -> String {
    let quorum = &config.sync;
    if quorum.acks == 0 {
        return "do not wait for a standby; losing the primary now can lose the most recent commits".to_owned();
    }
    let shortage_note = if quorum.members.len() < quorum.acks {
        "; there are too few standbys, so commits are blocked"
    } else {
        ""
    };
    let durability = match store.spec.durability {
        Durability::Required => "Required",
        Durability::Preferred => "Preferred",
    };
    format!(
        "wait until {} of {} {} flushed them (durability {durability}){shortage_note}",
        quorum.acks,
        format_voters(&quorum.members),
        if quorum.acks == 1 { "has" } else { "have" },
    )
}

fn format_location(instance: &InstanceStatus) -> String {
    let parts: Vec<&str> = [instance.zone.as_deref(), instance.region.as_deref()]
        .into_iter()
        .flatten()
        .collect();
    if parts.is_empty() {
        String::new()
    } else {
        format!(" in {}", parts.join(", "))
    }
}

/// A set of instances that can fail together.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum FailureDomain<'a> {
    Instance(&'a str),
    Zone {
        zone: &'a str,
        region: Option<&'a str>,
    },
    Region(&'a str),
}

/// Returns the forecast for the loss of each instance, zone and region.
fn failure_scenarios<'a>(
    status: &'a PrivacyDataStoreStatus,
    config: &Configuration<Voter>,
) -> Vec<(FailureDomain<'a>, FailureForecast)> {
    let healthy = healthy_voters(config, &status.instances, has_serving_primary(status));
    let mut domains: BTreeMap<FailureDomain<'a>, BTreeSet<&str>> = BTreeMap::new();
    for instance in &status.instances {
        let (name, region) = (instance.name.as_str(), instance.region.as_deref());
        let zone = instance.zone.as_deref().filter(|zone| !zone.is_empty());
        let zone = zone.map(|zone| FailureDomain::Zone { zone, region });
        for domain in [
            Some(FailureDomain::Instance(name)),
            zone,
            region.map(FailureDomain::Region),
        ]
        .into_iter()
        .flatten()
        {
            domains.entry(domain).or_default().insert(name);
        }
    }
    let forecasts = domains.into_iter().map(|(domain, instances)| {
        let failed = config
            .voters
            .iter()
            .filter(|v| instances.contains(instance_name(v)));
        let failed: BTreeSet<Voter> = failed.cloned().collect();
        (domain, predict_failure(config, &healthy, &failed))
    });
    forecasts.collect()
}

/// Returns whether the store would accept no writes without `instance`.
pub(super) fn loss_stops_writes(store: &PrivacyDataStore, instance: &str) -> bool {
    let store = store.with_remote_instances();
    let Some((status, config)) = store.status.as_ref().zip(quorum_configuration(&store)) else {
        return false;
    };
    let mut scenarios = failure_scenarios(status, &config).into_iter();
    scenarios.any(|(domain, forecast)| {
        domain == FailureDomain::Instance(instance) && forecast.outage_cause().is_some()
    })
}

/// Returns the names of the instances that could be elected, starting with those in the primary's
/// region.
fn rank_candidates<'a>(
    status: &PrivacyDataStoreStatus,
    candidates: &'a [Voter],
    primary: &str,
) -> Vec<&'a str> {
    let region = |name: &str| {
        let instance = status.instances.iter().find(|i| i.name == name);
        instance.and_then(|e| e.region.clone())
    };
    let mut names: Vec<&str> = candidates.iter().map(|v| instance_name(v)).collect();
    names.sort_by_key(|name| region(name) != region(instance_name(primary)));
    names
}

/// Renders the table of failure scenarios.
fn render_scenarios(
    store: &PrivacyDataStore,
    status: &PrivacyDataStoreStatus,
    config: &Configuration<Voter>,
) -> String {
    if has_lost_primary(status) {
        return "  The store has no primary, so further failures are not predicted.\n".to_owned();
    }
    let mut rows = vec![["IF THIS FAILS", "RESULT", "COMMITS", "DATA LOSS"].map(str::to_owned)];
    for (domain, forecast) in failure_scenarios(status, config) {
        let failed = match domain {
            FailureDomain::Instance(name) => name.to_owned(),
            FailureDomain::Zone { zone, region } => {
                format!("zone {zone} of {}", region.unwrap_or("?"))
            }
            FailureDomain::Region(region) => format!("region {region}"),
        };
        let [result, commits, data_loss] =
            scenario_cells(store, status, &forecast, &config.primary);
        rows.push([failed, result, commits, data_loss]);
    }
    format_table(&rows)
}

/// Returns the cells RESULT, COMMITS and DATA LOSS of one failure scenario.
fn scenario_cells(
    store: &PrivacyDataStore,
    status: &PrivacyDataStoreStatus,
    forecast: &FailureForecast,
    primary: &Voter,
) -> [String; 3] {
    let describe_commits = |commits: &CommitStatus| match commits {
        CommitStatus::Acknowledged => "continue".to_owned(),
        CommitStatus::Blocked(1) => "wait for 1 more standby".to_owned(),
        CommitStatus::Blocked(n) => format!("wait for {n} more standbys"),
    };
    match forecast {
        FailureForecast::PrimarySurvives(commits) => [
            format!("{} stays primary", instance_name(primary)),
            describe_commits(commits),
            "none".to_owned(),
        ],
        FailureForecast::Failover(candidates, commits) => {
            let names = rank_candidates(status, candidates, primary);
            [
                format!("{} is elected", names.join(" or ")),
                describe_commits(commits),
                "none".to_owned(),
            ]
        }
        FailureForecast::Unavailable {
            reason,
            may_lose_commits,
        } => {
            let data_loss = match (may_lose_commits, store.spec.durability) {
                (false, _) => "none",
                (true, Durability::Required) => "none, once the failed instances recover",
                (true, Durability::Preferred) => {
                    "recent commits, unless the failed instances recover"
                }
            };
            [
                format!("unavailable: {reason}"),
                "stop".to_owned(),
                data_loss.to_owned(),
            ]
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn explains_quorum_and_failure_scenarios() {
        let instance = |n: u32, region: &str, zone: &str, role: &str| {
            json!({ "name": format!("consumers-{n}"), "region": region, "zone": zone, "id": format!("v{n}"),
                    "role": role, "ready": true, "term": 4 })
        };
        let store: PrivacyDataStore = serde_json::from_value(json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore",
            "metadata": { "name": "consumers", "namespace": "records", "annotations": { "domicile.dev/promote": "consumers-1" } },
            "spec": { "residencyPolicyRef": { "name": "p" }, "storage": { "size": "1Gi" },
                      "placement": [{ "region": "us-west", "instances": 2 }, { "region": "us-east", "instances": 1 }] },
            "status": {
                "primary": "consumers-2", "term": 4,
                "conditions": [
                    { "type": "Ready", "status": "True", "reason": "AsSpecified", "message": "3/3 instances ready", "lastTransitionTime": "2026-01-01T00:00:00Z" },
                    { "type": "Stalled", "status": "False", "reason": "AsSpecified", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z" },
                    { "type": "Available", "status": "True", "reason": "AsSpecified", "message": "x", "lastTransitionTime": "2026-01-01T00:00:00Z" },
                ],
                "instances": [
                    instance(1, "us-west", "a", "Standby"), instance(2, "us-west", "b", "Primary"), instance(3, "us-east", "a", "Standby"),
                ],
                "configuration": {
                    "term": 4, "version": 3, "primary": "consumers-2/v2", "acks": 1,
                    "voters": ["consumers-1/v1", "consumers-2/v2", "consumers-3/v3"],
                    "syncMembers": ["consumers-1/v1", "consumers-3/v3"], "mayBePrimary": ["consumers-1/v1", "consumers-2/v2"],
                },
                "lastFailover": { "term": 4, "primary": "consumers-2", "previousPrimary": "consumers-1", "reason": "PrimarySilent",
                                  "promotedAt": "2026-01-01T00:00:00.250Z" },
            },
        }))
        .unwrap();
        let expected = "\
records/consumers
  Ready      True    AsSpecified: 3/3 instances ready
  requested  domicile.dev/promote: consumers-1

  primary  consumers-2 (term 4) in b, us-west
  voters   consumers-1, consumers-2, consumers-3; a majority is 2 of 3
  commits  wait until 1 of consumers-1, consumers-3 has flushed them (durability Required)
  eligible consumers-1, consumers-2 (can be elected primary, unless fenced)
  last change consumers-2 became primary, replacing consumers-1, in term 4: PrimarySilent, 2026-01-01T00:00:00.25Z

  IF THIS FAILS      RESULT                                                             COMMITS  DATA LOSS
  consumers-1        consumers-2 stays primary                                          continue none
  consumers-2        consumers-1 is elected                                             continue none
  consumers-3        consumers-2 stays primary                                          continue none
  zone a of us-east  consumers-2 stays primary                                          continue none
  zone a of us-west  consumers-2 stays primary                                          continue none
  zone b of us-west  consumers-1 is elected                                             continue none
  region us-east     consumers-2 stays primary                                          continue none
  region us-west     unavailable: only 1 of 3 voters would remain, which is not a majority  stop  none, once the failed instances recover
";
        let normalize_whitespace = |text: &str| -> Vec<String> {
            text.lines()
                .map(|l| l.split_whitespace().collect::<Vec<_>>().join(" "))
                .collect()
        };
        assert_eq!(
            normalize_whitespace(&render(&store)),
            normalize_whitespace(expected)
        );
        let document = json::explanation(&store);
        assert_eq!(
            document["requestedActions"],
            json!({ "domicile.dev/promote": "consumers-1" })
        );
        assert_eq!(document["conditions"].as_array().unwrap().len(), 1);
        assert_eq!(document["quorum"]["majority"], 2);
        assert_eq!(
            document["quorum"]["synchronousStandbys"],
            json!(["consumers-1", "consumers-3"])
        );
        assert_eq!(document["lastFailover"]["at"], "2026-01-01T00:00:00.25Z");
        assert_eq!(
            document["scenarios"][1],
            json!({
                "failure": { "scope": "instance", "name": "consumers-2" }, "outcome": "failover", "candidates": ["consumers-1"],
                "commits": "continue", "missingStandbys": 0, "dataLoss": "none",
            })
        );
        let region = &document["scenarios"][7];
        assert_eq!(
            region["failure"],
            json!({ "scope": "region", "name": "us-west" })
        );
        assert_eq!(
            (&region["outcome"], &region["dataLoss"]),
            (&json!("unavailable"), &json!("noneAfterRecovery"))
        );
        assert!(!loss_stops_writes(&store, "consumers-1"));
        let mut degraded = store.clone();
        degraded.status.as_mut().unwrap().instances[2].stale = Some(true);
        assert!(loss_stops_writes(&degraded, "consumers-1"));
        assert!(!loss_stops_writes(&degraded, "consumers-3"));
        let available = &mut degraded.status.as_mut().unwrap().conditions[2];
        available.reason = conditions::reasons::NO_PRIMARY.into();
        assert!(render(&degraded).ends_with("further failures are not predicted.\n"));
        assert_eq!(json::explanation(&degraded)["scenarios"], json!([]));
        let mut without_quorum = store;
        without_quorum.status.as_mut().unwrap().configuration = None;
        assert!(json::explanation(&without_quorum)["quorum"].is_null());
        assert!(render(&without_quorum).contains("have not formed a quorum yet"));
    }
}
