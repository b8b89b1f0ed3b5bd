//! Detects whether the data subject of a privacy request that was just submitted in the desk
//! already has an open request of the same type, so that the confirmation page can note it.

use domicile_ledger::LedgerError;
use domicile_requests::identifier_variants::normalize;
use domicile_requests::model::Submission;
use tracing::warn;
use uuid::Uuid;

use crate::audit_events;
use crate::state::Desk;
use crate::user::User;

/// Returns another open request of the same type that shares an identifier with the request `id`.
///
/// The result links an identifier to a request. So the user needs the RBAC verb `identify`, and the
/// search is recorded in the audit log like any other. The request is already submitted, so a
/// failed search only omits the note.
pub(super) async fn find_open_duplicate(
    desk: &Desk,
    user: &User,
    submission: &Submission,
    id: Uuid,
) -> Option<Uuid> {
    if !user.permissions.identify {
        return None;
    }
    let keyring = super::load_keyring(desk, "/file").ok()?;
    let identifiers = submission.identifiers.iter();
    let hashes: Vec<_> = identifiers
        .flat_map(|(name, value)| keyring.hash_under_all_names(name, &normalize(value)))
        .collect();
    let actor = audit_events::actor_id(&user.name);
    let search = async {
        match desk.writer.search_subject(&hashes, &actor).await? {
            Some(search_id) => desk.writer.search_results(search_id, &actor).await,
            None => Ok::<_, LedgerError>(None),
        }
    };
    let found = search
        .await
        .inspect_err(|error| warn!(%error, "failed to search for duplicate requests"));
    let mut requests = found.ok()??.into_iter();
    let duplicate = requests.find(|other| {
        other.id != id && other.kind == submission.kind && !other.state.is_terminal()
    });
    duplicate.map(|other| other.id)
}
