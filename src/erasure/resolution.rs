//! The parts of an account lookup (`spec.resolve`) that all connectors share: validating the data
//! subjects, and collecting the accounts that match each of them.

use domicile_api::rights_targets::{IdentifierRequirements, Resolution, TableErasure};
use domicile_requests::identifier_variants::trim;
use domicile_requests::model::Identifiers;
use domicile_requests::resolution::MAX_ACCOUNTS;
use domicile_requests::resolution::details::AccountDetails;
use domicile_shared::target_error::{FailureReason, TargetError};

use crate::bisection::{BatchItem, validate_subjects};
use crate::connector::{Subject, SubjectResults};

/// The same limit as for a submitted identifier.
const MAX_VALUE_BYTES: usize = 512;

/// Returns the rule that selects the accounts, and a rule whose `where` lists the yielded columns.
/// Resolving the latter against the catalog checks that they exist and can hold an identifier.
#[must_use]
pub fn lookup_rules(resolution: &Resolution) -> [TableErasure; 2] {
    let rule = |columns, compare| TableErasure {
        table: resolution.table.clone().unwrap_or_default(),
        columns,
        compare,
        ..TableErasure::default()
    };
    let yielded = resolution
        .yields
        .iter()
        .map(|(name, column)| (column.clone(), name.clone()));
    [
        rule(resolution.columns.clone(), resolution.compare.clone()),
        rule(yielded.collect(), Vec::new()),
    ]
}

/// The distinct accounts that a lookup has found for each data subject, in sorted order.
pub struct AccountMatches<'a> {
    resolution: &'a Resolution,
    pub results: SubjectResults<Vec<Identifiers>>,
}

impl<'a> AccountMatches<'a> {
    /// Also returns the subjects to look up. The others already have an error.
    #[must_use]
    pub fn new(
        resolution: &'a Resolution,
        subjects: &'a [Subject<'a>],
    ) -> (Self, Vec<BatchItem<'a>>) {
        let names: Vec<String> = resolution.columns.values().cloned().collect();
        let requirements = IdentifierRequirements::all_of(names.clone());
        let (batch, results) = validate_subjects(subjects, &requirements, &[names]);
        let results = results
            .into_iter()
            .map(|r| r.unwrap_or(Ok(Vec::new())))
            .collect();
        (
            Self {
                resolution,
                results,
            },
            batch,
        )
    }

    /// Adds an account, given its values in the order of `yields` and then `displayColumns`. An empty
    /// value counts as missing, because it would match unrelated data. An account without any value is
    /// ignored.
    pub fn add(
        &mut self,
        subject: &BatchItem<'_>,
        values: impl IntoIterator<Item = Option<String>>,
    ) {
        let mut values = values.into_iter();
        let pairs = self.resolution.yields.keys().zip(&mut values);
        let mut account: Identifiers = pairs
            .filter_map(|(name, value)| Some((name, value.filter(|v| !trim(v).is_empty())?)))
            .collect();
        let is_invalid =
            |value: &str| value.len() > MAX_VALUE_BYTES || value.contains(char::is_control);
        if let Some((name, _)) = account.iter().find(|(_, value)| is_invalid(value)) {
            let message = format!(
                "failed to look up the account: its {name} has control characters or more than {MAX_VALUE_BYTES} bytes; correct the \
                 account or spec.resolve.yields"
            );
            return self.fail(subject, TargetError::new(FailureReason::Refused, message));
        }
        AccountDetails::new(&self.resolution.display_columns, values).attach_to(&mut account);
        if let Some(Ok(accounts)) = self.results.get_mut(subject.index)
            && account != Identifiers::default()
            && let Err(position) = accounts.binary_search(&account)
        {
            accounts.insert(position, account);
            accounts.truncate(MAX_ACCOUNTS);
        }
    }

    pub fn fail(&mut self, subject: &BatchItem<'_>, error: TargetError) {
        if let Some(result) = self.results.get_mut(subject.index) {
            *result = Err(error);
        }
    }
}
