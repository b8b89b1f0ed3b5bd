//! Waits until every request has finished or has a reason to wait, and consults the oracle.

use std::io::{Cursor, Read as _};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::Runner;
use crate::fixture::poll_until;
use crate::history::application::BILLING_DATABASE;
use crate::history::events::{Kind, Subject};
use crate::history::oracle::{Request, Violation, ViolationKind};

/// Longer than the minute after which a worker checks its rules and its held requests again.
const STUCK_AFTER: Duration = Duration::from_secs(90);

pub(super) fn stuck(request: &Request) -> Result<(), Violation> {
    let view = &request.view;
    let steps = view["steps"].as_array().into_iter().flatten();
    let reasons = [
        &view["state"],
        &view["waitingFor"],
        &view["heldUp"]["detail"],
    ];
    let reasons = reasons.into_iter().chain(steps.map(|step| &step["detail"]));
    let reasons = Vec::from_iter(reasons.filter_map(Value::as_str)).join("; ");
    ViolationKind::RequestStuck.of(&[request.subject], format!("{:?}: {reasons}", request.kind))
}

impl Runner {
    /// Returns whether the product reports a reason to wait that the history confirms.
    fn has_reason_to_wait(&self, request: &Request) -> bool {
        let view = &request.view;
        let mut steps = view["steps"].as_array().into_iter().flatten();
        let is_blocked = !view["heldUp"].is_null() || steps.any(|step| !step["heldUp"].is_null());
        let mut others = view["steps"]
            .as_array()
            .into_iter()
            .flatten()
            .filter(|step| step["target"] != self.manifest.target);
        let awaits_cutover = self.store.source.is_some()
            && others.clone().any(|step| step["operation"] != "resolve")
            && others.all(|step| !step["outcome"].is_null() || step["lastFailure"] == "legal-hold");
        awaits_cutover
            || waits_for_staff(request)
            || self.needs_remedy(request)
            || view["waitingFor"] == "hold" && self.may_be_held(request.subject)
            || !view["waitingFor"].is_null() && self.awaits_export(request)
            || is_blocked && self.has_uncovered_tables()
    }

    /// Returns whether the request is a deletion, and its data subject's access request is open. One with the
    /// same address or a mistyped ID counts too.
    fn awaits_export(&self, request: &Request) -> bool {
        let identifiers = request.body["identifiers"].as_object().unwrap();
        let may_be_same_person = |other: &Request| {
            let mut values = identifiers.iter();
            other.subject == request.subject
                || self.has_reused_address
                || values.any(|(name, value)| other.body["identifiers"][name] == *value)
        };
        request.kind == Kind::Deletion
            && self.oracle.requests.iter().any(|other| {
                other.kind == Kind::Access
                    && other.finished_at.is_none()
                    && may_be_same_person(other)
            })
    }

    /// Returns whether a hold is on the data subject, or on one who shares a row or an address.
    fn may_be_held(&self, subject: Subject) -> bool {
        let is_held = |other: &Subject| self.oracle.held.contains(other);
        let shared = self
            .data
            .rows
            .iter()
            .map(|row| &row.owners)
            .filter(|owners| owners.contains(&subject));
        is_held(&subject)
            || shared.flatten().any(is_held)
            || self.has_reused_address && !self.oracle.held.is_empty()
    }

    /// Reads a request's state, and downloads its export if that is ready.
    async fn refresh(&mut self, index: usize) -> Result<(), Violation> {
        let Request { id, subject, .. } = &self.oracle.requests[index];
        let (path, subject) = (format!("/v1/requests/{id}"), *subject);
        let response = self.call(&path, None).await;
        if response.status != 200 {
            return ViolationKind::RequestLost.of(&[subject], response.text);
        }
        let state = &response.body["state"];
        let was_ready = self.oracle.requests[index].view["state"] == "ready";
        if state == "ready" && !was_ready {
            let archive = self.call(&format!("{path}/archive"), None).await;
            self.oracle.requests[index].check_export(&self.data.rows, &unzip(&archive.bytes))?;
            self.post(&format!("{path}/close"), &json!({})).await;
        } else if state == "nobody-found" {
            self.oracle.requests[index].check_export(&self.data.rows, "")?;
        }
        let request = &mut self.oracle.requests[index];
        request.view = response.body;
        if !request.view["closedAt"].is_null() {
            request.finished_at.get_or_insert(self.now);
            if request.kind == Kind::Deletion && request.letter.is_none() {
                request.letter = Some(self.store.final_response(&request.id).await);
            }
        }
        Ok(())
    }

    /// Waits until the request has closed, or has a reason to wait.
    async fn settle(&mut self, index: usize, started: Instant) -> Result<(), Violation> {
        let mut result = Ok(());
        poll_until(async || {
            result = self.refresh(index).await;
            let request = &self.oracle.requests[index];
            let is_settled =
                !request.view["closedAt"].is_null() || self.has_reason_to_wait(request);
            if result.is_ok() && !is_settled && started.elapsed() > STUCK_AFTER {
                result = stuck(request);
            }
            is_settled || result.is_err()
        })
        .await;
        result
    }

    pub(super) async fn check(&mut self) -> Result<(), Violation> {
        let started = Instant::now();
        for index in 0..self.oracle.requests.len() {
            self.settle(index, started).await?;
        }
        // A deletion may have been excused by a later access request, which has finished since.
        for index in 0..self.oracle.requests.len() {
            let request = &self.oracle.requests[index];
            if request.finished_at.is_none() && !self.has_reason_to_wait(request) {
                self.settle(index, started).await?;
            }
        }
        let mut dump = self.store.dump("app").await;
        if self.data.has_billing {
            dump += &self.store.dump(BILLING_DATABASE).await;
        }
        self.oracle.check_dump(&self.data.rows, &dump)?;
        self.oracle.check_letters(&self.data.rows, &dump)?;
        self.read_accounts().await;
        self.check_lookups().await
    }

    async fn check_lookups(&mut self) -> Result<(), Violation> {
        for accounts in self.accounts.clone().chunks(50) {
            let subjects = accounts.iter();
            let subjects =
                subjects.flat_map(|a| [self.all_identifiers(a), json!({&self.manifest.id: a.id})]);
            let body = json!({"subjects": Vec::from_iter(subjects)});
            let lookup = self.post("/v1/lookups", &body).await;
            let results = lookup["results"].as_array().unwrap().chunks(2);
            for (account, results) in accounts.iter().zip(results) {
                self.oracle
                    .check_lookups(account.subject, [&results[0], &results[1]])?;
            }
        }
        Ok(())
    }
}

pub(super) fn waits_for_staff(request: &Request) -> bool {
    let view = &request.view;
    // A correction is in review from the start, but cannot be closed before its lookup.
    let first_step = &view["steps"][0];
    let is_resolving = first_step["operation"] == "resolve" && first_step["outcome"].is_null();
    view["state"] == "awaiting-approval" && view["waitingFor"] != "resolution"
        || view["state"] == "in-review"
            && view["heldUp"].is_null()
            && request.kind != Kind::OptOut
            && !is_resolving
}

/// Returns the contents of all files in a ZIP archive.
fn unzip(bytes: &[u8]) -> String {
    let mut archive = zip::ZipArchive::new(Cursor::new(bytes)).unwrap();
    let mut text = String::new();
    for index in 0..archive.len() {
        let mut file = archive.by_index(index).unwrap();
        file.read_to_string(&mut text).unwrap();
    }
    text
}
