//! Samples a MongoDB collection's oldest and newest documents to detect erasure rules that would
//! also erase other data subjects' data. This is part of the connector's configuration check.
//!
//! A rule names the fields that select a data subject's documents. It erases too much if an array
//! holds several data subjects, or if a field holds the IDs of several entity types.
//!
//! The sample is bounded, and only the values of the rule's fields are transferred. Findings (the
//! reported problems) never contain a value.

use futures::TryStreamExt as _;
use mongodb::bson::{Document, doc};

use super::client::{MongoClient, with_timeout};
use super::error::Action;
use super::json::to_export_record;
use crate::collateral_loss::CollateralLoss;
use crate::shared_documents::{
    find_shared_array, polymorphic_id_finding, relative_path, shared_array_finding,
};
use domicile_api::rights_targets::CollectionErasure;
use domicile_erasure::connector::ConnectorLimits;
use domicile_requests::model::Finding;
use domicile_shared::target_error::{FailureReason, TargetError};

/// The number of documents to sample from each end of a collection.
const SAMPLE_SIZE: i64 = 1000;

impl MongoClient {
    /// Reports arrays that hold several data subjects, all of whom the rule would erase together.
    pub async fn check_shared_arrays(
        &self,
        rule: &CollectionErasure,
        limits: &ConnectorLimits,
    ) -> Result<Vec<Finding>, TargetError> {
        let mut findings = Vec::new();
        for field in rule.fields.keys() {
            for order in [-1, 1] {
                let documents = self.sample_arrays(rule, field, order, limits).await?;
                let arrays = documents.into_iter().filter_map(|document| {
                    let (document, _) = to_export_record(&rule.collection, 1, document);
                    find_shared_array(&document, field)
                });
                let losses =
                    arrays.filter_map(|array| Some((collateral_loss(rule, field, &array)?, array)));
                findings.extend(
                    losses
                        .map(|(loss, array)| shared_array_finding(&rule.collection, &array, loss)),
                );
            }
        }
        findings.sort();
        findings.dedup();
        Ok(findings)
    }

    /// Reports `where` fields that hold the IDs of several entity types.
    pub async fn check_polymorphic_ids(
        &self,
        rule: &CollectionErasure,
        limits: &ConnectorLimits,
    ) -> Result<Vec<Finding>, TargetError> {
        let mut findings = Vec::new();
        for field in rule.fields.keys() {
            let siblings = self.sibling_fields(rule, field, limits).await?;
            let constrained = rule.fields.keys().chain(rule.only.keys());
            let siblings = siblings.iter().map(String::as_str);
            findings.extend(polymorphic_id_finding(
                &rule.collection,
                field,
                constrained,
                siblings,
            ));
        }
        Ok(findings)
    }

    /// Returns the names of the fields that share a parent object with `field` in the newest
    /// documents.
    async fn sibling_fields(
        &self,
        rule: &CollectionErasure,
        field: &str,
        limits: &ConnectorLimits,
    ) -> Result<Vec<String>, TargetError> {
        let parent = field.rsplit_once('.');
        let parent = parent.map_or("$$ROOT".to_owned(), |(parent, _)| format!("${parent}"));
        let first = doc! {"$arrayElemAt": [&parent, 0]};
        let parent_object = doc! {"$cond": [{"$isArray": [&parent]}, first, &parent]};
        let is_object = doc! {"$eq": [{"$type": "$one"}, "object"]};
        let fields = doc! {"$cond": [is_object, {"$objectToArray": "$one"}, []]};
        let pipeline = [
            doc! {"$sort": {"_id": -1}},
            doc! {"$limit": SAMPLE_SIZE / 10},
            doc! {"$project": {"one": parent_object}},
            doc! {"$project": {"fields": fields}},
            doc! {"$unwind": "$fields"},
            doc! {"$group": {"_id": "$fields.k"}},
            doc! {"$sort": {"_id": 1}},
        ];
        let rows = self.run_sample(rule, pipeline.into(), limits).await?;
        let names = rows.iter().filter_map(|row| row.get_str("_id").ok());
        Ok(names.map(str::to_owned).collect())
    }

    /// Returns `field` from the sampled documents that have an array of several elements on its
    /// path. `order` is the `_id` sort direction: 1 samples the oldest documents, and -1 the
    /// newest.
    async fn sample_arrays(
        &self,
        rule: &CollectionErasure,
        field: &str,
        order: i32,
        limits: &ConnectorLimits,
    ) -> Result<Vec<Document>, TargetError> {
        let ends = field.match_indices('.').map(|(end, _)| end);
        let arrays = ends.chain([field.len()]);
        let arrays = arrays.filter_map(|end| field.get(..end));
        let has_second_element = arrays.map(|array| doc! {format!("{array}.1"): {"$exists": true}});
        let pipeline = vec![
            doc! {"$sort": {"_id": order}},
            doc! {"$limit": SAMPLE_SIZE},
            doc! {"$match": {"$or": has_second_element.collect::<Vec<_>>()}},
            doc! {"$project": {"_id": field == "_id", field: 1}},
        ];
        self.run_sample(rule, pipeline, limits).await
    }

    /// Runs a sampling pipeline. Returns no documents if it times out.
    async fn run_sample(
        &self,
        rule: &CollectionErasure,
        pipeline: Vec<Document>,
        limits: &ConnectorLimits,
    ) -> Result<Vec<Document>, TargetError> {
        let collection = self.database.collection::<Document>(&rule.collection);
        let rows = async {
            let rows = collection.aggregate(pipeline).max_time(limits.replication);
            rows.await?.try_collect::<Vec<_>>().await
        };
        let action = Action::new(&self.login, "sample documents");
        match with_timeout(limits.replication, rows, &action).await {
            Err(error) if error.reason == FailureReason::Timeout => Ok(Vec::new()),
            rows => rows,
        }
    }
}

/// Returns what the other data subjects in `array` would lose to a rule that matches on `field`.
fn collateral_loss(rule: &CollectionErasure, field: &str, array: &str) -> Option<CollateralLoss> {
    if let Some(take_out) = &rule.take_out {
        // `takeOut` affects others only if a removed element itself holds several data subjects.
        let deeper = relative_path(array, take_out).is_some_and(|rest| !rest.is_empty());
        return (relative_path(field, take_out).is_some() && deeper)
            .then_some(CollateralLoss::Documents);
    }
    if rule.clear_fields.is_empty() {
        return Some(CollateralLoss::Documents);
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
