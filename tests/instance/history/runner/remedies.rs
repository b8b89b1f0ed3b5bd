//! Follows the manual where the product cannot know the answer, and asks. A question counts only if the
//! history gave a reason for it. The oracle checks the results like any others.

use serde_json::json;

use super::Runner;
use crate::history::events::{Approval, Given};
use crate::history::oracle::{Request, Violation};

impl Runner {
    pub(super) fn needs_remedy(&self, request: &Request) -> bool {
        self.selects_several_accounts(request) || !self.find_late_rules(request).is_empty()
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

    /// Returns the omissions for rules that followed the request's erasure, or one whose claim may be lost.
    fn find_late_rules(&self, request: &Request) -> Vec<String> {
        let may_have_erased =
            self.may_have_lost_claims || self.erased_before_rules.contains(&request.subject);
        if !may_have_erased || !self.manifest.accepted.is_empty() || request.finished_at.is_some() {
            return Vec::new();
        }
        let steps = request.view["steps"].as_array().into_iter().flatten();
        // An acceptance names the current target, which answers for its former names.
        let steps = steps.filter(|step| step["target"] == self.manifest.target);
        let omissions = steps.flat_map(|step| step["omissions"].as_array().into_iter().flatten());
        let names = omissions.filter_map(|omission| omission["about"].as_str());
        let late = names.filter(|name| name.starts_with("unlinked rows of "));
        late.map(str::to_owned).collect()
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
        let mut omissions = Vec::from_iter(requests.flat_map(|r| self.find_late_rules(r)));
        if omissions.is_empty() {
            return Ok(!ambiguous.is_empty());
        }
        omissions.sort();
        omissions.dedup();
        // No row is erased by hand, so the oracle still finds a rule that really came too late.
        self.manifest.accepted = omissions;
        self.apply_workflow().await;
        Box::pin(self.check()).await?;
        self.manifest.accepted.clear();
        self.apply_workflow().await;
        Ok(true)
    }
}
