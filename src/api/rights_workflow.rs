//! The `RightsWorkflow` resource, which configures how privacy requests, such as erasure and access
//! requests, are processed.
//!
//! - The gateway is the HTTPS API that accepts requests.
//! - The desk is the web console for staff.
//! - The ledger is the PostgreSQL database that records requests.
//! - Targets are the systems that hold personal data, each with its erasure rules.
//! - Workers are the pods that execute requests at the targets.
//! - A regime is a privacy law, such as the GDPR.
//!
//! The resource never contains personal data, only the names of tables, keys and fields. Requests
//! are stored in the ledger, and credentials in Secrets.
//!
//! The schema reflects two design decisions:
//! - `regimes` is an enum and not a pattern. Each ID refers to deadlines and rules that are
//!   compiled in, so an unknown ID is rejected at admission instead of being discovered after a
//!   missed deadline. Adding regimes extends the enum, which is a compatible change.
//! - A rule that could match more than one data subject is rejected: an empty `where`, a key
//!   without a placeholder, or a wildcard next to a placeholder (`{customerId}*` with 12 also
//!   matches 123).

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::authentication::ServiceAccountSettings;
use super::https_service::HttpsService;
use super::privacy_data_store::Resources;
use super::region::NameRef;
use super::rights_desk::DeskSpec;
use super::rights_mail::MailSpec;
use super::rights_portal::PortalSpec;
use super::rights_targets::{Resolution, RulesFileStatus, Target};
use super::scheduling::Toleration;
use super::schema::{conditions_schema, date_time_schema};
use super::secrets::SecretRef;

