//! Computes the `Hardened` condition of a store: whether a known vulnerability, or something that
//! is kept for compatibility, weakens its access boundaries.
//!
//! The condition does not affect `Ready`, because the store works.

use super::recorded_status::instance_status;
use super::remote_clusters;
use crate::common::effective_policy::{Problem, summarize_problems};
use domicile_api::PrivacyDataStore;
use domicile_api::conditions::{ConditionDraft, HARDENED, reasons};
use domicile_api::pooling::PgBouncerVersion;
use domicile_api::privacy_data_store::HbaMethod;

/// A mistyped name in a restricting rule admits the clients that the rule should stop.
fn find_unknown_hba_name(store: &PrivacyDataStore) -> Option<Problem> {
    let spec = &store.spec;
    let is_role = |name: &String| {
        *name == spec.database.owner || spec.roles.iter().any(|role| role.name == *name)
    };
    let is_database = |name: &String| {
        *name == spec.database.name
            || name == "postgres"
            || spec.databases.iter().any(|d| d.name == *name)
    };
    let mut rules = spec
        .postgres
        .hba
        .iter()
        .filter(|rule| rule.method != HbaMethod::Password);
    let name = rules.find_map(|rule| {
        rule.roles
            .iter()
            .find(|name| !is_role(name))
            .or(rule.databases.iter().find(|name| !is_database(name)))
    })?;
    Some(Problem::new(
        reasons::UNSAFE_PRIVILEGES,
        format!(
            "spec.postgres.hba restricts {name}, which the spec does not declare: correct the name, or declare it"
        ),
    ))
}

/// Returns the condition, or `None` to keep the recorded one while a new `primary` has not checked
/// the database yet.
#[must_use]
pub fn condition(store: &PrivacyDataStore, primary: &str) -> Option<ConditionDraft> {
    let mut problems = Vec::new();
    let instances = store.status.iter().flat_map(|status| &status.instances);
    let versions = instances.filter_map(|i| PgBouncerVersion::parse(i.pooler_version.as_ref()?));
    let oldest = versions.min();
    if let Some((version, flaws)) = oldest.and_then(|v| Some((v, v.vulnerabilities()?))) {
        problems.push(Problem {
            reason: reasons::POOLER_VULNERABLE,
            message: format!(
                "a pooler runs PgBouncer {version}, in which {flaws}, unless the image has backported fixes: set spec.pooler.image to \
                 an image with PgBouncer {} or later",
                PgBouncerVersion::PATCHED
            ),
        });
    }
    let findings = instance_status(store, primary).and_then(|i| i.security_findings.as_ref());
    problems.extend(
        findings
            .into_iter()
            .flatten()
            .map(|message| Problem::new(reasons::UNSAFE_PRIVILEGES, message.clone())),
    );
    if store.spec.pooler.is_some()
        && store
            .spec
            .postgres
            .hba
            .iter()
            .any(|rule| rule.address.is_some())
    {
        let message = "spec.postgres.hba restricts addresses, but clients of the pooler have the pooler's address: restrict those with a \
                       NetworkPolicy instead";
        problems.push(Problem::new(reasons::UNSAFE_PRIVILEGES, message.to_owned()));
    }
    problems.extend(find_unknown_hba_name(store));
    if store.spec.database.owner.starts_with("domicile_") {
        problems.push(Problem {
            reason: reasons::RESERVED_NAME,
            message: "spec.database.owner starts with domicile_, like the roles to which Domicile grants privileges: move the data to a \
                store with another owner"
                .to_owned(),
        });
    }
    let unknown = |message| Some(ConditionDraft::unknown(HARDENED, reasons::UNKNOWN, message));
    if !problems.is_empty() {
        let (reason, message) = summarize_problems(&problems);
        Some(ConditionDraft::new(HARDENED, false, reason, message))
    } else if remote_clusters::is_remote(store, primary) {
        unknown("the primary checks the database: see this condition in the primary's cluster")
    } else if store.spec.pooler.is_some() && oldest.is_none() {
        unknown("no pooler has reported its PgBouncer version")
    } else {
        let message = "no known vulnerability or privilege weakens the store's access boundaries";
        findings.map(|_| ConditionDraft::new(HARDENED, true, reasons::AS_SPECIFIED, message))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn reason(owner: &str, mut reports: Value) -> Option<&'static str> {
        reports["name"] = json!("s-1");
        let store = serde_json::from_value(json!({
            "metadata": { "name": "s" },
            "spec": { "residencyPolicyRef": { "name": "p" }, "storage": { "size": "1Gi" }, "placement": [],
                      "database": { "owner": owner }, "pooler": { "image": "i" } },
            "status": { "instances": [reports] },
        }));
        condition(&store.unwrap(), "s-1").map(|condition| condition.reason)
    }

    #[test]
    fn reports_vulnerable_pooler_writable_journal_and_reserved_owner() {
        let with = |version: &str, findings: &[&str]| json!({ "poolerVersion": version, "securityFindings": findings });
        assert_eq!(
            reason("app", with("1.26.1", &[])),
            Some(reasons::AS_SPECIFIED)
        );
        assert_eq!(
            reason("app", with("1.26.0", &[])),
            Some(reasons::POOLER_VULNERABLE)
        );
        assert_eq!(
            reason("app", with("1.27.0", &["a grant"])),
            Some(reasons::UNSAFE_PRIVILEGES)
        );
        assert_eq!(
            reason("domicile_app", with("1.26.1", &[])),
            Some(reasons::RESERVED_NAME)
        );
        assert_eq!(
            reason("app", json!({ "securityFindings": [] })),
            Some(reasons::UNKNOWN)
        );
        assert_eq!(reason("app", json!({ "poolerVersion": "1.26.1" })), None);
    }
}
