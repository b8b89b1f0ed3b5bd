//! `kubectl domicile status STORE`: shows the placement, role and replication lag of each instance
//! of a store (a replicated PostgreSQL cluster). A term in the output is an election number, as in
//! Raft: each term has at most one primary.
//!
//! Lag is read from the primary through the API server's pod proxy. If the user may not use the
//! proxy, everything else is still shown.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{Api, Client, ResourceExt};
use serde_json::{Value, json};
use std::fmt::Write as _;

use super::ClusterArgs;
use super::errors::FetchError;
use super::lookup::get_store;
use super::output::{OutputArgs, OutputFormat, condition_json, print_text};
use super::pod_proxy::PodClient;
use super::text_table::format_table;
use domicile_api::instance_status::{Replica, Status};
use domicile_api::privacy_data_store::ImportStatus;
use domicile_api::privacy_data_store::InstanceStatus;
use domicile_api::residency_policy::Data;
use domicile_api::{PrivacyDataStore, Region, ResidencyPolicy};
use domicile_operator::store::import;
use domicile_operator::store::remote_clusters;
use domicile_rules::residency::ResidencyPermissions;

/// The command line of `status`.
#[derive(Debug, clap::Args)]
pub struct StatusCommand {
    /// Name of the PrivacyDataStore.
    store: String,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl StatusCommand {
    pub(crate) async fn execute(self) -> anyhow::Result<()> {
        let (client, namespace) = self.cluster.connect().await?;
        print_text(
            &run(
                client,
                &self.cluster,
                &namespace,
                &self.store,
                self.output.format,
            )
            .await?,
        )
    }
}

/// A store, with its permitted regions and the live status of its primary.
#[derive(Clone, Debug)]
pub struct StoreSnapshot {
    pub store: PrivacyDataStore,
    /// What the store's residency policy permits. `None` if the policy or the Regions could not be
    /// read.
    pub permissions: Option<ResidencyPermissions>,
    /// The primary's status, or the reason why it could not be fetched.
    pub primary: Result<Status, FetchError>,
}

/// Fetches a store and renders its status.
pub async fn run(
    client: Client,
    cluster: &ClusterArgs,
    namespace: &str,
    name: &str,
    format: OutputFormat,
) -> anyhow::Result<String> {
    let snapshot = load_snapshot(client, cluster, namespace, name).await?;
    Ok(format.render(|| render(&snapshot), || to_json(&snapshot)))
}

async fn load_snapshot(
    client: Client,
    cluster: &ClusterArgs,
    namespace: &str,
    name: &str,
) -> anyhow::Result<StoreSnapshot> {
    let store = get_store(&client, namespace, name).await?;
    let policies: Api<ResidencyPolicy> = Api::all(client.clone());
    let regions: Api<Region> = Api::all(client.clone());
    let permissions = match (
        policies.get(&store.spec.residency_policy_ref.name).await,
        regions.list(&Default::default()).await,
    ) {
        (Ok(policy), Ok(regions)) => Some(ResidencyPermissions::resolve(&policy, &regions.items)),
        _ => None,
    };
    let primary = match store.status.as_ref().and_then(|s| s.primary.clone()) {
        Some(primary) if remote_clusters::remote_status(&store, &primary).is_some() => {
            Err(FetchError::new(format!(
                "primary {primary} is in another Kubernetes cluster; run this command there to see the replication lag"
            )))
        }
        Some(primary) => {
            PodClient::new(&client, cluster)
                .fetch_status(namespace, &primary)
                .await
        }
        None => Err(FetchError::new("the store has no primary yet")),
    };
    Ok(StoreSnapshot {
        store,
        permissions,
        primary,
    })
}

/// Renders the status as text.
#[must_use]
pub fn render(snapshot: &StoreSnapshot) -> String {
    let store = &snapshot.store;
    let status = store.status.clone().unwrap_or_default();
    let mut out = String::new();
    let or_dash = |value: Option<&str>| value.unwrap_or("-").to_owned();
    let _ = writeln!(
        out,
        "{}/{}  {} instances ready",
        store.namespace().unwrap_or_default(),
        store.name_any(),
        or_dash(status.summary.as_deref())
    );
    let _ = writeln!(
        out,
        "  policy   {}{}",
        store.spec.residency_policy_ref.name,
        format_permitted_regions(snapshot)
    );
    let term = status
        .term
        .map_or_else(|| "-".to_owned(), |t| t.to_string());
    let _ = writeln!(
        out,
        "  primary  {} (term {term})",
        or_dash(status.primary.as_deref())
    );
    match snapshot.primary.as_ref().map(|p| p.synchronous.as_ref()) {
        Ok(Some(quorum)) => {
            let pending_note = if quorum.in_force {
                ""
            } else {
                " (not applied yet)"
            };
            let standbys = match (quorum.acks, quorum.members.is_empty()) {
                (0, _) => "no standby".to_owned(),
                (acks, true) => format!("{acks} standby(s), but none is available"),
                (acks, false) => format!("{acks} of {}", quorum.members.join(", ")),
            };
            let _ = writeln!(out, "  commits  wait for {standbys}{pending_note}");
        }
        Ok(None) => {}
        Err(error) => {
            let _ = writeln!(out, "  lag      unknown: {error}");
        }
    }
    out.push('\n');
    let mut instances = store
        .with_remote_instances()
        .status
        .unwrap_or_default()
        .instances;
    for instance in &mut instances {
        if remote_clusters::remote_status(store, &instance.name).is_some() {
            instance.node = Some("(another cluster)".to_owned());
        }
    }
    out.push_str(&render_instances(snapshot, &instances));
    out.push('\n');
    for line in format_conditions(&status.conditions) {
        let _ = writeln!(out, "  {line}");
    }
    out.extend(import::status(&snapshot.store).as_ref().map(render_import));
    out
}

fn render_import(status: &ImportStatus) -> String {
    let mut out = format!("\nImport: {}", status.phase.reason());
    out.extend(status.lag_seconds.map(|seconds| match seconds {
        0 => ", lag below 1 s".to_owned(),
        _ => format!(", lag {seconds} s"),
    }));
    out.extend(
        status
            .retained_wal_bytes
            .map(|bytes| format!(", the source retains {} MiB of WAL", bytes >> 20)),
    );
    for (label, entries) in [
        ("Blocker", &status.blockers),
        ("Difference", &status.differences),
    ] {
        // The source's application chooses the names in these texts.
        out.extend(
            entries
                .iter()
                .map(|entry| format!("\n  {label}: {}", entry.replace(char::is_control, " "))),
        );
    }
    out + "\n"
}

/// Returns the status as JSON. `commitQuorum` and each instance's `replication` are null if the
/// primary could not be queried.
#[must_use]
pub fn to_json(snapshot: &StoreSnapshot) -> Value {
    let store = &snapshot.store;
    let status = store.status.clone().unwrap_or_default();
    let permitted = snapshot.permissions.as_ref().map(|permissions| {
        let regions = |data| permissions.regions(data).collect::<Vec<_>>();
        json!({ "primary": regions(Data::Primary), "standby": regions(Data::Standby) })
    });
    let quorum = snapshot
        .primary
        .as_ref()
        .ok()
        .and_then(|primary| primary.synchronous.as_ref());
    let quorum = quorum.map(|quorum| json!({ "acks": quorum.acks, "standbys": quorum.members, "applied": quorum.in_force }));
    let mut instances = store
        .with_remote_instances()
        .status
        .unwrap_or_default()
        .instances;
    instances.sort_by(|a, b| (&a.region, &a.zone, &a.name).cmp(&(&b.region, &b.zone, &b.name)));
    let instances: Vec<Value> = instances
        .iter()
        .map(|instance| instance_json(snapshot, instance))
        .collect();
    let conditions: Vec<Value> = status.conditions.iter().map(condition_json).collect();
    json!({
        "namespace": store.namespace(),
        "name": store.name_any(),
        "policy": { "name": store.spec.residency_policy_ref.name, "permittedRegions": permitted },
        "primary": status.primary,
        "term": status.term,
        "commitQuorum": quorum,
        "replicationError": snapshot.primary.as_ref().err(),
        "instances": instances,
        "conditions": conditions,
        "import": import::status(store),
    })
}

fn instance_json(snapshot: &StoreSnapshot, instance: &InstanceStatus) -> Value {
    let stale = is_stale(&snapshot.store, instance);
    let remote = remote_clusters::remote_status(&snapshot.store, &instance.name).is_some();
    let mut replicas = snapshot
        .primary
        .iter()
        .flat_map(|primary| &primary.replication);
    let replication = replicas.find(|replica| replica.name == instance.name).map(|replica| {
        json!({ "state": replica.state, "sync": replica.sync, "lagBytes": replica.lag_bytes.max(0), "lagSeconds": replica.lag_seconds })
    });
    json!({
        "name": instance.name,
        "region": instance.region,
        "zone": instance.zone,
        "node": instance.node.as_ref().filter(|_| !remote),
        "remote": remote,
        // A stale entry must not look like a second primary.
        "stale": stale,
        "role": instance.role.filter(|_| !stale),
        "lastReportedRole": instance.role,
        "ready": (!stale).then_some(instance.ready == Some(true)),
        "term": instance.term,
        "fenced": instance.fenced == Some(true),
        "leaving": instance.leaving == Some(true),
        "message": instance.message.as_ref().filter(|message| !stale && !message.is_empty()),
        "replication": replication,
    })
}

fn format_permitted_regions(snapshot: &StoreSnapshot) -> String {
    let Some(permissions) = &snapshot.permissions else {
        return "  (failed to read the policy or the Regions)".to_owned();
    };
    let list = |data| permissions.regions(data).collect::<Vec<_>>().join(", ");
    format!(
        "  (primary: {}; standby: {})",
        list(Data::Primary),
        list(Data::Standby)
    )
}

fn format_conditions(conditions: &[Condition]) -> impl Iterator<Item = String> {
    let type_lengths = conditions.iter().map(|c| c.type_.len());
    let width = type_lengths.fold("Reconciling".len(), usize::max);
    conditions.iter().map(move |c| format_condition(c, width))
}

fn format_condition(condition: &Condition, type_width: usize) -> String {
    let message = if condition.message.is_empty() {
        String::new()
    } else {
        format!("  {}", condition.message)
    };
    format!(
        "{:<type_width$} {:<8}{}{message}",
        condition.type_, condition.status, condition.reason
    )
}

/// Formats an instance's role, and notes whether it is fenced by annotation, being removed, or in a
/// different term than the store.
fn format_role(instance: &InstanceStatus, store_term: Option<i64>) -> String {
    let mut text = instance
        .role
        .map_or_else(|| "-".to_owned(), |r| format!("{r:?}"));
    if instance.fenced == Some(true) {
        text.push_str(", fenced");
    }
    if instance.leaving == Some(true) {
        text.push_str(", being removed");
    }
    if let Some(term) = instance.term.filter(|t| Some(*t) != store_term) {
        let _ = write!(text, " (term {term})");
    }
    text
}

/// Returns whether an instance's status entry is out of date. An unreachable instance cannot
/// correct its own entry.
///
/// An entry is stale if it claims to be ready in an earlier term or without a ready pod, or if the
/// instance is in another Kubernetes cluster that has stopped reporting.
fn is_stale(store: &PrivacyDataStore, instance: &InstanceStatus) -> bool {
    let store_term = store.status.as_ref().and_then(|status| status.term);
    match instance.ready {
        Some(true) => {
            instance.stale == Some(true) || instance.term.is_some() && instance.term < store_term
        }
        Some(false) => false,
        None => remote_clusters::remote_status(store, &instance.name).is_some(),
    }
}

fn render_instances(snapshot: &StoreSnapshot, instances: &[InstanceStatus]) -> String {
    let store_term = snapshot.store.status.as_ref().and_then(|s| s.term);
    let mut instances = instances.to_vec();
    instances.sort_by(|a, b| (&a.region, &a.zone, &a.name).cmp(&(&b.region, &b.zone, &b.name)));
    let mut rows = vec![
        [
            "REGION",
            "ZONE",
            "INSTANCE",
            "NODE",
            "ROLE",
            "READY",
            "REPLICATION",
            "LAG",
        ]
        .map(str::to_owned),
    ];
    let mut previous = None;
    for instance in &instances {
        let region = instance.region.clone().unwrap_or_else(|| "?".to_owned());
        let replica = snapshot
            .primary
            .as_ref()
            .ok()
            .and_then(|p| p.replication.iter().find(|r| r.name == instance.name));
        let (role, ready) = match instance.ready {
            _ if is_stale(&snapshot.store, instance) => ("unknown".to_owned(), "unknown"),
            Some(true) => (format_role(instance, store_term), "yes"),
            _ => (format_role(instance, store_term), "no"),
        };
        rows.push([
            if previous.as_ref() == Some(&region) {
                String::new()
            } else {
                region.clone()
            },
            instance.zone.clone().unwrap_or_else(|| "-".to_owned()),
            instance.name.clone(),
            instance.node.clone().unwrap_or_else(|| "-".to_owned()),
            role,
            ready.to_owned(),
            replica.map_or_else(|| "-".to_owned(), |r| format!("{} ({})", r.state, r.sync)),
            replica.map_or_else(|| "-".to_owned(), format_lag),
        ]);
        previous = Some(region);
    }
    let mut out = format_table(&rows);
    // Show messages of ready instances too: an ignored parameter, for example, does not affect
    // readiness.
    for instance in &instances {
        if is_stale(&snapshot.store, instance) {
            let previous = match instance.role {
                Some(_) => format!("; last reported as {}", format_role(instance, store_term)),
                None => String::new(),
            };
            let _ = writeln!(out, "  {}: no recent report{previous}", instance.name);
        } else if let Some(message) = instance.message.as_deref().filter(|m| !m.is_empty()) {
            let _ = writeln!(out, "  {}: {message}", instance.name);
        }
    }
    out
}

fn format_lag(replica: &Replica) -> String {
    let bytes = replica.lag_bytes.max(0);
    let amount = match bytes {
        0..=1023 => format!("{bytes} B"),
        1024..=1_048_575 => format!("{} KiB", bytes / 1024),
        _ => format!("{} MiB", bytes / 1_048_576),
    };
    match replica.lag_seconds {
        Some(seconds) => format!("{amount}, {:.1} ms", seconds * 1000.0),
        None => amount,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_api::instance_status::Synchronous;
    use domicile_api::privacy_data_store::{
        InstanceRole, PrivacyDataStoreSpec, PrivacyDataStoreStatus,
    };

    #[test]
    fn renders_status_as_text_and_json() {
        let spec: PrivacyDataStoreSpec = serde_json::from_value(json!({
            "residencyPolicyRef": { "name": "records" }, "storage": { "size": "1Gi" },
            "placement": [{ "region": "us-west", "instances": 1 }, { "region": "us-east", "instances": 1 }],
        }))
        .unwrap();
        let mut store = PrivacyDataStore::new("consumers", spec);
        store.metadata.namespace = Some("records".into());
        let instance = |name: &str, region: &str, role| InstanceStatus {
            name: name.into(),
            region: Some(region.into()),
            zone: Some(format!("{region}-a")),
            node: Some("n".into()),
            role: Some(role),
            term: Some(if role == InstanceRole::Primary { 1 } else { 7 }),
            fenced: (role == InstanceRole::Starting).then_some(true),
            ready: Some(role == InstanceRole::Primary),
            message: Some(if role == InstanceRole::Primary {
                "invalid parameters were not applied: max_conections".into()
            } else {
                "following".into()
            }),
            ..Default::default()
        };
        store.status = Some(PrivacyDataStoreStatus {
            summary: Some("1/2".into()),
            term: Some(1),
            primary: Some("consumers-1".into()),
            instances: vec![
                instance("consumers-1", "us-west", InstanceRole::Primary),
                instance("consumers-2", "us-east", InstanceRole::Starting),
            ],
            ..Default::default()
        });
        let replica = Replica {
            name: "consumers-2".into(),
            state: "streaming".into(),
            sync: "quorum".into(),
            lag_bytes: 2048,
            lag_seconds: Some(0.0012),
        };
        let primary = Status {
            synchronous: Some(Synchronous {
                acks: 1,
                members: vec!["consumers-2".into()],
                in_force: true,
            }),
            replication: vec![replica],
            ..Status::default()
        };
        let snapshot = StoreSnapshot {
            store,
            permissions: None,
            primary: Ok(primary),
        };
        let document = to_json(&snapshot);
        assert_eq!(
            (&document["primary"], &document["term"]),
            (&json!("consumers-1"), &json!(1))
        );
        assert_eq!(
            document["commitQuorum"],
            json!({ "acks": 1, "standbys": ["consumers-2"], "applied": true })
        );
        assert_eq!(
            document["instances"][0],
            json!({
                "name": "consumers-2", "region": "us-east", "zone": "us-east-a", "node": "n", "remote": false, "stale": false,
                "role": "Starting", "lastReportedRole": "Starting", "ready": false, "term": 7, "fenced": true, "leaving": false,
                "message": "following",
                "replication": { "state": "streaming", "sync": "quorum", "lagBytes": 2048, "lagSeconds": 0.0012 },
            })
        );
        let output = render(&snapshot);
        let expected = "\
records/consumers  1/2 instances ready
  policy   records  (failed to read the policy or the Regions)
  primary  consumers-1 (term 1)
  commits  wait for 1 of consumers-2

  REGION   ZONE       INSTANCE     NODE  ROLE                       READY  REPLICATION         LAG
  us-east  us-east-a  consumers-2  n     Starting, fenced (term 7)  no     streaming (quorum)  2 KiB, 1.2 ms
  us-west  us-west-a  consumers-1  n     Primary                    yes    -                   -
  consumers-2: following
  consumers-1: invalid parameters were not applied: max_conections

";
        assert_eq!(output, expected);
    }

    /// Returns the instance table of a store whose primary is `s-101` in term 3, with single spaces
    /// between columns.
    fn table_lines(local: &Value, remote: &Value) -> Vec<String> {
        let primary = json!({ "name": "s-101", "region": "east", "role": "Primary", "ready": true, "term": 3 });
        let mut instances = vec![primary];
        instances.extend(local.as_array().unwrap().iter().cloned());
        let store = json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "metadata": { "name": "s" },
            "spec": { "residencyPolicyRef": { "name": "p" }, "storage": { "size": "1Gi" } },
            "status": { "primary": "s-101", "term": 3, "instances": instances, "elsewhere": remote },
        });
        let text = render(&StoreSnapshot {
            store: serde_json::from_value(store).unwrap(),
            permissions: None,
            primary: Ok(Status::default()),
        });
        let lines = crate::attest::tests::normalize_whitespace(&text).into_iter();
        let rows = lines.skip_while(|line| !line.starts_with("REGION")).skip(1);
        rows.filter(|line| !line.is_empty()).collect()
    }