/// Desired state of the workflow: the systems that hold personal data, the rules for finding a data subject in each, and the components
/// that process requests.
#[derive(CustomResource, KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "domicile.dev",
    version = "v1alpha1",
    kind = "RightsWorkflow",
    plural = "rightsworkflows",
    namespaced,
    status = "RightsWorkflowStatus",
    category = "domicile",
    shortname = "rwf",
    derive = "PartialEq",
    doc = "RightsWorkflow receives privacy requests from data subjects and tracks their deadlines. It executes erasure and access requests in every system that holds the subject's data, and closes them only with evidence of completion. It applies opt-outs and corrections in the systems that are configured for them. Requests are stored in a ledger database in a PrivacyDataStore, never in this object.",
    printcolumn(name = "Ready", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].status", description = "Whether the gateway, workers and desk are ready and match the spec"),
    printcolumn(name = "Open", type_ = "integer", json_path = ".status.backlog.open", description = "Number of open requests"),
    printcolumn(name = "Late", type_ = "integer", json_path = ".status.backlog.projectedLate", description = "Number of requests projected to miss their legal deadline"),
    printcolumn(name = "Next deadline", type_ = "string", json_path = ".status.backlog.nearestDeadline", description = "Earliest legal deadline of any open request"),
    printcolumn(name = "Feasible", type_ = "string", json_path = ".status.conditions[?(@.type==\"DeadlinesFeasible\")].status", description = "Whether all deadlines can be met within the worker pool limits"),
    printcolumn(name = "Ledger", type_ = "string", json_path = ".spec.ledgerRef.name", priority = 1, description = "Name of the PrivacyDataStore that hosts the ledger"),
    printcolumn(name = "Policy", type_ = "string", json_path = ".spec.residencyPolicyRef.name", priority = 1, description = "Name of the ResidencyPolicy"),
    printcolumn(name = "Reason", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].message", priority = 1, description = "Message of the Ready condition"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp", description = "Time since creation"),
    validation = Rule::new("self.metadata.name.matches('^[a-z]([-a-z0-9]{0,38}[a-z0-9])?$')").message("a RightsWorkflow's name must start with a letter, end with a letter or digit, and have at most 40 lowercase letters, digits and '-'. The name becomes part of the names of Deployments and Services")
)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("self.targets.all(t, (!has(t.postgresql) || !has(t.postgresql.erase) || t.postgresql.erase.all(e, !has(e.where) || e.where.all(c, e.where[c] in self.identifiers))) && (!has(t.mysql) || !has(t.mysql.erase) || t.mysql.erase.all(e, !has(e.where) || e.where.all(c, e.where[c] in self.identifiers))))")
        .message("the where field of a PostgreSQL or MySQL rule uses an undeclared identifier: correct the name, or add it to spec.identifiers").field_path(".targets"),
    validation = Rule::new("self.targets.all(t, (!has(t.opensearch) || t.opensearch.erase.all(e, e.where.all(c, e.where[c] in self.identifiers))) && (!has(t.mongodb) || t.mongodb.erase.all(e, e.where.all(c, e.where[c] in self.identifiers))))")
        .message("the where field of an OpenSearch or MongoDB rule uses an undeclared identifier: correct the name, or add it to spec.identifiers").field_path(".targets"),
    validation = Rule::new("self.targets.all(t, !has(t.redis) || t.redis.keys.all(k, k.replace('{{', '').replace('}}', '').split('{', 5).all(p, !p.contains('}') || p.split('}', 2)[0] in self.identifiers)))")
        .message("a key pattern of a Redis target has a placeholder that is not listed in spec.identifiers: correct the placeholder, or add it to that list").field_path(".targets"),
    validation = Rule::new("self.targets.all(t, !has(t.nats) || t.nats.subjects.all(k, k.split('{', 5).all(p, !p.contains('}') || p.split('}', 2)[0] in self.identifiers)))")
        .message("a subject pattern of a NATS target has a placeholder that is not listed in spec.identifiers: correct the placeholder, or add it to that list").field_path(".targets"),
    validation = Rule::new("self.targets.all(t, !has(t.kafka) || t.kafka.topics.all(k, !has(k.key) || k.key.replace('{{', '').replace('}}', '').split('{', 5).all(p, !p.contains('}') || p.split('}', 2)[0] in self.identifiers)))")
        .message("a key pattern of a Kafka target has a placeholder that is not listed in spec.identifiers: correct the placeholder, or add it to that list").field_path(".targets"),
    validation = Rule::new("self.targets.all(t, !has(t.s3) || ((!has(t.s3.prefixes) || t.s3.prefixes.all(k, k.split('{', 5).all(p, !p.contains('}') || p.split('}', 2)[0] in self.identifiers))) && (!has(t.s3.objects) || t.s3.objects.all(k, k.split('{', 5).all(p, !p.contains('}') || p.split('}', 2)[0] in self.identifiers)))))")
        .message("a prefix or object pattern of an S3 target has a placeholder that is not listed in spec.identifiers: correct the placeholder, or add it to that list").field_path(".targets"),
    validation = Rule::new("self.targets.all(t, !has(t.gcs) || ((!has(t.gcs.prefixes) || t.gcs.prefixes.all(k, k.split('{', 5).all(p, !p.contains('}') || p.split('}', 2)[0] in self.identifiers))) && (!has(t.gcs.objects) || t.gcs.objects.all(k, k.split('{', 5).all(p, !p.contains('}') || p.split('}', 2)[0] in self.identifiers)))))")
        .message("a prefix or object pattern of a GCS target has a placeholder that is not listed in spec.identifiers: correct the placeholder, or add it to that list").field_path(".targets"),
    validation = Rule::new("self.targets.all(t, !has(t.azureBlob) || ((!has(t.azureBlob.prefixes) || t.azureBlob.prefixes.all(k, k.split('{', 5).all(p, !p.contains('}') || p.split('}', 2)[0] in self.identifiers))) && (!has(t.azureBlob.objects) || t.azureBlob.objects.all(k, k.split('{', 5).all(p, !p.contains('}') || p.split('}', 2)[0] in self.identifiers)))))")
        .message("a prefix or object pattern of an AzureBlob target has a placeholder that is not listed in spec.identifiers: correct the placeholder, or add it to that list").field_path(".targets"),
    validation = Rule::new("self.targets.all(t, !has(t.webhook) || t.webhook.identifiers.all(i, i in self.identifiers))")
        .message("a Webhook target lists an undeclared identifier: correct the name, or add it to spec.identifiers").field_path(".targets"),
    validation = Rule::new("!has(self.formerIdentifiers) || self.formerIdentifiers.all(f, !(f.name in self.identifiers) && (!has(f.renamedTo) || f.renamedTo in self.identifiers))")
        .message("a former identifier is still in spec.identifiers, or its renamedTo is not: list only removed names, each with its current name").field_path(".formerIdentifiers"),
    validation = Rule::new("self.identifiers.all(i, i in oldSelf.identifiers) || oldSelf.identifiers.all(i, i in self.identifiers || has(self.formerIdentifiers) && self.formerIdentifiers.exists(f, f.name == i))")
        .message("legal holds and opt-outs refer to identifiers by name: to rename one, add {name: OLD, renamedTo: NEW} to spec.formerIdentifiers. If the old identifier has no successor, omit renamedTo").field_path(".identifiers"),
    validation = Rule::new("self.targets.all(t, !has(t.region) || self.workers.pools.exists(p, p.region == t.region))")
        .message("a target is in a region without a worker pool, and workers access only targets in their own region: add a pool for that region to spec.workers.pools").field_path(".workers.pools"),
    validation = Rule::new("!has(self.portal) || has(self.mail)")
        .message("the portal emails codes and links: add spec.mail").field_path(".mail"),
    validation = Rule::new("!('us-ca-ccpa' in self.regimes) || self.retention.closedRequestsMonths >= 24")
        .message("regime us-ca-ccpa requires request records to be kept for at least 24 months (California Code of Regulations, title 11, section 7101): set spec.retention.closedRequestsMonths to 24 or more").field_path(".retention.closedRequestsMonths")
)]
pub struct RightsWorkflowSpec {
    /// Reference to the PrivacyDataStore, in the same namespace, that hosts the ledger (the database of privacy requests). The ledger has
    /// the same replication, failover and data residency as the rest of that store. The reference cannot be changed.
    #[x_kube(validation = Rule::new("self == oldSelf").message("spec.ledgerRef cannot be changed, because the workflow's requests are stored there: a workflow with another ledger would have none of its requests, legal holds and opt-outs"))]
    pub ledger_ref: NameRef,

