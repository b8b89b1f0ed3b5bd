//! The configuration check of the MongoDB connector: tests the erasure rules (which collections and
//! fields hold a data subject's data) against the live database.
//!
//! The check returns findings, each a blocking problem, an omission (personal data that may escape
//! erasure) or advice.
//!
//! Privileges are tested with statements that match no document, so the check never changes data.

use futures::TryStreamExt as _;
use mongodb::bson::{Document, doc, oid::ObjectId};

use super::array_elements::one_of;
use super::client::{MongoClient, with_timeout};
use super::collections::{CollectionInfos, validate_collection};
use super::error::Action;
use super::queries::{SubjectQuery, erase_statements, only_filter_values};
use super::{MongoDbConnector, addresses};
use domicile_api::rights_targets::CollectionErasure;
use domicile_erasure::connector::rule_error_to_finding;
use domicile_requests::model::{Finding, Severity};
use domicile_requests::residue::{ResidueBound, ResiduePlace};
use domicile_shared::target_error::{FailureReason, TargetError};

/// Smaller collections are quick to scan, so no index is recommended for them.
const MIN_DOCUMENTS_FOR_INDEX_ADVICE: u64 = 10_000;

impl MongoDbConnector {
    /// Returns the findings for all rules and for the deployment.
    pub(super) async fn check_target(&self) -> Result<Vec<Finding>, TargetError> {
        let limits = &self.limits;
        let client = self.connect(&self.probe_client).await?;
        let topology = client.topology(limits).await?;
        let collections = client.list_collections(&self.rules, limits).await?;
        let mut findings = Vec::new();
        for rule in &self.rules {
            match self.check_rule(&client, rule, &collections).await {
                Ok(rule_findings) => findings.extend(rule_findings),
                Err(error) => findings.push(rule_error_to_finding(error)?),
            }
        }
        let configured_days = self.residue.map(|residue| residue.days);
        if configured_days.is_none() {
            let message = "erased data remains in the MongoDB oplog, in free space of the data files and in backups. Set residueDays to the \
                longest time that any of these keeps the data. Without residueDays, letters give no date";
            findings.push(Finding::new(Severity::Advice, message));
            if topology.sharded {
                let message = "the oplogs of a sharded MongoDB cluster cannot be read through mongos, so Domicile cannot tell how long \
                    they retain erased data. Run rs.printReplicationInfo() on each shard, and set residueDays to at least the longest \
                    oplog window";
                findings.push(Finding::new(Severity::Advice, message));
            }
        }
        if topology.atlas {
            let message = "Domicile cannot search or erase documents in an Atlas Online Archive, although applications can still query \
                them. If Atlas archives a collection of this target, configure the archive to expire its data, or exclude personal \
                data from archiving";
            findings.push(Finding::new(Severity::Advice, message));
        }
        if !topology.sharded
            && let Some(days) = configured_days
            && let Some(oplog_days) = client.oplog_window_days(limits).await?
            && oplog_days > days
        {
            findings.push(Finding::new(
                Severity::Advice,
                format!(
                    "the MongoDB oplog window is {oplog_days} days, and the oplog retains erased data for that long. Erasure proofs therefore \
                     state {oplog_days} days of residue instead of {days}. To shorten the window, shrink the oplog with replSetResizeOplog"
                ),
            ));
        }
        findings.sort();
        findings.dedup();
        Ok(findings)
    }

    /// Reads how far back the oplog reaches, if there is one that the user may read.
    pub(super) async fn read_oplog_bound(&self) -> Result<Vec<ResidueBound>, TargetError> {
        let limits = &self.limits;
        let client = self.connect(&self.probe_client).await?;
        if client.topology(limits).await?.sharded {
            return Ok(Vec::new());
        }
        let bound = client.oplog_window_days(limits).await?.map(|days| {
            let cause = format!("the oplog window has grown to {days} days; shrink the oplog with replSetResizeOplog, or wait");
            ResidueBound::in_days(ResiduePlace::Logs, Some(days), cause)
        });
        Ok(Vec::from_iter(bound))
    }

    /// Checks one rule's collection, write privileges, fields, filter values and indexes.
    async fn check_rule(
        &self,
        client: &MongoClient,
        rule: &CollectionErasure,
        collections: &CollectionInfos,
    ) -> Result<Vec<Finding>, TargetError> {
        validate_collection(rule, collections, client.database.name())?;
        let dry_run = client.execute_writes(rule, vec![dry_run_statements(rule)], 0, &self.limits);
        let dry_run = dry_run.await?;
        if let Some((_, error)) = dry_run.errors.into_iter().next() {
            return Err(error);
        }
        let mut findings = collections
            .get(&rule.collection)
            .map_or_else(Vec::new, |collection| collection_findings(rule, collection));
        let name = &rule.collection;
        for field in rule.fields.keys() {
            if client
                .has_no_match(rule, doc! {field: {"$exists": true}}, self)
                .await?
            {
                findings.push(missing_field_finding(name, field));
            }
        }
        for (field, value) in &rule.only {
            if client
                .has_no_match(rule, doc! {field: one_of(&only_filter_values(value))}, self)
                .await?
            {
                findings.push(missing_value_finding(name, field, value));
            }
        }
        findings.extend(client.check_shared_arrays(rule, &self.limits).await?);
        findings.extend(client.check_polymorphic_ids(rule, &self.limits).await?);
        findings.extend(client.check_index(rule, self).await?);
        Ok(findings)
    }
}

