//! Detects an open request of the same type for the data subject of a new request.

use domicile_ledger::LedgerError;
use domicile_ledger::model::Submission;
use domicile_ledger::spelling::normalize;
use tracing::warn;
use uuid::Uuid;

use crate::deeds;
use crate::state::Desk;
use crate::visitor::Visitor;

/// Returns another open request of the same type that shares an identifier with the request `id`.
///
/// The result links an identifier to a request. So it needs the verb `identify`, and the ledger logs it like any search. The request
/// is already submitted, so a failed search only omits the note.
pub(super) async fn find_open_duplicate(
    desk: &Desk,
    visitor: &Visitor,
    filing: &Submission,
    id: Uuid,
) -> Option<Uuid> {
    if !visitor.may.identify {
        return None;
    }
    let keyring = super::keyring(desk, "/file").ok()?;
    let identifiers = filing.identifiers.iter();
    let hashes: Vec<_> = identifiers
        .map(|(name, value)| keyring.hash(name, &normalize(value)))
        .collect();
    let user = deeds::recorded(&visitor.user);
    let search = async {
        match desk.writing.search_subject(&hashes, &user).await? {
            Some(ticket) => desk.writing.search_results(ticket, &user).await,
            None => Ok::<_, LedgerError>(None),
        }
    };
    let found = search
        .await
        .inspect_err(|error| warn!(%error, "failed to search for duplicate requests"));
    let mut requests = found.ok()??.into_iter();
    let duplicate = requests
        .find(|other| other.id != id && other.kind == filing.kind && !other.state.is_terminal());
    duplicate.map(|other| other.id)
}
