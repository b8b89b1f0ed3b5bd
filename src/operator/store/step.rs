//! Defines the steps of which the reconciliation plan of a store consists. Each is a write to the
//! Kubernetes API, such as creating a pod or issuing a certificate.
//!
//! A step is plain, printable data. `plan` produces steps and `apply` executes them.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use kube::api::DynamicObject;
use serde_json::Value;
use std::fmt;

use super::app_secret::AppSecret;
use super::ca_rotation::agreement::CaDeclaration;
use super::child_kinds::ChildKind;
use super::connection_variants::VariantSecret;
use super::failover_events::FailoverEvent;
use super::violation_mark::ViolationMark;
use crate::common::ownership::OwnershipStep;
use domicile_api::names;

/// One write to the Kubernetes API.
#[derive(Clone, Debug)]
pub enum Step {
    /// Adds the finalizer, which blocks the store's deletion until its PVCs have been handled.
    AddFinalizer,
    /// Removes the finalizer.
    RemoveFinalizer,
    /// Maintains or ends the ownership of the store's objects.
    Ownership(OwnershipStep),
    /// Records the first primary and its term (election number) in the store status.
    RecordPrimary {
        /// The name of the instance.
        name: String,
        term: i64,
        /// The primary that was recorded when this step was planned.
        previous: Option<String>,
    },
    /// Creates the store's CA. The CAs that instances already trust remain in the bundle.
    CreateCa,
    /// Creates or imports the next CA and adds it to the CA bundle.
    AddNextCa {
        /// The earliest time at which the new CA may become active.
        switch_after: Timestamp,
    },
    /// Makes the next CA the active one.
    ActivateNextCa {
        /// The identifier of the next CA.
        next: String,
        /// The earliest time at which the previous CA may be retired.
        retire_after: Option<Timestamp>,
    },
    /// Removes the next CA from the CA bundle, because the shared Secret no longer holds it.
    RemoveNextCa,
    /// Reports the progress of a CA rotation to the store's other Kubernetes clusters.
    DeclareCaProgress(CaDeclaration),
    /// Removes the previous CAs from the CA bundle.
    RetireOldCas {
        /// The identifier of the active CA.
        active: String,
    },
    /// Writes the current CA bundle to an instance's TLS Secret, keeping its certificate.
    UpdateCaBundle { instance: String },
    /// Issues or renews an instance's certificate.
    IssueCertificate {
        instance: String,
        /// The DNS names of the certificate.
        names: Vec<String>,
    },
    /// Creates or updates the application Secret, keeping its password.
    WriteAppSecret(Box<AppSecret>),
    /// Creates or updates the connection Secret for pooler or external clients, with the
    /// application's password.
    WriteVariantSecret(Box<VariantSecret>),
    /// Creates or updates the Secret of a declared role (one in `spec.roles`), keeping its
    /// password.
    WriteRoleSecret(Box<AppSecret>),
    /// Copies the passwords of the declared roles to the Secret that the instances mount.
    SyncRolePasswords,
    /// Writes the Secret that gives the instances access to the bucket of the witness (a
    /// tie-breaking voter in primary elections).
    WriteWitnessSecret,
    /// Writes the Secret with the HTTP proxy's credentials.
    WriteProxySecret,
    /// Creates an object that must not exist yet.
    Create(ObjectKind, Box<Value>),
    /// Updates a child object to its desired state.
    Update(ChildKind, Box<DynamicObject>),
    /// Deletes an object.
    Delete {
        object: ObjectKind,
        name: String,
        /// A precondition that protects a recreated object of the same name.
        uid: String,
    },
    /// Annotates a PVC with the term in which it holds the primary's data.
    AnnotatePrimaryPvc {
        name: String,
        uid: String,
        term: i64,
    },
    /// Sets or clears the residency violation annotations of a PVC.
    AnnotateViolation {
        name: String,
        uid: String,
        /// The violation state to record, or `None` to clear it.
        mark: Option<ViolationMark>,
    },
    /// Removes the annotation that marks a PVC as that of a temporary standby (added for a node
    /// drain), because its instance has become a regular one.
    MakePvcPermanent { name: String, uid: String },
    /// Applies a merge patch to the labels and annotations of an object.
    PatchMetadata {
        object: ObjectKind,
        name: String,
        metadata: Box<Value>,
    },
    /// Changes the zone label of an unbound PVC.
    SetPvcZone {
        name: String,
        uid: String,
        /// The observed resource version. It is a precondition, because the PVC may have been bound
        /// since.
        resource_version: String,
        zone: String,
    },
    /// Deletes an unbound PVC so that it is recreated from the current spec.
    DeleteUnboundPvc {
        name: String,
        uid: String,
        /// The observed resource version. It is a precondition, because the PVC may have been bound
        /// since.
        resource_version: String,
    },
    /// Raises the storage request of a PVC.
    ExpandPvc {
        name: String,
        uid: String,
        /// The new size, as a Kubernetes quantity.
        size: String,
    },
    /// Deletes a pod that violates the residency policy, with a grace period of a few seconds.
    Fence {
        name: String,
        /// A precondition that protects a recreated pod of the same name.
        uid: String,
    },
    /// Emits a Kubernetes event.
    EmitEvent {
        /// The event reason, in `UpperCamelCase`.
        reason: &'static str,
        /// Whether the event type is `Warning` instead of `Normal`.
        warning: bool,
        /// The event message. It must not contain personal data.
        note: String,
    },
    /// Emits the event for a failover, at most once.
    EmitFailoverEvent(FailoverEvent),
    /// Removes an annotation from the store if it still has the given value.
    RemoveAnnotation {
        name: &'static str,
        /// The value that the operator has processed.
        value: String,
    },
    /// Removes the fields that a deleted instance reported from the store status.
    RemoveInstanceStatus { name: String },
}

