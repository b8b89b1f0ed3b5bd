//! Builds the array parameters of the erasure, read-back and export statements in
//! [`super::queries`] from the identifiers (customer IDs, email addresses and so on) of a batch of
//! data subjects.
//!
//! The arrays contain every combination of the values and spellings of each subject's identifiers.
//! The caller must already have checked the limit on combinations.

use tokio_postgres::types::{ToSql, Type};

use super::BatchItem;
use super::column_types::RedactedArray;
use super::connection::Parameter;
use super::queries::ParameterLayout;
use super::rules::MatchColumn;

/// The maximum number of data subjects per transaction. Limits how long locks are held, and how
/// much one failing subject delays the others.
pub(super) const MAX_BATCH_SIZE: usize = 500;

/// The statement parameters for one batch.
pub struct BatchParameters {
    parameters: Vec<(RedactedArray, Type)>,
    /// The subjects whose identifiers are not valid for a column's type, and so match no row. Holds
    /// their batch positions for each source (a set of array parameters that rules share; see
    /// `ParameterLayout`).
    unmatchable: Vec<Vec<usize>>,
}

impl BatchParameters {
    /// Builds the parameters. Statements identify each subject by its position in `batch`.
    #[must_use]
    pub fn new(layout: &ParameterLayout<'_>, batch: &[BatchItem<'_>]) -> Self {
        let mut params = Self {
            parameters: Vec::new(),
            unmatchable: Vec::with_capacity(layout.sources.len()),
        };
        for (_, columns) in &layout.sources {
            let (mut positions, mut unmatchable) = (Vec::with_capacity(batch.len()), Vec::new());
            let mut values: Vec<Vec<String>> = vec![Vec::new(); columns.len()];
            for (position, item) in batch.iter().enumerate() {
                let previous_len = positions.len();
                for row in value_combinations(item, columns) {
                    positions.extend(i32::try_from(position));
                    for (values, value) in values.iter_mut().zip(row) {
                        values.push(value);
                    }
                }
                let has_identifier =
                    |column: &MatchColumn| item.subject.identifiers.has(&column.identifier);
                if positions.len() == previous_len && columns.iter().all(has_identifier) {
                    unmatchable.push(position);
                }
            }
            params
                .parameters
                .push((RedactedArray::Positions(positions), Type::INT4_ARRAY));
            for (column, values) in columns.iter().zip(values) {
                params
                    .parameters
                    .push(column.comparison.column_type.array_parameter(values));
            }
            params.unmatchable.push(unmatchable);
        }
        params
    }

    /// Returns the parameters in the form that `tokio_postgres` takes.
    #[must_use]
    pub fn parameters(&self) -> Vec<Parameter<'_>> {
        let parameters = self.parameters.iter().map(|(values, ty)| {
            let values: &(dyn ToSql + Sync) = values;
            (values, ty.clone())
        });
        parameters.collect()
    }

    /// Returns whether the subject at `position` matches no row through `source`, because an
    /// identifier is not valid for a column's type.
    #[must_use]
    pub fn is_unmatchable(&self, source: usize, position: usize) -> bool {
        let positions = self.unmatchable.get(source);
        positions.is_some_and(|positions| positions.binary_search(&position).is_ok())
    }
}

/// Returns every combination of values, one for each column, that identifies the data subject.
fn value_combinations(item: &BatchItem<'_>, columns: &[MatchColumn]) -> Vec<Vec<String>> {
    let mut combinations = vec![Vec::with_capacity(columns.len())];
    for column in columns {
        let mut values: Vec<String> = Vec::new();
        for identifier in item.subject.identifiers.values(&column.identifier) {
            for value in column.comparison.search_values(identifier) {
                if !values.contains(&value) {
                    values.push(value);
                }
            }
        }
        combinations = combinations
            .into_iter()
            .flat_map(|row| {
                values.iter().map(move |value| {
                    let mut row = row.clone();
                    row.push(value.clone());
                    row
                })
            })
            .collect();
    }
    combinations
}

#[cfg(test)]
mod tests {
    use super::super::column_types::MatchableType;
    use super::super::comparison::ColumnComparison;
    use super::*;
    use crate::connector::Subject;
    use domicile_requests::model::Identifiers;

    #[test]
    fn includes_every_value_and_spelling() {
        let column = |identifier: &str, kind| MatchColumn {
            name: "c".into(),
            identifier: identifier.into(),
            comparison: ColumnComparison::new(kind, None, None).unwrap(),
        };
        let columns = [
            column("id", MatchableType::Integer),
            column("mail", MatchableType::Text),
        ];
        let values = [("id", "7"), ("id", " 07"), ("mail", "a "), ("mail", "b")];
        let identifiers: Identifiers = values.into_iter().collect();
        let item = BatchItem {
            index: 0,
            subject: Subject {
                identifiers: &identifiers,
            },
        };
        let combinations = value_combinations(&item, &columns);
        assert_eq!(combinations, [["7", "a "], ["7", "a"], ["7", "b"]]);
        let mistyped = value_combinations(&item, &[column("mail", MatchableType::Integer)]);
        assert_eq!(mistyped, Vec::<Vec<String>>::new());
    }
}
