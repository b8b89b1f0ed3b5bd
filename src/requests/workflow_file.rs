//! Defines `workflow.json`, a `RightsWorkflow` resource with its references resolved. It lists the
//! privacy laws, the targets and the address of the ledger. The operator writes the file, and gateways
//! and workers read it.
//!
//! Unknown fields are ignored, because a pod may be older than the operator.
//!
//! The file contains no secrets. Credentials are mounted as separate files.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read as _};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use flate2::Compression;
use flate2::read::{GzDecoder, GzEncoder};
use jiff::Timestamp;
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use serde_json::json;
use sha2::{Digest as _, Sha256};

use crate::model::PrivacyRequestKind;
use crate::resolution::derived::DerivedLookup;
use domicile_api::authentication::OAuthClient;
use domicile_api::rights_desk::RequestKind;
use domicile_api::rights_mail::{MailHeader, MailSpec, SendGridSpec};
use domicile_api::rights_targets::{self, TableErasure};
use domicile_api::rights_workflow::{AcceptedOmission, FormerIdentifier, NobodyFound, Regime};
use domicile_rules::deadlines::may_require_approval;
use domicile_shared::postgres::StoreDatabase;

pub use domicile_api::rights_targets::{
    KafkaCluster, ManualTarget, ObjectStore, Resolution, Service, TargetLogin,
};

/// A target's type and type-specific configuration.
pub type System = rights_targets::System<StoreDatabase>;

/// A RightsWorkflow with all references resolved.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Workflow {
    /// Name of the RightsWorkflow.
    pub name: String,
    pub namespace: String,
    /// The laws under which requests may be submitted.
    pub regimes: Vec<Regime>,
    /// Names of identifiers that requests may carry.
    pub identifiers: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_identifiers: Vec<FormerIdentifier>,
    /// The service level objective for completing a request, in seconds.
    pub promptness_seconds: i32,
    /// The retention period of closed requests, in months.
    pub closed_requests_months: i32,
    /// Increases with every change to the workflow, even if the workflow is deleted and recreated.
    #[serde(default)]
    pub revision: i64,
    /// How to handle requests for which no target has a match.
    #[serde(default)]
    pub nobody_found: NobodyFound,
    /// The omissions (data in a target that its erasure rules do not cover) that an administrator
    /// has accepted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub accepted_omissions: Vec<AcceptedOmission>,
    /// When an administrator accepted the loss of all keys. Requests that were submitted earlier
    /// are unreadable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys_lost_at: Option<Timestamp>,
    /// When an administrator accepted the loss of an individual day's key, by day.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub lost_days: BTreeMap<Date, Timestamp>,
    /// Set if the workflow has used another ledger, whose legal holds and opt-outs this one lacks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ledger_replacement: Option<LedgerReplacement>,
    #[serde(default)]
    pub sharing: DataSharing,
    /// Whether a rule's `clearColumns` or `only` is empty in the spec. An earlier release deployed such a rule
    /// without the field, so the rules in this file may erase too much.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_invalid_rule: bool,
    /// Request kinds that a different user must approve when staff submit them
    /// (`spec.desk.secondPerson`).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub second_person: Vec<RequestKind>,
    /// Whether the workflow has a desk (web console). If so, closed requests keep a contact address
    /// until the final response is recorded.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_desk: bool,
    /// The name of the local Kubernetes cluster, if the ledger's store spans several. The operators
    /// then publish the targets to the ledger, and the workers do not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    /// The names of the `targets` that only the workers of other Kubernetes clusters may process.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remote_targets: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resolve: Option<Resolution>,
    /// Set only without `resolve`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub derived_lookup: Option<DerivedLookup>,
    /// The targets whose store is a restore of the resolving target's, or its source. Any of them may be
    /// the one that the application uses, so lookups run in all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub resolve_copies: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mail: Option<Mail>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub portal: Option<crate::portal::Portal>,
    /// The connection parameters of the ledger.
    pub ledger: StoreDatabase,
    pub targets: Vec<Target>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LedgerReplacement {
    pub at: Timestamp,
    /// Whether an administrator has accepted the loss. Until then, workers erase nothing.
    pub accepted: bool,
}

