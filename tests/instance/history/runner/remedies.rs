//! Follows the manual where the product cannot know the answer, and asks. A question counts only if the
//! history gave a reason for it. The oracle checks the results like any others.

use serde_json::json;

use super::Runner;
use crate::history::events::{Approval, Given};
use crate::history::oracle::{Request, Violation};

impl Runner {
    pub(super) fn needs_remedy(&self, request: &Request) -> bool {
        self.selects_several_accounts(request) || self.find_late_rule(request).is_some()
    }

    /// Returns whether the request's address has become another person's since its lookup.
    fn selects_several_accounts(&self, request: &Request) -> bool {
        let mut steps = request.view["steps"].as_array().into_iter().flatten();
        self.has_reused_address
            && steps.any(|step| {
                let detail = step["detail"].as_str().unwrap_or_default();
                step["outcome"].is_null() && detail.contains("select several accounts")
            })
    }

    /// Returns the omission for a rule that may have followed an erasure whose claim was lost.
    fn find_late_rule(&self, request: &Request) -> Option<String> {
        let detail = request.view["heldUp"]["detail"].as_str()?;
        let tables = self.manifest.covered_tables.iter();
        let mut omissions = tables.map(|table| format!("unlinked rows of {table}"));
        omissions.find(|name| self.may_have_lost_claims && detail.contains(name))
    }

    /// Returns whether any request needed a remedy.
    pub(super) async fn apply_remedies(&mut self) -> Result<bool, Violation> {
        let requests = self.oracle.requests.iter();
        let ambiguous = requests.filter(|request| self.selects_several_accounts(request));
        let ambiguous = Vec::from_iter(ambiguous.map(|r| (r.id.clone(), r.kind, r.subject)));
        for (id, kind, subject) in &ambiguous {
            let Some(account) = self.account(*subject) else {
                continue;
            };
            let replacement = self
                .submit_for_id(*kind, &account, Given::Id, Approval::NotNeeded)
                .await?;
            let body = json!({"replacement": replacement});
            self.post(&format!("/v1/requests/{id}/supersede"), &body)
                .await;
            self.oracle.requests.retain(|request| request.id != *id);
        }

        let requests = self.oracle.requests.iter();
        let mut omissions = Vec::from_iter(requests.filter_map(|r| self.find_late_rule(r)));
        if omissions.is_empty() {
            return Ok(!ambiguous.is_empty());
        }
        omissions.sort();
        omissions.dedup();
        // No row is erased by hand, so the oracle still finds a rule that really came too late.
        self.manifest.accepted = omissions;
        self.apply_workflow().await;
        // Without that excuse, the check waits until the requests have closed.
        self.may_have_lost_claims = false;
        Box::pin(self.check()).await?;
        self.may_have_lost_claims = true;
        self.manifest.accepted.clear();
        self.apply_workflow().await;
        Ok(true)
    }
}