    /// Reference to the ResidencyPolicy that defines the regions in which the workflow's pods may run. Gateways and the desk run only where
    /// the policy permits `Gateway`, and workers only where it permits `Worker`.
    pub residency_policy_ref: NameRef,

    /// Privacy laws under which the workflow handles privacy requests, such as `eu-gdpr` or `us-ca-ccpa`. If several laws apply to a
    /// request, Domicile uses the earliest deadline and the broadest erasure scope. See docs/reference/privacy-laws.md for the deadlines of each law.
    #[schemars(length(min = 1, max = 64))]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub regimes: Vec<Regime>,

    /// Names of the identifiers that a privacy request can use to specify its data subject, such as `customerId` or `email`. Target rules
    /// refer to them in `where` and in placeholders such as `{customerId}`. List names only, never values.
    #[schemars(
        length(min = 1, max = 16),
        inner(length(min = 1, max = 32), regex(pattern = r"^[a-z][A-Za-z0-9]*$"))
    )]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub identifiers: Vec<String>,

    /// Names that you have removed from `identifiers`. Legal holds, opt-outs and open requests refer to identifiers by name, so keep each
    /// entry for as long as the workflow exists. If a name is removed without an entry, lookups report that they are incomplete, and a hold
    /// with that name stops all erasures at its targets.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub former_identifiers: Vec<FormerIdentifier>,

    /// Systems that hold personal data, each with the rules for finding and erasing a data subject. A privacy request completes only after
    /// it has completed in every target.
    #[schemars(length(min = 1, max = 64))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub targets: Vec<Target>,

    /// Identity resolution: a query that finds the identifiers that the targets need, such as a customer ID, from one that the data subject
    /// knows, such as an email address. If unset, each privacy request must carry all identifiers that the targets need.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resolve: Option<Resolution>,

    /// SMTP relay through which workers send acknowledgments and responses to data subjects. If unset, Domicile sends no mail.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mail: Option<MailSpec>,

    /// Threshold in seconds for adding a worker when no deadline is at risk. For example, with 300, the operator adds a worker only if that
    /// clears the backlog more than 5 minutes sooner. The time saved must also exceed the overhead of starting and stopping a worker
    /// (initially 45 seconds). A higher value handles bursts with fewer workers. Workers that are needed to meet a legal deadline are added
    /// regardless of this value. Defaults to 10.
    #[serde(default = "default_promptness")]
    #[schemars(range(min = 1, max = 86400))]
    pub promptness_seconds: i32,

    /// What happens to privacy requests that match no data in any target. This occurs if your systems do not know the data subject, or
    /// spell an identifier differently.
    #[serde(default)]
    pub nobody_found: NobodyFound,

    /// Omissions that you have reviewed and accepted. An omission is a place that may hold personal data and is not covered by a target's
    /// rules. The workflow's `RulesComplete` condition lists the omissions that were found. Privacy requests do not complete until every
    /// omission is either covered by a rule or listed here. Accepted omissions are recorded in the evidence of each request.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 256))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["target".into(), "omission".into()]))]
    pub accepted_omissions: Vec<AcceptedOmission>,

    /// Settings for the gateway, the HTTP API that receives privacy requests. It acknowledges a request only after the request is durably
    /// stored.
    #[serde(default)]
    pub gateway: Gateway,

    /// Settings for the desk, a web console for the staff who handle privacy requests. If unset, no desk is deployed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub desk: Option<DeskSpec>,

    /// Settings for the portal, on which data subjects submit requests, opt out and download their exports. Requires `mail`. If unset, the
    /// workflow has no public pages, and staff deliver exports themselves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub portal: Option<PortalSpec>,

    /// Settings for the workers, which execute privacy requests against the targets.
    pub workers: Workers,

    /// Image pull Secrets for the gateway, worker and desk pods, which all run the operator's image. The Secrets must be in the workflow's
    /// namespace. Defaults to `spec.postgres.imagePullSecrets` of the store in `ledgerRef`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub image_pull_secrets: Vec<SecretRef>,

    /// Retention period for the records of closed privacy requests.
    #[serde(default)]
    pub retention: Retention,
}

