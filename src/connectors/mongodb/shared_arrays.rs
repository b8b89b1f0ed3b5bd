//! Keeps a MongoDB erasure from destroying, and an export from disclosing, a document in which an array
//! also holds other data subjects, such as the members of a household.
//!
//! The configuration check reads only a sample, so each request checks the documents that it matches.

use mongodb::bson::{Bson, Document, doc};

use super::client::MongoClient;
use super::count::ReadOptions;
use super::json::to_export_record;
use super::queries::{SubjectQuery, batch_filter, project_field, restrict_to_unerased};
use super::values::{field_values, matches_any};
use crate::collateral_loss::CollateralLoss;
use crate::shared_documents::{
    erases_whole_array, find_shared_array, relative_path, shared_array_finding,
};
use domicile_api::rights_targets::CollectionErasure;
use domicile_erasure::guards::ErasureGuards;
use domicile_requests::model::Finding;
use domicile_shared::target_error::TargetError;

/// The field in which the check's read returns all values of a path, nested as their arrays are.
const VALUES_FIELD: &str = "_domicile_values";

/// The result of checking the documents that one rule matches.
pub struct ArrayCheck {
    /// An error for each query whose erasure would affect other data subjects.
    pub refusals: Vec<Option<TargetError>>,
    /// Filters for the documents with an array that the check has not passed.
    pub unchecked: Vec<Document>,
}

impl MongoClient {
    pub async fn guard_shared_arrays(
        &self,
        rule: &CollectionErasure,
        queries: &[&SubjectQuery],
        guards: ErasureGuards<'_>,
        options: &ReadOptions,
    ) -> Result<ArrayCheck, TargetError> {
        let mut refusals = vec![None; queries.len()];
        let mut unchecked = Vec::new();
        for field in rule.fields.keys() {
            let path = format!("${field}");
            let unerased = restrict_to_unerased(rule, batch_filter(queries));
            let pipeline = vec![
                doc! {"$match": {"$and": [unerased, has_several_elements(field)]}},
                project_field(field),
                doc! {"$addFields": {VALUES_FIELD: path.as_str()}},
            ];
            let mut passed: Vec<Bson> = Vec::new();
            // The rule may change an array of several data subjects, so any other values would pass too.
            let mut may_share = false;
            self.aggregate(rule, pipeline, options, |row| {
                let mut has_passed = true;
                match shared_array(rule, field, row.clone())
                    .map(|a| check_loss(rule, field, &a, guards))
                {
                    None => {}
                    Some(Ok(())) => may_share = true,
                    Some(Err(refusal)) => {
                        let values = field_values(row, field);
                        has_passed = false;
                        for (error, query) in refusals.iter_mut().zip(queries) {
                            let is_own = |value: &&_| matches_any(value, query.values(field));
                            if values.iter().all(is_own) {
                                has_passed = true;
                            } else if values.iter().any(is_own) {
                                *error = Some(refusal.clone());
                            }
                        }
                    }
                }
                let values = row.get(VALUES_FIELD).filter(|_| has_passed && !may_share);
                if let Some(values) = values.filter(|values| !passed.contains(values)) {
                    passed.push(values.clone());
                }
            })
            .await?;
            if !may_share {
                let mut filter = has_several_elements(field);
                if !passed.is_empty() {
                    filter.insert(
                        "$expr",
                        doc! {"$not": [{"$in": [path, {"$literal": passed}]}]},
                    );
                }
                unchecked.push(filter);
            }
        }
        Ok(ArrayCheck {
            refusals,
            unchecked,
        })
    }
}

/// Fails if the others in a shared `array` would lose data, unless that is accepted.
fn check_loss(
    rule: &CollectionErasure,
    field: &str,
    array: &str,
    guards: ErasureGuards<'_>,
) -> Result<(), TargetError> {
    collateral_loss(rule, field, array).map_or(Ok(()), |loss| {
        guards.check_accepted(&shared_array_finding(&rule.collection, array, loss))
    })
}

/// Fails if `document`, which is about to be exported, holds other data subjects.
pub fn guard_disclosure(
    rule: &CollectionErasure,
    query: &SubjectQuery,
    document: &Document,
    guards: ErasureGuards<'_>,
) -> Result<(), TargetError> {
    for field in rule.fields.keys() {
        let mut values = field_values(document, field).into_iter();
        if values.all(|value| matches_any(value, query.values(field))) {
            continue;
        }
        // Unlike an erasure with `clearFields`, an export without `takeOut` covers the whole document.
        let is_disclosed = |array: &String| {
            rule.take_out.is_none() || collateral_loss(rule, field, array).is_some()
        };
        if let Some(array) = shared_array(rule, field, document.clone()).filter(is_disclosed) {
            let loss = CollateralLoss::Confidentiality;
            guards.check_accepted(&shared_array_finding(&rule.collection, &array, loss))?;
        }
    }
    Ok(())
}

fn shared_array(rule: &CollectionErasure, field: &str, document: Document) -> Option<String> {
    let (record, _) = to_export_record(&rule.collection, 1, document);
    find_shared_array(&record, field)
}

/// Returns a filter for the documents with an array of several elements on the path of `field`.
pub fn has_several_elements(field: &str) -> Document {
    let ends = field.match_indices('.').map(|(end, _)| end);
    let arrays = ends.chain([field.len()]).filter_map(|end| field.get(..end));
    let has_second_element = arrays.map(|array| doc! {format!("{array}.1"): {"$exists": true}});
    doc! {"$or": has_second_element.collect::<Vec<_>>()}
}

/// Reports a document that holds several data subjects in `field`, all of whom the rule would erase.
pub fn find_collateral_loss(
    rule: &CollectionErasure,
    field: &str,
    document: Document,
) -> Option<Finding> {
    let array = shared_array(rule, field, document)?;
    let loss = collateral_loss(rule, field, &array)?;
    Some(shared_array_finding(&rule.collection, &array, loss))
}

/// Returns what the other data subjects in `array` would lose to a rule that matches on `field`.
fn collateral_loss(rule: &CollectionErasure, field: &str, array: &str) -> Option<CollateralLoss> {
    if rule.take_out.is_some() || rule.clear_fields.is_empty() {
        return erases_whole_array(rule.take_out.as_deref(), field, array)
            .then_some(CollateralLoss::Documents);
    }
    let mut cleared = rule.clear_fields.iter();
    let is_cleared = |field: &String| {
        relative_path(field, array)
            .or(relative_path(array, field))
            .is_some()
    };
    cleared.any(is_cleared).then_some(CollateralLoss::Array)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn collateral_loss_depends_on_rule_type() {
        let mut rule = CollectionErasure {
            collection: "chat".into(),
            fields: [("members.id".into(), "id".into())].into(),
            ..CollectionErasure::default()
        };
        let losses = |rule: &CollectionErasure| collateral_loss(rule, "members.id", "members");
        assert_eq!(losses(&rule), Some(CollateralLoss::Documents));
        for (field, expected) in [
            ("members", Some(CollateralLoss::Array)),
            ("members.name", Some(CollateralLoss::Array)),
            ("title", None),
        ] {
            rule.clear_fields = vec![field.into()];
            assert_eq!(losses(&rule), expected, "{field}");
        }
        rule.clear_fields.clear();
        rule.take_out = Some("members".into());
        assert_eq!(losses(&rule), None);
        let deeper = collateral_loss(&rule, "members.id", "members.children");
        assert_eq!(deeper, Some(CollateralLoss::Documents));
    }
}