impl MongoClient {
    /// Returns true if the collection has documents and none of them satisfies `matching`. Returns
    /// false for an empty collection, and if a query times out.
    async fn has_no_match(
        &self,
        rule: &CollectionErasure,
        matching: Document,
        connector: &MongoDbConnector,
    ) -> Result<bool, TargetError> {
        let collection = self.database.collection::<Document>(&rule.collection);
        let timeout = connector.limits.replication;
        let action = Action::new(&self.login, "check the rule's fields");
        for filter in [doc! {}, matching] {
            let expects_match = filter.is_empty();
            let matching = collection
                .find_one(filter)
                .projection(doc! {"_id": 1})
                .max_time(timeout)
                .into_future();
            match with_timeout(timeout, matching, &action).await {
                Ok(matching) if matching.is_some() == expects_match => {}
                Ok(_) => return Ok(false),
                Err(error) if error.reason == FailureReason::Timeout => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }

    /// Recommends the indexes that a large collection lacks.
    async fn check_index(
        &self,
        rule: &CollectionErasure,
        connector: &MongoDbConnector,
    ) -> Result<Vec<Finding>, TargetError> {
        let (name, timeout) = (&rule.collection, connector.limits.response);
        let collection = self.database.collection::<Document>(name);
        let action = Action::new(&self.login, "check the collection's indexes");
        let documents = with_timeout(
            timeout,
            collection.estimated_document_count().into_future(),
            &action,
        )
        .await?;
        if documents < MIN_DOCUMENTS_FOR_INDEX_ADVICE {
            return Ok(Vec::new());
        }
        let indexes = async {
            let indexes = collection.list_indexes().await?.with_type::<Document>();
            indexes.try_collect::<Vec<_>>().await
        };
        let indexes = with_timeout(timeout, indexes, &action.with_privilege("listIndexes")).await?;
        let exact = field_to_index(rule, &indexes);
        let exact = exact.map(|field| (field, "{collation: {locale: \"simple\"}}".to_owned()));
        let mut missing: Vec<(&str, String)> = exact.into_iter().collect();
        for field in rule.fields.keys() {
            let mut any_case = indexes
                .iter()
                .filter(|index| addresses::ignores_case(index));
            if !any_case.any(|index| leading_field(index) == Some(field))
                && self.holds_addresses(rule, field, &connector.limits).await?
            {
                missing.push((field, addresses::index_options(field)));
            }
        }
        let findings = missing.into_iter().map(|(field, options)| {
            let message = format!(
                "no usable index covers the rule for collection {name}, so every batch of requests scans all {documents} documents. \
                 Create one with db.getCollection(\"{name}\").createIndex({{\"{field}\": 1}}, {options})"
            );
            Finding::new(Severity::Advice, message)
        });
        Ok(findings.collect())
    }
}

/// Returns the rule's write statements, restricted so that they match no document.
fn dry_run_statements(rule: &CollectionErasure) -> Vec<Document> {
    let unused_id = || vec![ObjectId::new().into()];
    let fields = rule.fields.keys();
    let conditions = fields.map(|field| (field.clone(), unused_id())).collect();
    let mut statements =
        erase_statements(rule, &[&SubjectQuery::from_conditions(rule, conditions)]);
    for statement in &mut statements {
        let filter = statement.remove("q").unwrap_or_default();
        // A condition on `_id` lets the server see immediately that nothing matches.
        let id_filter = doc! {"_id": one_of(&unused_id())};
        statement.insert("q", doc! {"$and": [id_filter, filter]});
    }
    statements
}

/// Reports that no document has a `where` field of the rule.
fn missing_field_finding(name: &str, field: &str) -> Finding {
    let message = format!(
        "no document in collection {name} has the field {field}, so the rule never matches. Check the field name in the workflow"
    );
    Finding::new(Severity::Omission, message).with_object(format!("{name}.{field}"))
}

/// Reports that no document has an `only` value of the rule.
fn missing_value_finding(name: &str, field: &str, value: &str) -> Finding {
    let message = format!(
        "no document in collection {name} has the value \"{value}\" in field {field}, so the rule never matches. Check the value in \
         the rule's \"only\" filter"
    );
    Finding::new(Severity::Omission, message).with_object(format!("{name}.{field}"))
}

/// Returns the findings that follow from a collection's options and name.
fn collection_findings(rule: &CollectionErasure, collection: &Document) -> Vec<Finding> {
    let name = &rule.collection;
    let mut findings = Vec::new();
    let Ok(options) = collection.get_document("options") else {
        return findings;
    };
    if options.get_document("collation").is_ok() {
        let message = format!(
            "collection {name} has a default collation that can treat different spellings as equal, but Domicile matches identifiers \
             exactly and can miss such variants. Include every spelling in use when you submit a request"
        );
        findings.push(Finding::new(Severity::Omission, message).with_object(name.clone()));
    }
    let images = options.get_document("changeStreamPreAndPostImages");
    if images.is_ok_and(|images| images.get_bool("enabled").unwrap_or(false)) {
        let message = format!(
            "collection {name} stores pre-images of changed and deleted documents (changeStreamPreAndPostImages), which retain erased \
             data. Configure the pre-images to expire, or set residueDays to cover their retention"
        );
        findings.push(Finding::new(Severity::Advice, message));
    }
    if let Some(bucket) = name.strip_suffix(".files")
        && rule.clear_fields.is_empty()
        && rule.take_out.is_none()
    {
        let message = format!(
            "the rule deletes GridFS metadata from {name}, but the file contents remain in {bucket}.chunks, which has no identifiers \
             to match on. Delete the files through the application, or store personal files elsewhere"
        );
        findings.push(
            Finding::new(Severity::Omission, message).with_object(format!("{bucket}.chunks")),
        );
    }
    findings
}

/// Returns the field that an index starts with, unless the index is partial.
fn leading_field(index: &Document) -> Option<&String> {
    let field = index.get_document("key").ok()?.keys().next();
    field.filter(|_| !index.contains_key("partialFilterExpression"))
}

/// Returns a field to index if no index starts with one of the rule's fields. An index with a
/// collation cannot serve exact matches.
fn field_to_index<'r>(rule: &'r CollectionErasure, indexes: &[Document]) -> Option<&'r str> {
    let exact = indexes
        .iter()
        .filter(|index| !index.contains_key("collation"));
    let mut indexed = exact.filter_map(leading_field);
    if indexed.any(|field| rule.fields.contains_key(field)) {
        return None;
    }
    rule.fields.keys().next().map(String::as_str)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(collection: &str) -> CollectionErasure {
        CollectionErasure {
            collection: collection.into(),
            fields: [("a".into(), "id".into()), ("b".into(), "id".into())].into(),
            ..CollectionErasure::default()
        }
    }