impl RightsWorkflowSpec {
    /// Returns `spec.resolve` if it queries this target.
    #[must_use]
    pub fn resolution_at(&self, target: &str) -> Option<&Resolution> {
        self.resolve.as_ref().filter(|r| r.target == target)
    }
}

impl RightsWorkflow {
    /// Returns whether this is a shadow workflow: a temporary copy of another workflow that erases
    /// synthetic data subjects during the failover drill that owns it. Its ledger and its only
    /// target are in the drill's database, which has the same name as the shadow workflow.
    #[must_use]
    pub fn is_shadow(&self) -> bool {
        let owners = self.metadata.owner_references.iter().flatten();
        let name = self.metadata.name.as_deref();
        name.is_some_and(super::names::drills::is_run)
            && owners.into_iter().any(|o| {
                o.kind == "FailoverDrill" && o.api_version.split('/').next() == Some(super::GROUP)
            })
    }

    /// Returns the name of the workflow's ledger database in the store that `ledgerRef` names.
    #[must_use]
    pub fn ledger_database(&self) -> String {
        let name = self.metadata.name.clone().unwrap_or_default();
        if self.is_shadow() {
            name
        } else {
            super::names::rights::database(&name)
        }
    }
}

fn default_promptness() -> i32 {
    10
}

/// A privacy law whose deadlines and obligations are built into Domicile.
#[derive(
    JsonSchema, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize,
)]
pub enum Regime {
    /// California Consumer Privacy Act: acknowledgment within 10 business days and response within 45 days, extendable once by 45 days.
    #[serde(rename = "us-ca-ccpa")]
    UsCaCcpa,
    /// California Delete Act (data brokers): 30 days, no extension.
    #[serde(rename = "us-ca-delete-act")]
    UsCaDeleteAct,
    /// General Data Protection Regulation: one month, extendable by two months.
    #[serde(rename = "eu-gdpr")]
    EuGdpr,
    /// The United Kingdom's GDPR: one month, extendable by two months.
    #[serde(rename = "uk-gdpr")]
    UkGdpr,
    /// Virginia Consumer Data Protection Act: 45 days, extendable once by 45 days.
    #[serde(rename = "us-va")]
    UsVa,
    /// Colorado Privacy Act: 45 days, extendable once by 45 days.
    #[serde(rename = "us-co")]
    UsCo,
    /// Brazil's LGPD: 15 days, no extension.
    #[serde(rename = "br-lgpd")]
    BrLgpd,
    /// Korea's PIPA: 10 days.
    #[serde(rename = "kr-pipa")]
    KrPipa,
    /// Connecticut Data Privacy Act: 45 days, extendable once by 45 days.
    #[serde(rename = "us-ct")]
    UsCt,
    /// Delaware Personal Data Privacy Act: 45 days, extendable once by 45 days.
    #[serde(rename = "us-de")]
    UsDe,
    /// Florida Digital Bill of Rights: 45 days, extendable once by 15 days.
    #[serde(rename = "us-fl")]
    UsFl,
    /// Iowa Consumer Data Protection Act: 90 days, extendable once by 45 days.
    #[serde(rename = "us-ia")]
    UsIa,
    /// Indiana Consumer Data Protection Act: 45 days, extendable once by 45 days.
    #[serde(rename = "us-in")]
    UsIn,
    /// Kentucky Consumer Data Protection Act: 45 days, extendable once by 45 days.
    #[serde(rename = "us-ky")]
    UsKy,
    /// Maryland Online Data Privacy Act: 45 days, extendable once by 45 days.
    #[serde(rename = "us-md")]
    UsMd,
    /// Minnesota Consumer Data Privacy Act: 45 days, extendable once by 45 days.
    #[serde(rename = "us-mn")]
    UsMn,
    /// Montana Consumer Data Privacy Act: 45 days, extendable once by 45 days.
    #[serde(rename = "us-mt")]
    UsMt,
    /// Nebraska Data Privacy Act: 45 days, extendable once by 45 days.
    #[serde(rename = "us-ne")]
    UsNe,
    /// New Hampshire Data Privacy Act: 45 days, extendable once by 45 days.
    #[serde(rename = "us-nh")]
    UsNh,
    /// New Jersey Data Privacy Act: 45 days, extendable once by 45 days.
    #[serde(rename = "us-nj")]
    UsNj,
    /// Nevada's consumer health data law: 30 days for erasure; otherwise 45 days, extendable once by 45 days.
    #[serde(rename = "us-nv-health")]
    UsNvHealth,
    /// Oregon Consumer Privacy Act: 45 days, extendable once by 45 days.
    #[serde(rename = "us-or")]
    UsOr,
    /// Rhode Island's Data Transparency and Privacy Protection Act: 45 days, extendable once by 45 days.
    #[serde(rename = "us-ri")]
    UsRi,
    /// Tennessee Information Protection Act: 45 days, extendable once by 45 days.
    #[serde(rename = "us-tn")]
    UsTn,
    /// Texas Data Privacy and Security Act: 45 days, extendable once by 45 days.
    #[serde(rename = "us-tx")]
    UsTx,
    /// Utah Consumer Privacy Act: 45 days, extendable once by 45 days.
    #[serde(rename = "us-ut")]
    UsUt,
    /// Washington My Health My Data Act: 45 days, extendable once by 45 days.
    #[serde(rename = "us-wa-health")]
    UsWaHealth,
    /// Argentina's Ley 25.326: 5 business days, or 10 days for access requests.
    #[serde(rename = "ar-ley25326")]
    ArLey25326,
    /// Canada's PIPEDA: 30 days, extendable once by 30 days.
    #[serde(rename = "ca-pipeda")]
    CaPipeda,
    /// Québec's private sector privacy act: 30 days.
    #[serde(rename = "ca-qc")]
    CaQc,
    /// Switzerland's Federal Act on Data Protection: 30 days.
    #[serde(rename = "ch-fadp")]
    ChFadp,
    /// Chile's Ley 21.719: 30 days, extendable once by 30 days. For requests received before 2027-10-15: 2 business days, no extension.
    #[serde(rename = "cl-ley21719")]
    ClLey21719,
    /// Colombia's Ley 1581: 15 business days, extendable once by 8; for access requests, 10 business days, extendable once by 5.
    #[serde(rename = "co-ley1581")]
    CoLey1581,
    /// New Zealand's Privacy Act: 20 business days.
    #[serde(rename = "nz-privacy")]
    NzPrivacy,
    /// Saudi Arabia's PDPL: 30 days, extendable once by 30 days.
    #[serde(rename = "sa-pdpl")]
    SaPdpl,
    /// Thailand's PDPA: 30 days.
    #[serde(rename = "th-pdpa")]
    ThPdpa,
    /// Türkiye's KVKK: 30 days.
    #[serde(rename = "tr-kvkk")]
    TrKvkk,
    /// Taiwan's PDPA: 30 days, or 15 days for access requests, extendable once by the same period.
    #[serde(rename = "tw-pdpa")]
    TwPdpa,
    /// Alabama Personal Data Protection Act: 45 days, extendable once by 45 days.
    #[serde(rename = "us-al")]
    UsAl,
    /// Louisiana Data Privacy Act: 45 days, extendable once by 45 days.
    #[serde(rename = "us-la")]
    UsLa,
    /// Oklahoma Consumer Data Privacy Act: 45 days, extendable once by 45 days.
    #[serde(rename = "us-ok")]
    UsOk,
}

