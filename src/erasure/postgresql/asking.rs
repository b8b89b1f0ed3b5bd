//! People as parameters of a statement.
//!
//! Owns the step from a person's identifiers, each with all of its values and spellings, to the arrays that
//! [`super::queries`] takes. Pure. Never: leaves out a combination; who asks has made sure that there aren't too many.

use tokio_postgres::types::{ToSql, Type};

use super::Person;
use super::connection::Parameter;
use super::queries::Layout;
use super::rules::Column;
use super::values::Hidden;

/// People per transaction: what a poisoned one costs the others, and how long locks are held.
pub(super) const BATCH: usize = 500;

/// What a statement is asked with.
pub struct Ask {
    parameters: Vec<(Hidden, Type)>,
    /// By source: people of whom its columns can hold nothing, since an identifier can't be of the column's type.
    cant: Vec<Vec<usize>>,
}

impl Ask {
    /// For these people, whose places become their numbers.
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

    /// As the driver takes them.
    #[must_use]
    pub fn parameters(&self) -> Vec<Parameter<'_>> {
        let all = self.parameters.iter().map(|(values, ty)| {
            let values: &(dyn ToSql + Sync) = values;
            (values, ty.clone())
        });
        all.collect()
    }

    /// Whether the columns of a source can hold nothing of a person.
    #[must_use]
    pub fn cant_hold(&self, source: usize, person: usize) -> bool {
        let cant = self.cant.get(source);
        cant.is_some_and(|cant| cant.binary_search(&person).is_ok())
    }
}

/// Every way in which the columns may be the person's: a value for each.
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
