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
use super::queries::project_field;
use super::shared_arrays::{find_collateral_loss, has_several_elements};
use super::values::field_values;
use crate::shared_documents::polymorphic_id_finding;
use domicile_api::rights_targets::CollectionErasure;
use domicile_erasure::connector::ConnectorLimits;
use domicile_requests::identifier_variants::is_email_address;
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
                let documents = documents.into_iter();
                findings.extend(documents.filter_map(|d| find_collateral_loss(rule, field, d)));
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

    /// Returns whether `field` holds an email address in one of the newest documents.
    pub async fn holds_addresses(
        &self,
        rule: &CollectionErasure,
        field: &str,
        limits: &ConnectorLimits,
    ) -> Result<bool, TargetError> {
        let pipeline = vec![
            doc! {"$sort": {"_id": -1}},
            doc! {"$limit": SAMPLE_SIZE},
            project_field(field),
        ];
        let rows = self.run_sample(rule, pipeline, limits).await?;
        let mut values = rows.iter().flat_map(|row| field_values(row, field));
        Ok(values.any(|value| value.as_str().is_some_and(is_email_address)))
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
        let pipeline = vec![
            doc! {"$sort": {"_id": order}},
            doc! {"$limit": SAMPLE_SIZE},
            doc! {"$match": has_several_elements(field)},
            project_field(field),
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