/// Handling of requests that match no data in any target.
#[derive(KubeSchema, Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NobodyFound {
    /// What happens to an individually submitted privacy request that matches no data. `Review` keeps it open in the state `in-review`
    /// until a user closes or retries it. `Close` closes it in the state `nobody-found`. Defaults to `Review`.
    #[serde(default = "default_nobody_found_requests")]
    pub requests: NoMatchAction,

    /// What happens to a privacy request that matches no data, if it came from a bulk import or a public deletion registry (such as
    /// California's DROP). Such lists often name people who are not in your systems. `Review` keeps the request open in the state
    /// `in-review` until a user closes or retries it. `Close` closes it in the state `nobody-found`. Defaults to `Close`.
    #[serde(default = "default_nobody_found_lists")]
    pub lists: NoMatchAction,
}

impl Default for NobodyFound {
    fn default() -> Self {
        Self {
            requests: default_nobody_found_requests(),
            lists: default_nobody_found_lists(),
        }
    }
}

fn default_nobody_found_requests() -> NoMatchAction {
    NoMatchAction::Review
}

fn default_nobody_found_lists() -> NoMatchAction {
    NoMatchAction::Close
}

/// Handling of a request that matches no data in any target.
#[derive(JsonSchema, Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NoMatchAction {
    /// The request stays open in the state `in-review` until a user closes or retries it.
    Review,
    /// The request is closed in the state `nobody-found`.
    Close,
}

