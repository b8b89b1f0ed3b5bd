//! Submits requests as data subjects would, and reviews them as staff would.

use serde_json::{Value, json};

use super::Runner;
use super::check::waits_for_staff;
use crate::history::application::Account;
use crate::history::events::{Approval, Given, Kind, Subject};
use crate::history::oracle::{Request, Violation, ViolationKind};

impl Runner {
    pub(super) async fn submit(
        &mut self,
        kind: Kind,
        account: &Account,
        given: Given,
        approval: Approval,
    ) -> Result<bool, Violation> {
        let id = self.submit_for_id(kind, account, given, approval).await?;
        Ok(id.is_some())
    }

    /// Returns the request's ID, or `None` if the identifiers cannot be given in this way.
    pub(super) async fn submit_for_id(
        &mut self,
        kind: Kind,
        account: &Account,
        given: Given,
        approval: Approval,
    ) -> Result<Option<String>, Violation> {
        let (id, email, subject) = (&self.manifest.id, &account.email, account.subject);
        let identifiers = match given {
            Given::Id => json!({id: account.id}),
            Given::Address => json!({"email": email}),
            Given::AddressAndId => json!({"email": email, id: account.id}),
            Given::CapitalizedAddress => json!({"email": email[..1].to_uppercase() + &email[1..]}),
            Given::AddressAndIdOf(other) => match self.account(other) {
                Some(other) => json!({"email": email, id: other.id}),
                None => return Ok(None),
            },
            Given::FormattedPhone if !self.manifest.has_phone_rule => return Ok(None),
            Given::FormattedPhone => json!({"phone": account.formatted_phone()}),
        };
        let purpose = match given {
            Given::FormattedPhone => "marketing",
            _ => "sale",
        };
        let mut body = match kind {
            Kind::Deletion => json!({"kind": "deletion"}),
            Kind::Access => json!({"kind": "access"}),
            Kind::Correction => json!({"kind": "correction"}),
            Kind::OptOut => json!({"kind": "opt-out", "purposes": [purpose]}),
        };
        body["identifiers"] = identifiers;
        body["needsApproval"] = json!(approval == Approval::Needed);
        let mut response = self.call("/v1/requests", Some(&body)).await;
        // Without a lookup, the gateway may ask for the identifiers that the rules use.
        if response.status == 422 && !self.manifest.has_lookup {
            body["identifiers"] = self.all_identifiers(account);
            response = self.call("/v1/requests", Some(&body)).await;
        }
        if response.status >= 300 {
            return ViolationKind::RequestRejected.of(&[subject], &response.body["detail"]);
        }
        if kind == Kind::OptOut {
            self.oracle.opt_outs.insert((subject, purpose));
        }
        let request = Request::new(response.id(), kind, subject, body);
        self.oracle.record(request, &self.data.rows);
        Ok(Some(response.id()))
    }

    /// Submits requests in one batch, as an import does, and returns their IDs.
    async fn submit_bulk(
        &mut self,
        subject: Subject,
        bodies: &[Value],
    ) -> Result<Vec<String>, Violation> {
        let rows: Vec<_> = bodies
            .iter()
            .enumerate()
            .map(|(row, body)| json!({"request": body, "idempotencyKey": format!("{}/{row}", self.now)}))
            .collect();
        let response = self
            .post("/v1/requests/bulk", &json!({"requests": rows}))
            .await;
        let results = response["results"].as_array().unwrap();
        results
            .iter()
            .map(|result| match result["id"].as_str() {
                Some(id) => Ok(id.to_owned()),
                None => ViolationKind::RequestRejected.of(&[subject], &result["problem"]),
            })
            .collect()
    }

    pub(super) async fn submit_deletion_and_access(
        &mut self,
        account: &Account,
    ) -> Result<(), Violation> {
        let identifiers = self.all_identifiers(account);
        let bodies =
            ["deletion", "access"].map(|kind| json!({"kind": kind, "identifiers": identifiers}));
        let ids = self.submit_bulk(account.subject, &bodies).await?;
        // The access request is recorded first, because it has a right to the data.
        for (row, kind) in [(1, Kind::Access), (0, Kind::Deletion)] {
            let request =
                Request::new(ids[row].clone(), kind, account.subject, bodies[row].clone());
            self.oracle.record(request, &self.data.rows);
        }
        Ok(())
    }

    /// Returns whether the data subject had a deletion that has yet to erase, and whose identifiers still have
    /// their names.
    pub(super) async fn repeat_deletion(&mut self, subject: Subject) -> Result<bool, Violation> {
        let is_open = |request: &&Request| {
            request.kind == Kind::Deletion
                && request.subject == subject
                && request.finished_at.is_none()
                && request.body["identifiers"].get(&self.manifest.id).is_some()
        };
        let Some(original) = self.oracle.requests.iter().rfind(is_open) else {
            return Ok(false);
        };
        let mut steps = original.view["steps"].as_array().into_iter().flatten();
        if steps.any(|step| step["operation"] != "resolve" && !step["outcome"].is_null()) {
            // The data subject may have a new account by now, which needs a request of its own.
            return Ok(false);
        }
        let mut body = original.body.clone();
        let address = &mut body["identifiers"]["email"];
        *address = json!(address.as_str().unwrap().to_uppercase());
        let id = self.submit_bulk(subject, &[body]).await?.remove(0);
        if self.oracle.requests.iter().all(|request| request.id != id) {
            return ViolationKind::RequestDuplicated.of(&[subject], id);
        }
        Ok(true)
    }

    /// Returns whether any request was waiting for staff.
    pub(super) async fn review(&mut self) -> bool {
        let waiting = self.oracle.requests.iter().filter(|r| waits_for_staff(r));
        let waiting =
            Vec::from_iter(waiting.map(|r| (r.id.clone(), r.kind, r.subject, r.view.clone())));
        for (id, kind, subject, view) in &waiting {
            let path = |action| format!("/v1/requests/{id}/{action}");
            if view["state"] == "in-review" {
                let body = match kind {
                    Kind::Correction => json!({"outcome": "done"}),
                    _ => json!({}),
                };
                let closed = self.call(&path("close"), Some(&body)).await;
                if closed.status >= 300 {
                    // A worker may have reopened the request since its view was read, for a rule that was added.
                    let current = self.call(&format!("/v1/requests/{id}"), None).await;
                    assert_ne!(current.body, *view, "close: {}", closed.text);
                    assert_eq!(closed.status, 409, "close: {}", closed.text);
                }
            } else if view["steps"][0]["evidence"]["awaitsSelection"] == true {
                let revealed = self.post(&path("reveal"), &json!({})).await;
                let own_id = self.account_ids.get(subject).map(|id| json!(id));
                let is_own = |candidate: &Value| {
                    let mut values = candidate.as_object().unwrap().values();
                    values.any(|value| Some(value) == own_id.as_ref())
                };
                let candidates = (1..).zip(revealed["candidates"].as_array().into_iter().flatten());
                let own: Vec<u32> = candidates
                    .filter(|(_, c)| is_own(c))
                    .map(|(n, _)| n)
                    .collect();
                self.post(&path("accounts"), &json!({"accounts": own}))
                    .await;
            } else {
                self.post(&path("approve"), &json!({})).await;
            }
        }
        !waiting.is_empty()
    }
}
