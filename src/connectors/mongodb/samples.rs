//! Samples the oldest and newest documents to detect rules that would erase other data subjects'
//! data.
//!
//! This happens if an array holds several data subjects, or if a field holds the IDs of several
//! entity types. The sample is bounded, and only the values of the rule's fields are transferred.
//! Findings never contain a value.

use futures::TryStreamExt as _;
use mongodb::bson::{Document, doc};

use super::json::record;
use super::server::{Server, asked};
use crate::several::{Loss, any_kind, shared_list, takes_others, within};
use domicile_api::rights_targets::CollectionErasure;
use domicile_erasure::connector::ConnectorLimits;
use domicile_ledger::failure::{TargetError, FailureReason};
use domicile_ledger::model::Finding;

/// The number of documents to sample from each end of a collection.
const SAMPLE: i64 = 1000;

impl Server {
    /// Reports arrays that hold several data subjects, all of whom the rule would erase together.
    pub async fn shared(
        &self,
        rule: &CollectionErasure,
        limits: &ConnectorLimits,
    ) -> Result<Vec<Finding>, TargetError> {
        let mut findings = Vec::new();
        for field in rule.fields.keys() {
            for order in [-1, 1] {
                let documents = self.sample(rule, field, order, limits).await?;
                let lists = documents.into_iter().filter_map(|document| {
                    let (document, _) = record(&rule.collection, 1, document);
                    shared_list(&document, field)
                });
                let lost = lists.filter_map(|list| Some((loss(rule, field, &list)?, list)));
                findings
                    .extend(lost.map(|(loss, list)| takes_others(&rule.collection, &list, loss)));
            }
        }
        findings.sort();
        findings.dedup();
        Ok(findings)
    }

    /// Reports `where` fields that hold the IDs of several entity types.
    pub async fn any_kinds(
        &self,
        rule: &CollectionErasure,
        limits: &ConnectorLimits,
    ) -> Result<Vec<Finding>, TargetError> {
        let mut findings = Vec::new();
        for field in rule.fields.keys() {
            let beside = self.beside(rule, field, limits).await?;
            let told = rule.fields.keys().chain(rule.only.keys());
            let beside = beside.iter().map(String::as_str);
            findings.extend(any_kind(&rule.collection, field, told, beside));
        }
        Ok(findings)
    }

    /// Returns the names of the fields that share a parent object with `field` in the newest
    /// documents.
    async fn beside(
        &self,
        rule: &CollectionErasure,
        field: &str,
        limits: &ConnectorLimits,
    ) -> Result<Vec<String>, TargetError> {
        let object = field.rsplit_once('.');
        let object = object.map_or("$$ROOT".to_owned(), |(object, _)| format!("${object}"));
        let first = doc! {"$arrayElemAt": [&object, 0]};
        let one = doc! {"$cond": [{"$isArray": [&object]}, first, &object]};
        let is_object = doc! {"$eq": [{"$type": "$one"}, "object"]};
        let fields = doc! {"$cond": [is_object, {"$objectToArray": "$one"}, []]};
        let pipeline = [
            doc! {"$sort": {"_id": -1}},
            doc! {"$limit": SAMPLE / 10},
            doc! {"$project": {"one": one}},
            doc! {"$project": {"fields": fields}},
            doc! {"$unwind": "$fields"},
            doc! {"$group": {"_id": "$fields.k"}},
            doc! {"$sort": {"_id": 1}},
        ];
        let found = self.look(rule, pipeline.into(), limits).await?;
        let names = found.iter().filter_map(|row| row.get_str("_id").ok());
        Ok(names.map(str::to_owned).collect())
    }

    /// Returns `field` from the sampled documents that have an array of several elements on its
    /// path.
    async fn sample(
        &self,
        rule: &CollectionErasure,
        field: &str,
        order: i32,
        limits: &ConnectorLimits,
    ) -> Result<Vec<Document>, TargetError> {
        let ends = field.match_indices('.').map(|(end, _)| end);
        let lists = ends.chain([field.len()]);
        let lists = lists.filter_map(|end| field.get(..end));
        let second = lists.map(|list| doc! {format!("{list}.1"): {"$exists": true}});
        let pipeline = vec![
            doc! {"$sort": {"_id": order}},
            doc! {"$limit": SAMPLE},
            doc! {"$match": {"$or": second.collect::<Vec<_>>()}},
            doc! {"$project": {"_id": field == "_id", field: 1}},
        ];
        self.look(rule, pipeline, limits).await
    }

    /// Runs a sampling pipeline. Returns no documents if it times out.
    async fn look(
        &self,
        rule: &CollectionErasure,
        pipeline: Vec<Document>,
        limits: &ConnectorLimits,
    ) -> Result<Vec<Document>, TargetError> {
        let collection = self.database.collection::<Document>(&rule.collection);
        let found = async {
            let found = collection.aggregate(pipeline).max_time(limits.replication);
            found.await?.try_collect::<Vec<_>>().await
        };
        match asked(limits.replication, found, "sample documents").await {
            Err(failure) if failure.reason == FailureReason::Timeout => Ok(Vec::new()),
            found => found,
        }
    }
}

/// Returns what the other data subjects in `array` would lose to a rule that matches on `field`.
fn loss(rule: &CollectionErasure, field: &str, list: &str) -> Option<Loss> {
    if let Some(taken) = &rule.take_out {
        // `takeOut` affects others only if a removed element itself holds several data subjects.
        let deeper = within(list, taken).is_some_and(|rest| !rest.is_empty());
        return (within(field, taken).is_some() && deeper).then_some(Loss::Documents);
    }
    if rule.clear_fields.is_empty() {
        return Some(Loss::Documents);
    }
    let mut cleared = rule.clear_fields.iter();
    let is_cleared = |field: &String| within(field, list).or(within(list, field)).is_some();
    cleared.any(is_cleared).then_some(Loss::List)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_loses_what_depends_on_the_rule() {
        let mut rule = CollectionErasure {
            collection: "chat".into(),
            fields: [("members.id".into(), "id".into())].into(),
            ..CollectionErasure::default()
        };
        let lost = |rule: &CollectionErasure| loss(rule, "members.id", "members");
        assert_eq!(lost(&rule), Some(Loss::Documents));
        for (field, expected) in [
            ("members", Some(Loss::List)),
            ("members.name", Some(Loss::List)),
            ("title", None),
        ] {
            rule.clear_fields = vec![field.into()];
            assert_eq!(lost(&rule), expected, "{field}");
        }
        rule.clear_fields.clear();
        rule.take_out = Some("members".into());
        assert_eq!(lost(&rule), None);
        let deeper = loss(&rule, "members.id", "members.children");
        assert_eq!(deeper, Some(Loss::Documents));
    }
}