    #[test]
    fn marks_instances_of_lost_cluster_as_stale() {
        // Readiness is cleared only some time after the cluster's last report.
        for ready in [Some(true), None] {
            let remote = json!([
                { "name": "s-1", "region": "west", "role": "Primary", "ready": ready, "term": 2 },
                { "name": "s-201", "region": "north", "role": "Standby", "ready": true, "term": 3 },
                { "name": "s-301", "region": "south" },
            ]);
            assert_eq!(
                table_lines(&json!([]), &remote),
                [
                    "east - s-101 - Primary yes - -",
                    "north - s-201 (another cluster) Standby yes - -",
                    "south - s-301 (another cluster) unknown unknown - -",
                    "west - s-1 (another cluster) unknown unknown - -",
                    "s-301: no recent report",
                    "s-1: no recent report; last reported as Primary (term 2)",
                ]
            );
        }
    }

    #[test]
    fn marks_former_primary_on_lost_node_as_stale() {
        let local = json!([{ "name": "s-102", "region": "east", "role": "Primary", "ready": true, "term": 2 }]);
        assert_eq!(
            table_lines(&local, &json!([])),
            [
                "east - s-101 - Primary yes - -",
                "- s-102 - unknown unknown - -",
                "s-102: no recent report; last reported as Primary (term 2)",
            ]
        );
    }

