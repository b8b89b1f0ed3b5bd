//! The values of `spec.resolve.displayColumns`, by which staff tell candidate accounts apart.
//!
//! A connector's row and a stored candidate carry them beside the identifiers, in a form that
//! earlier desks can read. Each reader must [split](AccountDetails::split) them off first.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

use crate::model::Identifiers;

/// Appended to a column's name. No rule can refer to the resulting name.
const SUFFIX: &str = " (detail)";
const MAX_VALUE_CHARS: usize = 100;

/// An account's values by column. They are personal data, but never identifiers.
#[derive(Clone, Default, Serialize)]
#[serde(transparent)]
pub struct AccountDetails(BTreeMap<String, String>);

impl AccountDetails {
    /// Shortens the values to one line each, and omits those that are null or blank.
    pub fn new(columns: &[String], values: impl IntoIterator<Item = Option<String>>) -> Self {
        let pairs = columns.iter().zip(values).filter_map(|(column, value)| {
            let line = value?.replace(char::is_control, " ");
            let mut characters = line.trim().chars();
            let mut text = String::from_iter(characters.by_ref().take(MAX_VALUE_CHARS));
            text.extend(characters.next().map(|_| '…'));
            (!text.is_empty()).then(|| (column.clone(), text))
        });
        Self(pairs.collect())
    }

    /// Tells staff that a candidate is only a submitted ID.
    #[must_use]
    pub fn of_unknown_id() -> Self {
        let text =
            "No account has this ID. Select it only if the requester has data left under it.";
        Self([("warning".to_owned(), text.to_owned())].into())
    }

    pub fn iter(&self) -> impl Iterator<Item = (&String, &String)> {
        self.0.iter()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn attach_to(&self, account: &mut Identifiers) {
        for (column, value) in self.iter() {
            account.add(format!("{column}{SUFFIX}"), value);
        }
    }

    /// Reverses [`Self::attach_to`].
    #[must_use]
    pub fn split(row: &Identifiers) -> (Identifiers, Self) {
        let details = row.iter().filter_map(|(name, value)| {
            Some((name.strip_suffix(SUFFIX)?.to_owned(), value.to_owned()))
        });
        (
            row.only(|name| !name.ends_with(SUFFIX)),
            Self(details.collect()),
        )
    }
}

impl fmt::Debug for AccountDetails {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AccountDetails(..)")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn values_become_short_lines() {
        let columns = ["long", "lines", "blank", "null"].map(String::from);
        let values = [
            Some("ö".repeat(101)),
            Some("a\nb".into()),
            Some(" ".into()),
            None,
        ];
        assert_eq!(
            json!(AccountDetails::new(&columns, values)),
            json!({"long": "ö".repeat(100) + "…", "lines": "a b"})
        );
    }

    #[test]
    fn column_with_the_name_of_an_identifier_stays_apart() {
        let account = Identifiers::from_iter([("email", "own")]);
        let mut row = account.clone();
        AccountDetails::new(&["email".into()], [Some("other".into())]).attach_to(&mut row);
        assert_eq!(row.values("email"), ["own"]);
        let (identifiers, details) = AccountDetails::split(&row);
        assert_eq!(identifiers, account);
        assert_eq!(json!(details), json!({"email": "other"}));
        assert!(!format!("{details:?}").contains("other"));
    }
}