/// A place that is not covered by a target's rules, and the justification for accepting that.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("self.reason in ['NoPersonalData', 'NobodyInIt'] || has(self.because)").message("the field 'because' is required unless reason is NoPersonalData: explain why the personal data may be kept or how it is erased. The text is recorded in the evidence of each request").field_path(".because"))]
pub struct AcceptedOmission {
    /// Name of the target that has the omission.
    #[schemars(length(min = 1, max = 63))]
    pub target: String,

    /// Name of the omission, such as `audit.orders_history`. Copy it from the message of the `RulesComplete` condition, where it appears in
    /// backticks after the word "omission".
    #[schemars(length(min = 1, max = 500))]
    pub omission: String,

    /// Reason for accepting the omission. `NoPersonalData` (or `NobodyInIt`): the omitted table or other location holds no personal data of
    /// the data subjects who submit privacy requests. `ErasedSeparately` (or `ErasedOtherwise`): the data is erased by other means, such as
    /// a job or expiry. `Retained` (or `KeptKnowingly`): the data is retained deliberately.
    pub reason: AcceptedBecause,

    /// Free-text justification for accepting the omission. It is recorded in the evidence of each privacy request. Required unless `reason`
    /// is `NoPersonalData`. Do not include personal data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 500))]
    pub because: Option<String>,
}

/// Reason for accepting an omission.
#[derive(JsonSchema, Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[schemars(transform = crate::schema::with_aliases(&["NoPersonalData", "ErasedSeparately", "Retained"]))]
pub enum AcceptedBecause {
    /// It holds no personal data of the data subjects who submit requests.
    #[serde(alias = "NoPersonalData")]
    NobodyInIt,
    /// The data is erased by other means, such as a job or expiry.
    #[serde(alias = "ErasedSeparately")]
    ErasedOtherwise,
    /// The data is retained deliberately.
    #[serde(alias = "Retained")]
    KeptKnowingly,
}

/// Writes the name that the manual uses. Ledgers and digests have the serialized one.
impl std::fmt::Display for AcceptedBecause {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::NobodyInIt => "NoPersonalData",
            Self::ErasedOtherwise => "ErasedSeparately",
            Self::KeptKnowingly => "Retained",
        })
    }
}