    #[test]
    fn usable_index_starts_with_rule_field_and_has_no_collation() {
        let rule = rule("orders");
        let recommended = |indexes: &[Document]| field_to_index(&rule, indexes).map(str::to_owned);
        let id_index = doc! {"key": {"_id": 1}};
        assert_eq!(
            recommended(std::slice::from_ref(&id_index)).as_deref(),
            Some("a")
        );
        assert_eq!(
            recommended(&[id_index, doc! {"key": {"b": 1, "x": 1}}]),
            None
        );
        for unusable in [
            doc! {"key": {"x": 1, "a": 1}},
            doc! {"key": {"a": 1}, "collation": {"locale": "en"}},
            doc! {"key": {"a": 1}, "partialFilterExpression": {"x": 1}},
        ] {
            assert!(recommended(&[unusable]).is_some());
        }
    }

    #[test]
    fn reports_gridfs_collation_and_pre_images() {
        let severities = |name: &str, options: Document| {
            let severities = collection_findings(&rule(name), &doc! {"options": options});
            severities
                .into_iter()
                .map(|f| f.severity)
                .collect::<Vec<_>>()
        };
        assert_eq!(severities("orders", doc! {}), []);
        assert_eq!(severities("photos.files", doc! {}), [Severity::Omission]);
        let collation = doc! {"collation": {"locale": "en"}};
        assert_eq!(severities("orders", collation), [Severity::Omission]);
        let images = doc! {"changeStreamPreAndPostImages": {"enabled": true}};
        assert_eq!(severities("orders", images), [Severity::Advice]);
    }

    #[test]
    fn omission_names_are_stable() {
        let finding = missing_field_finding("orders", "custmerId");
        assert_eq!(finding.name(), "orders.custmerId");
        let finding = missing_value_finding("versions", "kind", "customer");
        assert_eq!(finding.name(), "versions.kind");
        let options = doc! {"options": {"collation": {"locale": "en"}}};
        let finding = collection_findings(&rule("orders"), &options).remove(0);
        assert_eq!(finding.name(), "orders");
        let finding = collection_findings(&rule("photos.files"), &doc! {"options": {}}).remove(0);
        assert_eq!(finding.name(), "photos.chunks");
    }
}