/// The kind of object that a step creates or deletes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectKind {
    Pod,
    /// A PersistentVolumeClaim.
    Pvc,
    Secret,
    /// Any other child object of the store.
    Child(ChildKind),
}

impl Step {
    #[must_use]
    pub fn patch_metadata(
        object: ObjectKind,
        current: &kube::api::ObjectMeta,
        mut metadata: Value,
    ) -> Self {
        metadata["uid"] = current.uid.clone().into();
        Self::PatchMetadata {
            object,
            name: current.name.clone().unwrap_or_default(),
            metadata: Box::new(metadata),
        }
    }

    /// Returns the step that deletes an observed child object.
    #[must_use]
    pub fn delete_child(kind: ChildKind, object: &DynamicObject) -> Self {
        Self::Delete {
            object: ObjectKind::Child(kind),
            name: object.name_any(),
            uid: object.metadata.uid.clone().unwrap_or_default(),
        }
    }

    /// Returns the step that deletes this pod, with its UID as a precondition.
    #[must_use]
    pub fn delete_pod(pod: &Pod) -> Self {
        Self::Delete {
            object: ObjectKind::Pod,
            name: pod.name_any(),
            uid: pod.uid().unwrap_or_default(),
        }
    }

    /// Returns the step that deletes one of the store's Secrets.
    #[must_use]
    pub fn delete_secret(name: &str, uid: &str) -> Self {
        Self::Delete {
            object: ObjectKind::Secret,
            name: name.to_owned(),
            uid: uid.to_owned(),
        }
    }

    /// Returns whether the step affects only client access to `store`: declared roles, poolers,
    /// external Services and their Secrets. No other step depends on such a step.
    #[must_use]
    pub fn is_client_access_only(&self, store: &str) -> bool {
        let pooler = names::pooler(store);
        let is_access_object = |object: ObjectKind, name: &str| {
            let external = object == ObjectKind::Child(ChildKind::Service);
            name == pooler
                || name == names::pooler_peers(store)
                || external && name.ends_with(names::EXTERNAL)
        };
        match self {
            Self::WriteRoleSecret(_) | Self::SyncRolePasswords | Self::WriteVariantSecret(_) => {
                true
            }
            Self::IssueCertificate { instance, .. } | Self::UpdateCaBundle { instance } => {
                *instance == pooler
            }
            Self::Create(object, value) => is_access_object(
                *object,
                value["metadata"]["name"].as_str().unwrap_or_default(),
            ),
            Self::Update(kind, object) => {
                is_access_object(ObjectKind::Child(*kind), &object.name_any())
            }
            Self::Delete { object, name, .. } => is_access_object(*object, name),
            _ => false,
        }
    }
}