/// How a workflow's data relates to that of other workflows, which do not know its legal holds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DataSharing {
    /// Set while another workflow erases the same data or may do so, which suspends erasures.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub overlap: Option<Overlap>,
    /// Whether another workflow accepts opt-outs for the same data, which lookups in this one miss.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_duplicate: bool,
    /// By target name. Only the operator reads them.
    pub locations: BTreeMap<String, TargetLocation>,
    /// The location in each URL that the operator has compared, as it is spelled there, by target name. `None`
    /// stands for a missing or invalid URL. A target whose Secret the operator may not read has no entry.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub compared_urls: BTreeMap<String, Option<TargetLocation>>,
    /// The tables that other workflows erase in the database of a SQL target, by target name. Each is a
    /// schema and a [`table_digest`].
    pub neighbor_tables: BTreeMap<String, BTreeSet<String>>,
    /// The other namespaces whose workers have logged in to the server of a SQL target, by target name. Only the
    /// operator reads them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub verified_namespaces: BTreeMap<String, BTreeSet<String>>,
    /// Until when another workflow, which left no legal holds, accepted opt-outs for the same data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub duplicate_until: Option<Timestamp>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Overlap {
    /// This workflow added the overlap, and the other one keeps erasing.
    Added,
    /// Both workflows have been erasing the data, and the other one is not suspended yet.
    OneSided,
    /// Both workflows are suspended.
    Mutual,
    /// This workflow added tables, and a foreign key may link them to those of one that keeps erasing.
    Unchecked,
}

/// Stands for an unqualified table name. A URL proves no access to a database, so a workflow learns only
/// those tables of its neighbors that its workers find there.
#[must_use]
pub fn table_digest(name: &str) -> String {
    hex::encode(&Sha256::digest(name.to_lowercase())[..8])
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetLocation {
    /// The addresses of the server. Any of them identifies it.
    pub hosts: BTreeSet<String>,
    pub database: String,
}

impl TargetLocation {
    /// Returns the hosts and the path of a URL, without its credentials and parameters.
    #[must_use]
    pub fn from_url(url: &str) -> Option<Self> {
        let (_, rest) = url.trim().split_once("://")?;
        let (rest, parameters) = rest.split_once('?').unwrap_or((rest, ""));
        let address = match rest.rsplit_once('@') {
            Some((_, address)) => address,
            // The question mark may be part of a password.
            None if parameters.contains('@') => return None,
            None => rest,
        };
        let (hosts, path) = address.split_once('/').unwrap_or((address, ""));
        let database = match path.trim_end_matches('/') {
            // The default database of Redis.
            "0" => "",
            path => path,
        };
        Some(Self {
            hosts: hosts.split(',').map(str::to_owned).collect(),
            database: database.to_owned(),
        })
    }
}

/// The settings of `spec.mail`, without the credentials.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Mail {
    /// The Region whose workers send the mail.
    pub region: String,
    pub from: String,
    /// The name of the identifier that holds the data subject's address.
    pub email_identifier: String,
    /// The language tag of the custom letter templates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub language: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oauth: Option<OAuthClient>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sendgrid: Option<SendGridSpec>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub headers: Vec<MailHeader>,
}

impl From<&MailSpec> for Mail {
    fn from(spec: &MailSpec) -> Self {
        Self {
            region: spec.region.clone(),
            from: spec.from.clone(),
            email_identifier: spec.email_identifier().to_owned(),
            language: spec.language.clone(),
            oauth: spec.oauth.clone(),
            sendgrid: spec.sendgrid.clone(),
            headers: spec.headers.clone(),
        }
    }
}

/// A loss of keys that an administrator has accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LostKeys {
    /// The day whose key was lost, or `None` if all keys were lost.
    pub day: Option<Date>,
    /// When the loss was accepted. Later submissions are encrypted with a new key.
    pub accepted_at: Timestamp,
}

/// Longer target lists are compressed, because a ConfigMap holds only 1 MiB.
const MAX_PLAIN_TARGETS_BYTES: usize = 64 << 10;
const MAX_TARGETS_BYTES: u64 = 64 << 20;

