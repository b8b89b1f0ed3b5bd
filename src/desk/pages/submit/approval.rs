//! Decides which of the requests that staff enter wait for an approval, and who may give it.

use domicile_gateway::preparation::PreparedSubmission;
use domicile_rules::deadlines::{PrivacyRequestKind, needs_verification};

use crate::state::Desk;
use crate::user::User;

/// Makes a deletion wait for verification, and lets the submitter approve any request to which the
/// two-person rule does not apply.
///
/// This follows the encryption, so the content hash is unaffected and a repeated import matches the
/// requests that it submitted before.
pub(in crate::pages) fn require_approval(desk: &Desk, prepared: &mut PreparedSubmission) {
    let PreparedSubmission {
        submission,
        encrypted,
        ..
    } = prepared;
    submission.needs_approval |= needs_verification(&submission.regimes, submission.kind);
    encrypted.needs_approval = submission.needs_approval;
    if submission.needs_approval
        && !desk.requires_two_person_approval(submission.kind, &submission.regimes)
    {
        encrypted
            .options
            .insert("selfApproval".to_owned(), true.into());
    }
}

/// Returns whether the user's statement that the identity is verified approves the request. It
/// decides neither an appeal nor a request under the two-person rule.
pub(in crate::pages) fn is_approved_by_statement(
    desk: &Desk,
    user: &User,
    prepared: &PreparedSubmission,
) -> bool {
    let submission = &prepared.submission;
    user.permissions.approve
        && needs_verification(&submission.regimes, submission.kind)
        && submission.options.appeal_of.is_none()
        && !desk.requires_two_person_approval(submission.kind, &submission.regimes)
}

/// Returns whether forms offer that statement to the user.
pub(in crate::pages) fn offers_statement(desk: &Desk, user: &User) -> bool {
    user.permissions.approve
        && !desk
            .workflow
            .second_person
            .contains(&PrivacyRequestKind::Deletion)
}
