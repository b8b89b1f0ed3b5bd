//! Checks that the desk's Secrets exist, and plans the daily rotation of the keys for its session
//! cookies.
//!
//! This module does no I/O. [`super::build`] builds the desk's objects.

use std::collections::BTreeSet;

use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::TimeZone;

use super::keys::required_days;
use super::observe::ObservedState;
use super::referenced_secrets::missing_key_message;
use super::shared_keys::cookie_inventory;
use super::step::Step;
use crate::common::effective_policy::Problem;
use crate::common::settings::Settings;
use domicile_api::RightsWorkflow;
use domicile_api::conditions::reasons;
use domicile_api::rights_desk::DeskSpec;
use domicile_api::rights_portal::host_of;
use domicile_api::rights_targets::SecretKeyRef;

/// Returns the host name in the desk's external URL.
#[must_use]
pub fn external_host(desk: &DeskSpec) -> Option<&str> {
    desk.origin().map(host_of)
}

/// Returns a message that lists the missing Secrets and keys, if there are any.
#[must_use]
pub fn missing_credentials(observed: &ObservedState) -> Option<String> {
    let desk = observed.workflow.spec.desk.as_ref()?;
    let mut keys: Vec<SecretKeyRef> = desk
        .credentials()
        .into_iter()
        .map(|(_, k)| k.clone())
        .collect();
    if let Some(from) = &desk.certificate_from {
        keys.extend(["tls.crt", "tls.key"].map(|key| SecretKeyRef {
            name: from.secret_ref.name.clone(),
            key: key.to_owned(),
        }));
    }
    let causes = keys
        .iter()
        .filter_map(|key| missing_key_message(&observed.referenced_secrets, key));
    // Deduplicate, so that a missing Secret is reported once and not for each key.
    let causes: BTreeSet<String> = causes.collect();
    let causes: Vec<String> = causes.into_iter().collect();
    (!causes.is_empty()).then(|| format!("the desk is missing credentials: {}", causes.join("; ")))
}

/// Returns a step that renews the cookie keys, if needed. Yesterday's key is kept because a session
/// lasts for hours.
#[must_use]
pub fn plan_cookie_keys(observed: &ObservedState, now: Timestamp) -> Option<Step> {
    observed.workflow.spec.desk.as_ref()?;
    let mut epochs: BTreeSet<Date> = required_days(now);
    epochs.extend(now.to_zoned(TimeZone::UTC).date().yesterday());
    let up_to_date = cookie_inventory(observed).ok()?.is_some_and(|inventory| {
        let has_days = match observed.shared_view() {
            None => inventory.damaged.is_empty() && inventory.epochs == epochs,
            // Another operator's clock may already be past midnight.
            Some(_) => {
                inventory.epochs.is_superset(&required_days(now))
                    && inventory.epochs.first() >= epochs.first()
            }
        };
        inventory.has_hash_key && has_days
    });
    (!up_to_date).then_some(Step::RenewCookieKeys { epochs })
}

/// Returns a problem if the desk's identity provider is not allowed. Its editor could otherwise sign
/// in as any user.
pub(super) fn issuer_problem(workflow: &RightsWorkflow, settings: &Settings) -> Option<Problem> {
    let issuer = &workflow.spec.desk.as_ref()?.sign_in.as_ref()?.issuer;
    let allowed = &settings.allowed_issuers;
    (!allowed.is_empty() && !allowed.contains(issuer)).then(|| Problem {
        reason: reasons::ISSUER_NOT_ALLOWED,
        message: format!(
            "single sign-on is turned off, because the issuer {issuer} is not allowed: correct spec.desk.signIn.issuer, or have an \
             administrator add it to the chart value desk.allowedIssuers"
        ),
    })
}