/// The part of `workflow.json` that holds the revision and the targets.
#[derive(Serialize, Deserialize)]
struct TargetsSection {
    revision: i64,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    targets: Vec<Target>,
    /// Replaces `targets` with their JSON, compressed with gzip and encoded in Base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    compressed: Option<String>,
}

impl TargetsSection {
    fn new(revision: i64, targets: Vec<Target>) -> io::Result<Self> {
        let json = serde_json::to_vec(&targets)?;
        if json.len() <= MAX_PLAIN_TARGETS_BYTES {
            return Ok(Self {
                revision,
                targets,
                compressed: None,
            });
        }
        let mut bytes = Vec::new();
        GzEncoder::new(&json[..], Compression::default()).read_to_end(&mut bytes)?;
        Ok(Self {
            revision,
            targets: Vec::new(),
            compressed: Some(BASE64_STANDARD.encode(bytes)),
        })
    }

    fn into_targets(self) -> io::Result<Vec<Target>> {
        let Some(text) = self.compressed else {
            return Ok(self.targets);
        };
        let bytes = BASE64_STANDARD.decode(text).map_err(io::Error::other)?;
        let mut json = Vec::new();
        GzDecoder::new(&bytes[..])
            .take(MAX_TARGETS_BYTES)
            .read_to_end(&mut json)?;
        Ok(serde_json::from_slice(&json)?)
    }
}

/// The JSON pointer of the revision in `workflow.json`.
pub const REVISION_POINTER: &str = "/v3/revision";

/// The layout of `workflow.json`.
#[derive(Serialize, Deserialize)]
struct WorkflowFile {
    #[serde(flatten)]
    workflow: Workflow,
    /// Overrides the revision and the targets of `workflow`. The operator keeps the stored file of an
    /// invalid workflow, in which this section can have another key or be absent.
    #[serde(rename = "v3", alias = "v2")]
    section: Option<TargetsSection>,
}

impl Workflow {
    /// Returns the names of the omissions that are accepted for `target`.
    #[must_use]
    pub fn accepted_omissions_of(&self, target: &str) -> Vec<&str> {
        let entries = self.accepted_omissions.iter();
        let accepted = entries.filter(|entry| entry.target == target);
        accepted.map(|entry| entry.omission.as_str()).collect()
    }

    /// Returns the names and settings of the manual targets.
    pub fn manual_targets(&self) -> impl Iterator<Item = (&str, &ManualTarget)> {
        let targets = self.targets.iter();
        targets.filter_map(|target| match &target.system {
            System::Manual(manual) => Some((target.name.as_str(), manual)),
            _ => None,
        })
    }

    #[must_use]
    pub fn manual_target(&self, name: &str) -> Option<&ManualTarget> {
        self.manual_targets()
            .find_map(|(target, manual)| (target == name).then_some(manual))
    }

    /// Returns the names of the targets that have a content scan.
    #[must_use]
    pub fn scanned_targets(&self) -> Vec<String> {
        self.targets
            .iter()
            .filter(|t| t.system.content_scan().is_some())
            .map(|t| t.name.clone())
            .collect()
    }

    /// Returns whether erasures are suspended, because the ledger may lack legal holds or a rule is invalid.
    #[must_use]
    pub fn suspends_erasures(&self) -> bool {
        self.has_invalid_rule
            || self.ledger_replacement.is_some_and(|r| !r.accepted)
            || self.sharing.overlap.is_some()
    }

    /// Returns whether another workflow could erase the data that a new legal hold covers.
    #[must_use]
    pub fn refuses_holds(&self) -> bool {
        matches!(
            self.sharing.overlap,
            Some(Overlap::Added | Overlap::OneSided | Overlap::Unchecked)
        )
    }

    /// Returns whether another user must approve such a request when a staff member submits it.
    /// Empty `regimes` means all of the workflow's.
    #[must_use]
    pub fn requires_two_person_approval(
        &self,
        kind: PrivacyRequestKind,
        regimes: &[Regime],
    ) -> bool {
        let listed = self.second_person.contains(&kind);
        let regimes = if regimes.is_empty() {
            &self.regimes
        } else {
            regimes
        };
        listed && may_require_approval(regimes, kind)
    }