impl fmt::Display for ObjectKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Pod => f.write_str("Pod"),
            Self::Pvc => f.write_str("PVC"),
            Self::Secret => f.write_str("Secret"),
            Self::Child(kind) => write!(f, "{kind:?}"),
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AddFinalizer => write!(f, "add the finalizer"),
            Self::RemoveFinalizer => write!(f, "remove the finalizer"),
            Self::Ownership(step) => step.fmt(f),
            Self::RecordPrimary { name, term, .. } => {
                write!(f, "record {name} as the primary in term {term}")
            }
            Self::CreateCa => write!(f, "create the CA"),
            Self::AddNextCa { switch_after } => {
                write!(f, "add a new CA that becomes active after {switch_after}")
            }
            Self::ActivateNextCa { next, .. } => write!(f, "activate CA {next}"),
            Self::RemoveNextCa => write!(f, "remove the next CA"),
            Self::DeclareCaProgress(_) => write!(f, "report the CA to the other clusters"),
            Self::RetireOldCas { active } => {
                write!(f, "retire all CAs except {active}")
            }
            Self::UpdateCaBundle { instance } => write!(f, "update the CA bundle of {instance}"),
            Self::IssueCertificate { instance, .. } => {
                write!(f, "issue a certificate for {instance}")
            }
            Self::WriteAppSecret(_) => write!(f, "write the application Secret"),
            Self::WriteVariantSecret(secret) => {
                write!(f, "write the connection Secret for {}", secret.variant)
            }
            Self::WriteRoleSecret(secret) => {
                write!(f, "write the Secret of role {}", secret.username)
            }
            Self::WriteWitnessSecret => write!(f, "write the Secret for the witness bucket"),
            Self::WriteProxySecret => write!(f, "write the Secret for the HTTP proxy"),
            Self::SyncRolePasswords => write!(
                f,
                "write the Secret that passes role passwords to the instances"
            ),
            Self::Create(object, value) => {
                write!(
                    f,
                    "create {object} {}",
                    value["metadata"]["name"].as_str().unwrap_or_default()
                )
            }
            Self::Update(kind, object) => write!(f, "update {kind:?} {}", object.name_any()),
            Self::Delete { object, name, .. } => write!(f, "delete {object} {name}"),
            Self::Fence { name, .. } => write!(f, "fence instance {name}"),
            Self::AnnotatePrimaryPvc { name, term, .. } => {
                write!(
                    f,
                    "annotate PVC {name} as the primary's volume in term {term}"
                )
            }
            Self::AnnotateViolation { name, mark, .. } => match mark {
                Some(ViolationMark::Tolerated(since)) => {
                    write!(
                        f,
                        "annotate PVC {name} as a residency violation tolerated since {since}"
                    )
                }
                Some(ViolationMark::Evicting(since)) => {
                    write!(
                        f,
                        "annotate PVC {name} as a residency violation enforced since {since}"
                    )
                }
                None => write!(
                    f,
                    "remove the residency violation annotations from PVC {name}"
                ),
            },
            Self::MakePvcPermanent { name, .. } => {
                write!(f, "mark the temporary PVC {name} as permanent")
            }
            Self::PatchMetadata { name, .. } => {
                write!(f, "update the labels and annotations of {name}")
            }
            Self::SetPvcZone { name, zone, .. } => {
                write!(f, "move the unbound PVC {name} to zone {zone}")
            }
            Self::DeleteUnboundPvc { name, .. } => {
                write!(f, "delete the unbound PVC {name} in order to recreate it")
            }
            Self::ExpandPvc { name, size, .. } => write!(f, "expand PVC {name} to {size}"),
            Self::EmitEvent { reason, note, .. } => write!(f, "record event {reason}: {note}"),
            Self::EmitFailoverEvent(failover) => {
                write!(f, "record the failover event: {}", failover.note)
            }
            Self::RemoveAnnotation { name, .. } => write!(f, "remove the annotation {name}"),
            Self::RemoveInstanceStatus { name } => {
                write!(f, "remove instance {name} from the status")
            }
        }
    }
}
