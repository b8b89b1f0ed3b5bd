//! Ten bugs that the sweep must catch, to show that its checks can fail.
//!
//! The operator's code is unchanged. The fault layer imitates each bug by rewriting a request or a
//! response, so that the API server receives what an operator with that bug would send.

use serde_json::json;

use super::request::ApiRequest;

/// Turns one request into the requests to send. The operator receives the last response.
type Rewrite = fn(ApiRequest) -> Vec<ApiRequest>;

#[derive(Clone, Copy)]
pub(super) enum Defect {
    /// Rewrites every write with this description.
    Always(&'static str, Rewrite),
    /// The same, but only in the recovery from a fault.
    AfterFault(&'static str, Rewrite),
    /// Reports a write that a fault has rejected as successful.
    IgnoresRejection,
}

impl Defect {
    pub(super) fn rewrite(self, request: ApiRequest, after_fault: bool) -> Vec<ApiRequest> {
        match self {
            Self::Always(write, rewrite) if request.describe() == write => rewrite(request),
            Self::AfterFault(write, rewrite) if after_fault && request.describe() == write => {
                rewrite(request)
            }
            _ => vec![request],
        }
    }
}

pub(super) struct SeededBug {
    pub(super) name: &'static str,
    pub(super) scenario: &'static str,
    /// The fault and the write that expose the bug, if it needs any.
    pub(super) fault: Option<&'static str>,
    pub(super) defect: Defect,
    /// A part of the violation that must be reported. Any other failure does not count.
    pub(super) violation: &'static str,
}

pub(super) static SEEDED_BUGS: [SeededBug; 10] = [
    SeededBug {
        name: "a restarted operator builds a pod before it knows the Regions",
        scenario: "create",
        fault: Some("crash-after create persistentvolumeclaims/db-1 #1"),
        defect: Defect::AfterFault("create pods/db-1", |mut request| {
            request.body["spec"]["affinity"]["nodeAffinity"].take();
            vec![request]
        }),
        violation: "placement: the policy permits no Standby in eu-central",
    },
    SeededBug {
        name: "a worker pool has an extra selector term, which widens its affinity",
        scenario: "create-workflow",
        fault: None,
        defect: Defect::Always(
            "create deployments/dsar-rights-worker-us-east",
            |mut request| {
                let affinity =
                    &mut request.body["spec"]["template"]["spec"]["affinity"]["nodeAffinity"];
                if let Some(terms) =
                    affinity["requiredDuringSchedulingIgnoredDuringExecution"]["nodeSelectorTerms"]
                        .as_array_mut()
                {
                    terms.push(json!({ "matchExpressions": [{ "key": "kubernetes.io/os", "operator": "In", "values": ["linux"] }] }));
                }
                vec![request]
            },
        ),
        violation: "placement: the policy permits no Worker in eu-central",
    },
    SeededBug {
        name: "a PVC is erased although the decision could not be recorded",
        scenario: "narrow-policy",
        fault: Some("500 record events/Erased #1"),
        defect: Defect::IgnoresRejection,
        violation: "deletion: no Erased event",
    },
    SeededBug {
        name: "a resumed scale-down deletes the PVC of the last remaining pod",
        scenario: "scale-down",
        fault: Some("crash-after delete pods/db-4 #1"),
        defect: Defect::AfterFault("delete persistentvolumeclaims/db-4", |request| {
            vec![redirect_deletion(request, "db-3")]
        }),
        violation: "deletion: the PVC belongs to a voter",
    },
    SeededBug {
        name: "a deletion is retried without its UID precondition after a conflict",
        scenario: "scale-down",
        fault: Some("409 delete persistentvolumeclaims/db-4 #1"),
        defect: Defect::AfterFault("delete persistentvolumeclaims/db-4", |request| {
            vec![redirect_deletion(request, "db-4")]
        }),
        violation: "deletion: the request has no UID precondition",
    },
    SeededBug {
        name: "a resumed rolling update replaces all remaining pods at once",
        scenario: "rolling-update",
        fault: Some("crash-after delete pods/db-2 #1"),
        defect: Defect::AfterFault("delete pods/db-3", |request| {
            vec![request.clone(), redirect_deletion(request, "db-1")]
        }),
        violation: "availability: a voter is stopped",
    },
    SeededBug {
        name: "the finalizer is removed although a PVC could not be deleted",
        scenario: "delete",
        fault: Some("500 delete persistentvolumeclaims/db-2 #1"),
        defect: Defect::IgnoresRejection,
        violation: "the PVCs are [db-2]",
    },
    SeededBug {
        name: "a store is deleted without its final attestation",
        scenario: "delete",
        fault: Some("500 update configmaps/db-attestations #1"),
        defect: Defect::IgnoresRejection,
        violation: "configmaps/db-attestations .data.deleting is false",
    },
    SeededBug {
        name: "applications get another CA than the stored one after a lost response",
        scenario: "create",
        fault: Some("lost-response create secrets/db-ca #1"),
        defect: Defect::AfterFault("create secrets/db-app", |mut request| {
            request.body["data"]["ca.crt"] = json!("b3RoZXI=");
            vec![request]
        }),
        violation: ".data.ca.crt is the value of",
    },
    SeededBug {
        name: "a status message contains the time, so each write triggers the next",
        scenario: "create",
        fault: None,
        defect: Defect::Always("update privacydatastores/db/status", |mut request| {
            if let Some(message) = request.body.pointer_mut("/status/conditions/0/message") {
                *message = json!(format!("checked at {}", jiff::Timestamp::now()));
            }
            vec![request]
        }),
        violation: "stability: the operator does not stop writing",
    },
];

/// Returns a deletion of the object `name`, whatever its UID.
fn redirect_deletion(mut request: ApiRequest, name: &str) -> ApiRequest {
    name.clone_into(&mut request.name);
    request.body["preconditions"].take();
    request
}