    /// Serializes the workflow as `workflow.json`.
    pub fn to_json(&self) -> serde_json::Result<String> {
        let mut workflow = self.clone();
        let revision = std::mem::take(&mut workflow.revision);
        let targets = std::mem::take(&mut workflow.targets);
        let section = TargetsSection::new(revision, targets).map_err(serde_json::Error::io)?;
        serde_json::to_string_pretty(&WorkflowFile {
            workflow,
            section: Some(section),
        })
    }

    /// Parses `workflow.json`.
    pub fn from_json(text: &str) -> serde_json::Result<Self> {
        let WorkflowFile {
            mut workflow,
            section,
        } = serde_json::from_str(text)?;
        if let Some(section) = section {
            workflow.revision = section.revision;
            workflow.targets = section.into_targets().map_err(serde_json::Error::io)?;
        }
        Ok(workflow)
    }

    /// Returns the accepted key losses, which may have left open requests unreadable.
    pub fn lost_keys(&self) -> impl Iterator<Item = LostKeys> {
        let all_days = self.keys_lost_at.map(|at| (None, at));
        let days = self.lost_days.iter().map(|(day, at)| (Some(*day), *at));
        all_days
            .into_iter()
            .chain(days)
            .map(|(day, accepted_at)| LostKeys { day, accepted_at })
    }
}

/// A system that holds personal data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Target {
    pub name: String,
    /// The Regions whose workers may access the target.
    pub regions: Vec<String>,
    /// The delay, in seconds, before a worker reads the target a second time to verify an erasure.
    /// 0 disables the second read.
    #[serde(default)]
    pub settle_seconds: i32,
    /// The number of days for which erased data may remain in the target's own replicas, snapshots
    /// and backups.
    #[serde(default)]
    pub residue_days: Option<i32>,
    /// Columns and fields that are kept out of exports.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub withhold: Vec<String>,
    /// Columns and fields that are exported although they are named like secrets.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disclose: Vec<String>,
    #[serde(default, skip_serializing_if = "TargetLogin::is_unset")]
    pub login: TargetLogin,
    pub system: System,
}

impl Target {
    /// Returns the erasure rules of a SQL target.
    #[must_use]
    pub fn table_rules(&self) -> &[TableErasure] {
        match &self.system {
            System::PostgreSql { erase, .. } | System::MySql { erase, .. } => erase,
            _ => &[],
        }
    }