    #[test]
    fn json_does_not_report_a_stale_instance_as_primary() {
        let store = json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "metadata": { "name": "s" },
            "spec": { "residencyPolicyRef": { "name": "p" }, "storage": { "size": "1Gi" } },
            "status": { "primary": "s-2", "term": 3, "instances": [{ "name": "s-1", "role": "Primary", "ready": true, "term": 2 }] },
        });
        let document = to_json(&StoreSnapshot {
            store: serde_json::from_value(store).unwrap(),
            permissions: None,
            primary: Err(FetchError::new("pod s-2 not found")),
        });
        assert_eq!(document["replicationError"], "pod s-2 not found");
        let instance = &document["instances"][0];
        assert!(
            instance["role"].is_null() && instance["ready"].is_null(),
            "{instance}"
        );
        assert_eq!(
            (&instance["stale"], &instance["lastReportedRole"]),
            (&json!(true), &json!("Primary"))
        );
    }

    #[test]
    fn aligns_conditions_with_the_longest_type() {
        let conditions = ["Ready", "KeysReplicated"].map(|kind| {
            let condition = format!(
                r#"{{"type":"{kind}","status":"True","reason":"R","message":"","lastTransitionTime":"2026-01-01T00:00:00Z"}}"#
            );
            serde_json::from_str(&condition).unwrap()
        });
        assert_eq!(
            Vec::from_iter(format_conditions(&conditions)),
            ["Ready          True    R", "KeysReplicated True    R"]
        );
    }
}