/// Settings for the gateway, which receives privacy requests.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Gateway {
    /// Minimum and maximum number of gateway replicas. The gateway is autoscaled within this range based on its load.
    #[serde(default)]
    pub replicas: ReplicaRange,

    /// Ignored. The gateway and the desk accept only tokens with the audience `domicile.dev/NAMESPACE/WORKFLOW`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared_audience: Option<bool>,

    /// Settings for the gateway's Service, `WORKFLOW-gateway`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<HttpsService>,

    /// CPU and memory requests and limits for each gateway pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<Resources>,

    /// Tolerations for the gateway pods. They never override the residency policy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub tolerations: Vec<Toleration>,

    /// Name of the PriorityClass for the gateway pods, which determines their scheduling and preemption priority.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub priority_class_name: Option<String>,
}

/// Minimum and maximum number of replicas.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("self.min <= self.max").message("min is greater than max: increase max, or decrease min"))]
pub struct ReplicaRange {
    /// Minimum number of gateway replicas. With a single replica, no privacy requests are accepted while its node is down. Defaults to 2.
    #[serde(default = "default_gateway_min")]
    #[schemars(range(min = 1, max = 100))]
    pub min: i32,

    /// Maximum number of gateway replicas. Defaults to 6.
    #[serde(default = "default_gateway_max")]
    #[schemars(range(min = 1, max = 100))]
    pub max: i32,
}

impl Default for ReplicaRange {
    fn default() -> Self {
        Self {
            min: default_gateway_min(),
            max: default_gateway_max(),
        }
    }
}

fn default_gateway_min() -> i32 {
    2
}

fn default_gateway_max() -> i32 {
    6
}

/// Settings for the workers, which execute privacy requests against the targets.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Workers {
    /// Worker autoscaling mode. With `Enforce`, the operator scales each pool to the number of workers needed to meet the deadlines. With
    /// `Recommend`, it only reports that number in `status.pools`, and you or another autoscaler set the replicas. Defaults to `Enforce`.
    #[serde(default)]
    pub scaling: Scaling,

    /// Worker pools, one per region. Workers access only targets in their own region, so every region that has a target needs a pool, and
    /// the residency policy must permit `Worker` there.
    #[schemars(length(min = 1, max = 16))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["region".into()]))]
    pub pools: Vec<WorkerPool>,

    /// Settings for the ServiceAccount of the worker pods, which gives them a cloud identity for the targets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service_account: Option<ServiceAccountSettings>,

    /// Tolerations for the worker pods. They never override the residency policy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub tolerations: Vec<Toleration>,

    /// Name of the PriorityClass for the worker pods, which determines their scheduling and preemption priority.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub priority_class_name: Option<String>,
}

/// Worker autoscaling mode.
#[derive(JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Scaling {
    /// The operator sets the number of workers.
    #[default]
    Enforce,
    /// The operator only reports the recommended number of workers.
    Recommend,
}

/// The pool of workers in one region.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("!has(self.min) || self.min <= self.max").message(Message::Expression("'in pool ' + self.region + ', min is greater than max: increase max, or decrease min'".into())))]
pub struct WorkerPool {
    /// Name of the Region in which the workers run.
    #[schemars(
        length(min = 1, max = 63),
        regex(pattern = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$")
    )]
    pub region: String,

    /// Name of the Kubernetes cluster that runs the pool, if the ledger is in a multi-cluster store. Defaults to every cluster in that
    /// store's `spec.clusters` whose placement names the region.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(min = 1, max = 63),
        regex(pattern = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$")
    )]
    pub cluster: Option<String>,

    /// Minimum number of workers in this pool. With 0, the pool scales to zero while it is idle. Defaults to 1.
    #[serde(default = "default_pool_min")]
    #[schemars(range(min = 0, max = 1000))]
    pub min: i32,

    /// Maximum number of workers in this pool. The workflow's `DeadlinesFeasible` condition reports immediately if this is too few to meet
    /// the deadlines.
    #[schemars(range(min = 1, max = 1000))]
    pub max: i32,

    /// CPU and memory requests and limits for each worker pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<Resources>,
}

