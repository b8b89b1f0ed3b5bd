//! Builds the array parameters of the statements in [`super::queries`] from a batch of data
//! subjects.
//!
//! The arrays contain every combination of the values and spellings of each subject's identifiers.
//! The caller must already have checked the limit on combinations.

use tokio_postgres::types::{ToSql, Type};

use super::Person;
use super::connection::Parameter;
use super::queries::Layout;
use super::rules::Column;
use super::values::Hidden;

/// The maximum number of data subjects per transaction. Limits how long locks are held, and how
/// much one failing subject delays the others.
pub(super) const BATCH: usize = 500;

/// The statement parameters for one batch.
pub struct Ask {
    parameters: Vec<(Hidden, Type)>,
    /// For each source of the layout, the batch positions of the subjects that it cannot match,
    /// because an identifier is not a valid value of the column's type.
    cant: Vec<Vec<usize>>,
}

impl Ask {
    /// Builds the parameters. Statements identify each subject by its position in `batch`.
    #[must_use]
    pub fn new(layout: &Layout<'_>, people: &[Person<'_>]) -> Self {
        let mut ask = Self {
            parameters: Vec::new(),
            cant: Vec::with_capacity(layout.sources.len()),
        };
        for (_, columns) in &layout.sources {
            let (mut numbers, mut cant) = (Vec::with_capacity(people.len()), Vec::new());
            let mut values: Vec<Vec<String>> = vec![Vec::new(); columns.len()];
            for (place, person) in people.iter().enumerate() {
                let before = numbers.len();
                for row in combinations(person, columns) {
                    numbers.extend(i32::try_from(place));
                    for (values, value) in values.iter_mut().zip(row) {
                        values.push(value);
                    }
                }
                let given = |column: &Column| person.subject.identifiers.has(&column.identifier);
                if numbers.len() == before && columns.iter().all(given) {
                    cant.push(place);
                }
            }
            ask.parameters
                .push((Hidden::Numbers(numbers), Type::INT4_ARRAY));
            for (column, values) in columns.iter().zip(values) {
                ask.parameters.push(column.comparing.kind.parameter(values));
            }
            ask.cant.push(cant);
        }
        ask
    }

    /// Returns the parameters in the form that `tokio_postgres` takes.
    #[must_use]
    pub fn parameters(&self) -> Vec<Parameter<'_>> {
        let all = self.parameters.iter().map(|(values, ty)| {
            let values: &(dyn ToSql + Sync) = values;
            (values, ty.clone())
        });
        all.collect()
    }

    /// Returns whether the column types of a source cannot hold the identifiers of the subject at
    /// `position`.
    #[must_use]
    pub fn cant_hold(&self, source: usize, person: usize) -> bool {
        let cant = self.cant.get(source);
        cant.is_some_and(|cant| cant.binary_search(&person).is_ok())
    }
}

/// Returns every combination of values, one for each column, that identifies the data subject.
fn combinations(person: &Person<'_>, columns: &[Column]) -> Vec<Vec<String>> {
    let mut all = vec![Vec::with_capacity(columns.len())];
    for column in columns {
        let mut values: Vec<String> = Vec::new();
        for identifier in person.subject.identifiers.values(&column.identifier) {
            for value in column.comparing.values(identifier) {
                if !values.contains(&value) {
                    values.push(value);
                }
            }
        }
        all = all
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
    all
}

#[cfg(test)]
mod tests {
    use super::super::comparing::Comparing;
    use super::super::values::Kind;
    use super::*;
    use crate::connector::Subject;
    use domicile_ledger::model::Identifiers;

    #[test]
    fn every_value_and_spelling_is_asked_for() {
        let column = |identifier: &str, kind| Column {
            name: "c".into(),
            identifier: identifier.into(),
            comparing: Comparing::new(kind, None, None).unwrap(),
        };
        let columns = [column("id", Kind::Integer), column("mail", Kind::Text)];
        let values = [("id", "7"), ("id", " 07"), ("mail", "a "), ("mail", "b")];
        let identifiers: Identifiers = values.into_iter().collect();
        let person = Person {
            place: 0,
            subject: Subject {
                identifiers: &identifiers,
            },
        };
        let all = combinations(&person, &columns);
        assert_eq!(all, [["7", "a "], ["7", "a"], ["7", "b"]]);
        let nobody = combinations(&person, &[column("mail", Kind::Integer)]);
        assert_eq!(nobody, Vec::<Vec<String>>::new());
    }
}
