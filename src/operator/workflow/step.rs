//! Defines `Step`: one write to the Kubernetes API in the operator's plan for a workflow. Steps are
//! plain, printable data. `plan` produces them and `apply` executes them.
//!
//! `epochs` are the days that daily keys belong to.

use jiff::Timestamp;
use jiff::civil::Date;
use kube::ResourceExt;
use kube::api::DynamicObject;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use super::child_kinds::ChildKind;
use super::clusters::Withdrawal;
use super::ledger_identity::LedgerRecord;
use crate::common::certificates::CertificateUsage;
use crate::common::metadata::{DESK, GATEWAY};
use crate::common::ownership::OwnershipStep;
use domicile_api::PrivacyDataStore;
use domicile_api::names::rights as names;
use domicile_api::privacy_data_store::RightsAccess;
use domicile_coordination::workflow::{RevisionBounds, WorkflowDeclaration};

/// One write to the cluster.
#[derive(Clone, Debug)]
pub enum Step {
    /// Adds the finalizer that blocks deletion while requests are open.
    AddFinalizer,
    RemoveFinalizer,
    /// Maintains or ends the ownership of the workflow's objects.
    Ownership(OwnershipStep),
    /// Requests database privileges for the workflow, by writing `access` to the status of the
    /// store with this name and UID.
    GrantAccess {
        store: String,
        uid: String,
        access: Box<RightsAccess>,
    },
    /// Removes the workflow's access request from a store's status.
    WithdrawAccess {
        store: String,
        uid: String,
    },
    /// Declares the workflow to the other Kubernetes clusters of the ledger's `store`.
    Declare {
        store: Arc<PrivacyDataStore>,
        declaration: Box<WorkflowDeclaration>,
        bounds: RevisionBounds,
    },
    /// Removes that declaration.
    Withdraw {
        store: Arc<PrivacyDataStore>,
        withdrawal: Withdrawal,
    },
    /// Creates the keys Secret, which must not exist yet.
    CreateKeys {
        /// The days that get a key.
        epochs: BTreeSet<Date>,
        /// The accepted loss, if the new keys replace lost ones.
        accepted: Option<AcceptedKeyLoss>,
    },
    /// Replaces lost keys and keeps the valid ones.
    ReplaceLostKeys {
        /// The names of the corrupt keys to remove.
        damaged: BTreeSet<String>,
        /// The days that get a new key.
        epochs: BTreeSet<Date>,
        accepted: AcceptedKeyLoss,
        /// The resource version of the Secret at planning time.
        version: String,
    },
    /// Adds daily keys.
    AddDailyKeys {
        epochs: BTreeSet<Date>,
        /// The resource version of the Secret at planning time.
        version: String,
    },
    /// Destroys the keys of days on which no open request was submitted.
    DestroyDailyKeys {
        epochs: BTreeSet<Date>,
        /// The resource version of the Secret at planning time.
        version: String,
    },
    /// Rotates the desk's cookie keys to exactly these days, keeping the existing keys among them.
    RenewCookieKeys {
        epochs: BTreeSet<Date>,
    },
    /// Writes the Secret with the HTTP proxy's credentials.
    WriteProxySecret,
    /// Issues or renews a certificate.
    IssueCertificate(DesiredCertificate),
    /// Updates the CA bundle in a certificate Secret and keeps the certificate.
    UpdateCaBundle(DesiredCertificate),
    /// Creates a child object, which must not exist yet.
    Create(ChildKind, Box<Value>),
    /// Updates a child object to its desired state.
    Update(ChildKind, Box<DynamicObject>),
    /// Deletes an object, with its UID as a precondition.
    Delete {
        object: ObjectKind,
        name: String,
        uid: String,
    },
    /// Deletes a pod that violates residency, with a grace period of a few seconds and its UID as a
    /// precondition.
    Fence {
        name: String,
        uid: String,
    },
    /// Labels a worker pod as unstarted and deletes it, with its UID as a precondition.
    ReplaceWorker {
        name: String,
        uid: String,
    },
    /// Creates the ClusterRoleBinding that lets a component authenticate tokens and authorize
    /// users.
    CreateBinding(Frontend),
    /// Deletes a component's ClusterRoleBinding.
    DeleteBinding {
        component: Frontend,
        /// The UID of the binding.
        uid: String,
    },
    /// Removes an annotation that has been handled.
    RemoveAnnotation {
        name: &'static str,
        /// The handled value. A different value is a new request and is not removed.
        value: String,
    },
    /// Records on the keys Secret in which ledger the workflow stores its data.
    RecordLedger(LedgerRecord),
    /// Records a warning event.
    EmitEvent {
        reason: &'static str,
        /// The event message. It must not contain personal data.
        note: String,
    },
}

/// A component that serves users, and calls the API server to authenticate and authorize them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Frontend {
    Gateway,
    Desk,
}