fn default_pool_min() -> i32 {
    1
}

/// Retention period for the records of closed privacy requests.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Retention {
    /// Number of months to keep the record of a closed privacy request (its dates, kind, outcome and evidence). Must be at least 24 if
    /// `spec.regimes` includes `us-ca-ccpa`. A keyed hash of each erased data subject's identifiers is kept indefinitely. Defaults to 24.
    #[serde(default = "default_closed_requests_months")]
    #[schemars(range(min = 1, max = 120))]
    pub closed_requests_months: i32,
}

impl Default for Retention {
    fn default() -> Self {
        Self {
            closed_requests_months: default_closed_requests_months(),
        }
    }
}

fn default_closed_requests_months() -> i32 {
    24
}

/// Observed state of the workflow. Contains counts and times, and no personal data.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RightsWorkflowStatus {
    /// Conditions of the workflow. `Ready`: the workflow matches its spec. `Reconciling`: the operator is applying the spec. `Stalled`:
    /// manual intervention is required. `Resident`: gateways, workers and the desk run in permitted regions. `Respected`: the locations of
    /// the running pods are still permitted after any edits to the residency policy or to Regions. `TargetsReady`: workers have checked
    /// the current rules, and no known problem
    /// prevents privacy requests from completing in a target. `RulesComplete`: the coverage scan found no omissions other than those in
    /// `spec.acceptedOmissions`. `Reviewed`: no privacy request is waiting for manual review. `KeysPresent`: the keys that decrypt open
    /// privacy requests are available. `DeadlinesFeasible`: all deadlines can be met without exceeding the `max` of any worker pool.
    /// `Scaled`: each region has the workers needed to meet the deadlines. `BacklogKnown`: the operator could read the backlog from the
    /// ledger. `Hardened`: only tokens with the workflow's own audience are accepted. `ClustersAgree`: the workflow is the same in all
    /// Kubernetes clusters of a multi-cluster ledger. `ErasuresVerified`: the last content scans were complete and found no erased data
    /// subject.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "conditions_schema")]
    pub conditions: Vec<Condition>,

    /// The `metadata.generation` that this status is based on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub observed_generation: Option<i64>,

    /// Status of the worker pool in each region.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["region".into()]))]
    pub pools: Vec<PoolStatus>,

    /// Summary of the open privacy requests, as of the last time that the operator read the ledger.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backlog: Option<Backlog>,

    /// The rules file that is in force for each target with `rulesFrom`, followed by its replacement until that is deployed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 128))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub rules_files: Vec<RulesFileStatus>,
}

/// An identifier that was renamed or removed.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FormerIdentifier {
    /// The name that the identifier had.
    #[schemars(length(min = 1, max = 32), regex(pattern = r"^[a-z][A-Za-z0-9]*$"))]
    pub name: String,

    /// The identifier's current name. If unset, you confirm that holds and opt-outs no longer apply by this identifier.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 32), regex(pattern = r"^[a-z][A-Za-z0-9]*$"))]
    pub renamed_to: Option<String>,
}

/// Status of the worker pool in one region.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PoolStatus {
    /// Name of the Region in which the pool runs.
    #[schemars(length(min = 1, max = 63))]
    pub region: String,

    /// Desired number of workers: the number needed to meet the deadlines, limited to the pool's `min` and `max`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub desired: Option<i32>,

    /// Number of workers needed to meet the deadlines, regardless of the pool's `min` and `max`. Unset if it is currently unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub needed: Option<i32>,

    /// Number of ready workers in the pool.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub ready: Option<i32>,

    /// Human-readable explanation of why the pool needs this number of workers. It is updated when the number changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1024))]
    pub reason: Option<String>,
}

/// Summary of the open requests.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Backlog {
    /// Number of open privacy requests.
    #[serde(default)]
    #[schemars(range(min = 0))]
    pub open: i64,

    /// Earliest legal deadline of any open privacy request. Unset if no request is open.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "date_time_schema")]
    pub nearest_deadline: Option<Time>,

    /// Number of open privacy requests that are projected to miss their legal deadline, even if every worker pool runs its maximum number
    /// of workers.
    #[serde(default)]
    #[schemars(range(min = 0))]
    pub projected_late: i64,
}