    /// Returns a digest of the target's rules (which select a data subject's data) and of the
    /// system that they apply to. An erasure or export that was done under another digest must be
    /// repeated.
    ///
    /// The digest must be stable across releases, or every upgrade would re-execute all open
    /// requests.
    #[must_use]
    pub fn rules_digest(&self) -> String {
        let mut rules = self.system.rules(|store| json!(store.stable_identity()));
        // Open requests must be exported again when a list changes, or they would keep a newly
        // withheld value.
        if !self.withhold.is_empty() {
            rules = json!({"rules": rules, "withhold": self.withhold});
        }
        if !self.disclose.is_empty() {
            rules = json!({"rules": rules, "disclose": self.disclose});
        }
        let digest = Sha256::digest(rules.to_string());
        hex::encode(&digest[..16])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest_of(system: &serde_json::Value) -> String {
        let target = json!({"name": "a", "regions": ["r"], "settleSeconds": 7, "residueDays": 3, "system": system});
        serde_json::from_value::<Target>(target)
            .unwrap()
            .rules_digest()
    }

    fn postgres_digest(hosts: &[&str], table: &str) -> String {
        let store = json!({"hosts": hosts, "port": 5432, "name": "shop"});
        let erase = json!([{"table": table, "where": {"id": "customerId"}}]);
        digest_of(&json!({"type": "PostgreSQL", "store": store, "erase": erase}))
    }

    #[test]
    fn digest_depends_only_on_rules_and_system() {
        let baseline = postgres_digest(&["shop-1.x.svc"], "orders");
        assert_eq!(
            baseline,
            postgres_digest(&["shop-1.x.svc", "shop-12.x.svc"], "orders")
        );
        assert_ne!(baseline, postgres_digest(&["shop-1.x.svc"], "parcel"));
        assert_ne!(baseline, postgres_digest(&["other-1.x.svc"], "orders"));
        let cache = |key: &str| digest_of(&json!({"type": "Redis", "keys": [key]}));
        assert_ne!(cache("s:{customerId}"), cache("t:{customerId}"));
        let photos = |bucket: &str, region: &str| {
            let prefixes = ["u/{customerId}/"];
            digest_of(
                &json!({"type": "S3", "bucket": bucket, "signingRegion": region, "prefixes": prefixes}),
            )
        };
        assert_eq!(photos("a", "r"), photos("a", "s"));
        assert_ne!(photos("a", "r"), photos("b", "r"));
    }

    fn workflow(withhold: &[&str]) -> Workflow {
        let system = json!({"type": "Redis", "keys": ["s:{id}"]});
        let workflow = json!({
            "name": "w", "namespace": "n", "regimes": ["eu-gdpr"], "identifiers": ["id"], "promptnessSeconds": 1,
            "closedRequestsMonths": 1, "revision": 7, "lostDays": {"2026-01-02": "2026-01-03T00:00:00Z"},
            "ledger": {"hosts": ["a"], "port": 1, "name": "a"},
            "targets": [
                {"name": "tokens", "regions": ["r"], "withhold": withhold, "system": system},
                {"name": "cache", "regions": ["r"], "system": system},
            ],
        });
        serde_json::from_value(workflow).unwrap()
    }

    #[test]
    fn file_has_the_revision_and_the_targets_in_one_section() {
        let workflow = workflow(&["*"]);
        let text = workflow.to_json().unwrap();
        let file: serde_json::Value = serde_json::from_str(&text).unwrap();
        assert_eq!(file.pointer(REVISION_POINTER), Some(&json!(7)));
        assert_eq!(file["v3"]["targets"], json!(workflow.targets));
        assert_eq!(Workflow::from_json(&text).unwrap(), workflow);
    }

    #[test]
    fn stored_files_of_earlier_layouts_load() {
        let workflow = workflow(&["*"]);
        let mut file = json!(workflow);
        assert_eq!(Workflow::from_json(&file.to_string()).unwrap(), workflow);
        file["v2"] = json!({"revision": 7, "targets": workflow.targets});
        file["revision"] = json!(0);
        file["targets"] = json!(workflow.targets[1..]);
        assert_eq!(Workflow::from_json(&file.to_string()).unwrap(), workflow);
    }

    #[test]
    fn other_operations_change_the_digest() {
        let rules = json!([{"table": "a", "where": {"id": "id"}, "purposes": ["sale"], "set": {"b": 1}, "basis": "c"}]);
        let database = json!({"type": "MySQL", "erase": rules});
        let service = json!({"type": "Webhook", "eraseUrl": "a", "probeUrl": "b", "identifiers": ["id"], "timeoutSeconds": 1});
        for (plain, field, value) in [
            (&database, "optOut", &rules),
            (&database, "retain", &rules),
            (&service, "optOutUrl", &json!("c")),
            (&service, "correctUrl", &json!("c")),
        ] {
            let mut system = plain.clone();
            system[field] = value.clone();
            assert_ne!(digest_of(&system), digest_of(plain), "{field}");
        }
    }

    #[test]
    fn digest_depends_on_withhold() {
        let digest = |withhold| workflow(withhold).targets[0].rules_digest();
        assert_ne!(digest(&[]), digest(&["keys.key"]));
        assert_ne!(digest(&["keys.key"]), digest(&["keys.value"]));
    }

    #[test]
    fn location_has_no_credentials() {
        for url in [
            "postgresql://app:secret@db/shop?password=secret",
            "postgresql://app:se/cr@et@db/shop/",
        ] {
            let location = TargetLocation::from_url(url).unwrap();
            assert_eq!(Vec::from_iter(location.hosts), ["db"]);
            assert_eq!(location.database, "shop");
        }
        assert_eq!(
            TargetLocation::from_url("postgresql://app:sec?ret@db/shop"),
            None
        );
        assert_eq!(TargetLocation::from_url("host=db password=secret"), None);
    }

    /// If this digest changes, an upgrade re-executes every open request.
    #[test]
    fn digest_is_stable_across_releases() {
        assert_eq!(
            postgres_digest(&["shop-1.x.svc"], "orders"),
            "823d8d98848fe4d05d118f21416a07aa"
        );
    }
}