impl Frontend {
    #[must_use]
    pub fn service_account_name(self, workflow: &str) -> String {
        match self {
            Self::Gateway => names::gateway(workflow),
            Self::Desk => names::desk(workflow),
        }
    }

    /// Returns the name of the component's ClusterRoleBinding.
    #[must_use]
    pub fn binding_name(self, namespace: &str, workflow: &str) -> String {
        match self {
            Self::Gateway => names::gateway_binding(namespace, workflow),
            Self::Desk => names::desk_binding(namespace, workflow),
        }
    }

    /// Returns the value of the component label.
    #[must_use]
    pub fn label_value(self) -> &'static str {
        match self {
            Self::Gateway => GATEWAY,
            Self::Desk => DESK,
        }
    }
}

/// An administrator's acceptance of a key loss, which is stored with the new keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AcceptedKeyLoss {
    pub confirmation_code: String,
    /// All requests submitted before this time are unreadable.
    pub lost_at: Option<Timestamp>,
    /// Requests encrypted with the key of one of these days are unreadable if they were submitted
    /// before the associated time.
    pub lost_days: BTreeMap<Date, Timestamp>,
}

/// A certificate that the workflow needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DesiredCertificate {
    /// The name of the Secret that holds the certificate.
    pub secret: String,
    /// The store whose CA signs the certificate.
    pub store: String,
    pub common_name: String,
    /// The subject alternative names, sorted.
    pub dns_names: Vec<String>,
    pub purpose: CertificateUsage,
}

/// The kind of object that a step deletes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectKind {
    Secret,
    Child(ChildKind),
}

fn format_days(days: &BTreeSet<Date>) -> String {
    let days: Vec<String> = days.iter().map(ToString::to_string).collect();
    days.join(", ")
}

impl Step {
    #[must_use]
    pub fn changes_keys(&self) -> bool {
        matches!(
            self,
            Self::CreateKeys { .. }
                | Self::ReplaceLostKeys { .. }
                | Self::AddDailyKeys { .. }
                | Self::DestroyDailyKeys { .. }
                | Self::RenewCookieKeys { .. }
        )
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AddFinalizer => write!(f, "add the finalizer"),
            Self::RemoveFinalizer => write!(f, "remove the finalizer"),
            Self::Ownership(step) => step.fmt(f),
            Self::GrantAccess { store, .. } => {
                write!(f, "request database access in the status of store {store}")
            }
            Self::WithdrawAccess { store, .. } => {
                write!(
                    f,
                    "remove the database access request from the status of store {store}"
                )
            }
            Self::Declare { .. } => write!(f, "declare the workflow to the other clusters"),
            Self::Withdraw { .. } => write!(f, "report the deletion to the other clusters"),
            Self::CreateKeys { .. } => write!(f, "create the encryption keys"),
            Self::ReplaceLostKeys { .. } => write!(f, "replace the lost encryption keys"),
            Self::AddDailyKeys { epochs, .. } => {
                write!(f, "add the encryption keys for {}", format_days(epochs))
            }
            Self::DestroyDailyKeys { epochs, .. } => {
                write!(f, "destroy the encryption keys for {}", format_days(epochs))
            }
            Self::WriteProxySecret => write!(f, "write the Secret for the HTTP proxy"),
            Self::RenewCookieKeys { epochs } => {
                write!(
                    f,
                    "renew the desk's cookie keys for {}",
                    format_days(epochs)
                )
            }
            Self::IssueCertificate(c) => {
                write!(
                    f,
                    "issue a certificate for {} from the CA of store {}",
                    c.common_name, c.store
                )
            }
            Self::UpdateCaBundle(c) => write!(
                f,
                "update the CA bundle of store {} in Secret {}",
                c.store, c.secret
            ),
            Self::Create(kind, value) => write!(
                f,
                "create {kind:?} {}",
                value["metadata"]["name"].as_str().unwrap_or_default()
            ),
            Self::Update(kind, object) => write!(f, "update {kind:?} {}", object.name_any()),
            Self::Delete { object, name, .. } => match object {
                ObjectKind::Secret => write!(f, "delete Secret {name}"),
                ObjectKind::Child(kind) => write!(f, "delete {kind:?} {name}"),
            },
            Self::Fence { name, .. } => write!(f, "fence pod {name}"),
            Self::ReplaceWorker { name, .. } => write!(f, "replace worker {name}"),
            Self::CreateBinding(component) => write!(
                f,
                "create the {}'s ClusterRoleBinding",
                component.label_value()
            ),
            Self::DeleteBinding { component, .. } => {
                write!(
                    f,
                    "delete the {}'s ClusterRoleBinding",
                    component.label_value()
                )
            }
            Self::RemoveAnnotation { name, .. } => write!(f, "remove the annotation {name}"),
            Self::RecordLedger(_) => write!(f, "record the ledger on the keys Secret"),
            Self::EmitEvent { reason, note } => write!(f, "record event {reason}: {note}"),
        }
    }
}
