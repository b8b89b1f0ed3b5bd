//! Tells CLI commands whether a store (a replicated PostgreSQL cluster) has a running primary, from
//! the `Available` condition in its status.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

use domicile_api::conditions::{self, reasons};
use domicile_api::privacy_data_store::PrivacyDataStoreStatus;

/// Returns whether the store has a serving primary, even one whose commits are waiting for
/// standbys or whose volume is full.
pub(super) fn has_serving_primary(status: &PrivacyDataStoreStatus) -> bool {
    let is_serving = |c: &Condition| {
        c.type_ == conditions::AVAILABLE
            && (c.status == "True"
                || [reasons::STANDBYS_MISSING, reasons::VOLUME_FULL].contains(&c.reason.as_str()))
    };
    status.conditions.iter().any(is_serving)
}

/// Returns whether the operator has found that no primary serves.
pub(super) fn has_lost_primary(status: &PrivacyDataStoreStatus) -> bool {
    let mut conditions = status.conditions.iter();
    conditions.any(|c| c.type_ == conditions::AVAILABLE && c.reason == reasons::NO_PRIMARY)
}
