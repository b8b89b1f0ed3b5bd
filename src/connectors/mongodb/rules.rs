//! Checks a MongoDB target's rules against the database, and reports findings.
//!
//! Privileges are tested with statements that match no document, so the check never changes data.

use futures::TryStreamExt as _;
use mongodb::bson::{Document, doc, oid::ObjectId};

use super::MongoDb;
use super::collections::{Collections, usable};
use super::elements::one_of;
use super::queries::{Query, kind, statements};
use super::server::{Server, asked};
use crate::legacy_text;
use domicile_api::rights_targets::CollectionErasure;
use domicile_ledger::failure::{TargetError, FailureReason};
use domicile_ledger::model::{Finding, Severity};

/// Smaller collections are quick to scan, so no index is recommended for them.
const MANY: u64 = 10_000;

impl MongoDb {
    /// Returns the findings for all rules and for the deployment.
    pub(super) async fn look_at_rules(&self) -> Result<Vec<Finding>, TargetError> {
        let limits = &self.limits;
        let server = Server::open(&self.credentials, &self.prober, limits).await?;
        let standing = server.standing(limits).await?;
        let collections = server.collections(&self.rules, limits).await?;
        let mut findings = Vec::new();
        for rule in &self.rules {
            match self.look_at(&server, rule, &collections).await {
                Ok(found) => findings.extend(found),
                Err(failure) if matches!(failure.reason, FailureReason::Missing | FailureReason::Refused) => {
                    findings.push(Finding::new(Severity::Blocking, failure.detail));
                }
                Err(failure) => return Err(failure),
            }
        }
        let said = self.residue.map(|residue| residue.days);
        if said.is_none() {
            let days = standing.assumed_days();
            findings.push(Finding::new(
                Severity::Advice,
                format!(
                    "erased data remains in the MongoDB oplog, in free space of the data files and in backups. Set residueDays to the \
                     longest time that any of these keeps the data. Without residueDays, Domicile assumes {days} days"
                ),
            ));
            if standing.sharded {
                let words = "the oplogs of a sharded MongoDB cluster cannot be read through mongos, so Domicile cannot tell how long \
                    they retain erased data. Run rs.printReplicationInfo() on each shard, and set residueDays to at least the longest \
                    oplog window";
                findings.push(Finding::new(Severity::Advice, words));
            }
        }
        if standing.atlas {
            let words = "Domicile cannot search or erase documents in an Atlas Online Archive, although applications can still query \
                them. If Atlas archives a collection of this target, configure the archive to expire its data, or exclude personal \
                data from archiving";
            findings.push(Finding::new(Severity::Advice, words));
        }
        let days = said.unwrap_or(standing.assumed_days());
        if !standing.sharded
            && let Some(oplog) = server.oplog_days(limits).await?
            && oplog > days
        {
            findings.push(Finding::new(
                Severity::Advice,
                format!(
                    "the MongoDB oplog window is {oplog} days, and the oplog retains erased data for that long. Erasure proofs therefore \
                     state {oplog} days of residue instead of {days}. To shorten the window, shrink the oplog with replSetResizeOplog"
                ),
            ));
        }
        findings.sort();
        findings.dedup();
        Ok(findings)
    }

    async fn look_at(
        &self,
        server: &Server,
        rule: &CollectionErasure,
        collections: &Collections,
    ) -> Result<Vec<Finding>, TargetError> {
        usable(rule, collections, server.database.name())?;
        let tried = server.clear(rule, vec![trial(rule)], 0, &self.limits);
        let tried = tried.await?;
        if let Some((_, failure)) = tried.failed.into_iter().next() {
            return Err(failure);
        }
        let mut findings = collections
            .get(&rule.collection)
            .map_or_else(Vec::new, |collection| of_collection(rule, collection));
        let name = &rule.collection;
        for field in rule.fields.keys() {
            if server
                .lacks(rule, doc! {field: {"$exists": true}}, self)
                .await?
            {
                findings.push(missing_field(name, field));
            }
        }
        for (field, value) in &rule.only {
            if server
                .lacks(rule, doc! {field: one_of(&kind(value))}, self)
                .await?
            {
                findings.push(missing_value(name, field, value));
            }
        }
        findings.extend(server.shared(rule, &self.limits).await?);
        findings.extend(server.any_kinds(rule, &self.limits).await?);
        findings.extend(server.wants_index(rule, self).await?);
        Ok(findings)
    }
}

impl Server {
    /// Returns whether the collection has documents, but none that satisfies the `matching` filter.
    /// Returns false if a query times out.
    async fn lacks(
        &self,
        rule: &CollectionErasure,
        found: Document,
        of: &MongoDb,
    ) -> Result<bool, TargetError> {
        let collection = self.database.collection::<Document>(&rule.collection);
        let limit = of.limits.replication;
        for filter in [doc! {}, found] {
            let any = filter.is_empty();
            let found = collection
                .find_one(filter)
                .projection(doc! {"_id": 1})
                .max_time(limit)
                .into_future();
            match asked(limit, found, "check the rule's fields").await {
                Ok(found) if found.is_some() == any => {}
                Ok(_) => return Ok(false),
                Err(failure) if failure.reason == FailureReason::Timeout => return Ok(false),
                Err(failure) => return Err(failure),
            }
        }
        Ok(true)
    }

    /// Recommends an index if the collection is large and has no usable one.
    async fn wants_index(
        &self,
        rule: &CollectionErasure,
        of: &MongoDb,
    ) -> Result<Option<Finding>, TargetError> {
        let (name, limit) = (&rule.collection, of.limits.response);
        let collection = self.database.collection::<Document>(name);
        let doing = "check the collection's indexes";
        let documents = asked(
            limit,
            collection.estimated_document_count().into_future(),
            doing,
        )
        .await?;
        if documents < MANY {
            return Ok(None);
        }
        let indexes = async {
            let indexes = collection.list_indexes().await?.with_type::<Document>();
            indexes.try_collect::<Vec<_>>().await
        };
        let indexes = asked(limit, indexes, doing).await?;
        Ok(missing_index(rule, &indexes).map(|field| {
            let words = format!(
                "no usable index covers the rule for collection {name}, so every batch of requests scans all {documents} documents. \
                 Create one with db.getCollection(\"{name}\").createIndex({{\"{field}\": 1}}, {{collation: {{locale: \"simple\"}}}})"
            );
            Finding::new(Severity::Advice, words)
        }))
    }
}

/// Returns the rule's write statements, restricted so that they match no document.
fn trial(rule: &CollectionErasure) -> Vec<Document> {
    let nobody = || vec![ObjectId::new().into()];
    let fields = rule.fields.keys();
    let nobodys = fields.map(|field| (field.clone(), nobody())).collect();
    let mut statements = statements(rule, &[&Query::with(rule, nobodys)]);
    for statement in &mut statements {
        let filter = statement.remove("q").unwrap_or_default();
        // A condition on `_id` lets the server see immediately that nothing matches.
        let none = doc! {"_id": one_of(&nobody())};
        statement.insert("q", doc! {"$and": [none, filter]});
    }
    statements
}

/// Reports that no document has a `where` field of the rule.
fn missing_field(name: &str, field: &str) -> Finding {
    let message = format!(
        "no document in collection {name} has the field {field}, so the rule never matches. Check the field name in the workflow"
    );
    Finding::new(Severity::Omission, message)
        .with_object(format!("{name}.{field}"))
        .with_legacy_detail(legacy_text::missing_field(name, field))
}

/// Reports that no document has an `only` value of the rule.
fn missing_value(name: &str, field: &str, value: &str) -> Finding {
    let message = format!(
        "no document in collection {name} has the value \"{value}\" in field {field}, so the rule never matches. Check the value in \
         the rule's \"only\" filter"
    );
    Finding::new(Severity::Omission, message)
        .with_object(format!("{name}.{field}"))
        .with_legacy_detail(legacy_text::missing_value(name, field, value))
}

/// Returns the findings that follow from a collection's options and name.
fn of_collection(rule: &CollectionErasure, collection: &Document) -> Vec<Finding> {
    let name = &rule.collection;
    let mut findings = Vec::new();
    let Ok(options) = collection.get_document("options") else {
        return findings;
    };
    if options.get_document("collation").is_ok() {
        let words = format!(
            "collection {name} has a default collation that can treat different spellings as equal, but Domicile matches identifiers \
             exactly and can miss such variants. Include every spelling in use when you submit a request"
        );
        let finding = Finding::new(Severity::Omission, words).with_object(name.clone());
        findings.push(finding.with_legacy_detail(legacy_text::collation(name)));
    }
    let images = options.get_document("changeStreamPreAndPostImages");
    if images.is_ok_and(|images| images.get_bool("enabled").unwrap_or(false)) {
        let words = format!(
            "collection {name} stores pre-images of changed and deleted documents (changeStreamPreAndPostImages), which retain erased \
             data. Configure the pre-images to expire, or set residueDays to cover their retention"
        );
        findings.push(Finding::new(Severity::Advice, words));
    }
    if let Some(bucket) = name.strip_suffix(".files")
        && rule.clear_fields.is_empty()
        && rule.take_out.is_none()
    {
        let words = format!(
            "the rule deletes GridFS metadata from {name}, but the file contents remain in {bucket}.chunks, which has no identifiers \
             to match on. Delete the files through the application, or store personal files elsewhere"
        );
        let finding = Finding::new(Severity::Omission, words).with_object(format!("{bucket}.chunks"));
        findings.push(finding.with_legacy_detail(legacy_text::gridfs_chunks(name, bucket)));
    }
    findings
}

/// Returns a field to index if no usable index starts with one of the rule's fields. Partial
/// indexes are not usable, and an index with a collation cannot serve exact matches.
fn missing_index<'r>(rule: &'r CollectionErasure, indexes: &[Document]) -> Option<&'r str> {
    let first = |index: &Document| {
        let usable =
            !index.contains_key("collation") && !index.contains_key("partialFilterExpression");
        let key = index.get_document("key").ok()?;
        key.keys().next().filter(|_| usable).cloned()
    };
    let mut indexed = indexes.iter().filter_map(first);
    if indexed.any(|field| rule.fields.contains_key(&field)) {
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
    fn an_index_helps_if_it_begins_with_a_field_and_compares_exactly() {
        let rule = rule("orders");
        let wanted = |indexes: &[Document]| missing_index(&rule, indexes).map(str::to_owned);
        let other = doc! {"key": {"_id": 1}};
        assert_eq!(wanted(std::slice::from_ref(&other)).as_deref(), Some("a"));
        assert_eq!(wanted(&[other, doc! {"key": {"b": 1, "x": 1}}]), None);
        for useless in [
            doc! {"key": {"x": 1, "a": 1}},
            doc! {"key": {"a": 1}, "collation": {"locale": "en"}},
            doc! {"key": {"a": 1}, "partialFilterExpression": {"x": 1}},
        ] {
            assert!(wanted(&[useless]).is_some());
        }
    }

    #[test]
    fn what_a_collection_keeps_is_said() {
        let found = |name: &str, options: Document| {
            let found = of_collection(&rule(name), &doc! {"options": options});
            found.into_iter().map(|f| f.severity).collect::<Vec<_>>()
        };
        assert_eq!(found("orders", doc! {}), []);
        assert_eq!(found("photos.files", doc! {}), [Severity::Omission]);
        let collation = doc! {"collation": {"locale": "en"}};
        assert_eq!(found("orders", collation), [Severity::Omission]);
        let images = doc! {"changeStreamPreAndPostImages": {"enabled": true}};
        assert_eq!(found("orders", images), [Severity::Advice]);
    }

    #[test]
    fn omissions_accepted_by_their_earlier_text_stay_accepted() {
        let finding = missing_field("orders", "custmerId");
        let earlier = "no document of orders has a field custmerId, so nobody is found there: correct the workflow if it is called \
            otherwise";
        assert!(finding.matches_acceptance(earlier), "{finding:?}");
        let finding = missing_value("versions", "kind", "customer");
        let earlier = "no document of versions has customer in kind, so nobody is found there: correct only if it is written \
            otherwise";
        assert!(finding.matches_acceptance(earlier), "{finding:?}");
        let options = doc! {"options": {"collation": {"locale": "en"}}};
        let finding = of_collection(&rule("orders"), &options).remove(0);
        let earlier = "orders takes texts for the same that are written otherwise (its collation), and people are looked for as they \
            are written: file requests with each spelling that is in use";
        assert!(finding.matches_acceptance(earlier), "{finding:?}");
        let finding = of_collection(&rule("photos.files"), &doc! {"options": {}}).remove(0);
        let earlier = "what the files of photos.files hold stays in photos.chunks, which has no identifiers: delete files by the \
            application, or keep people's files elsewhere";
        assert!(finding.matches_acceptance(earlier), "{finding:?}");
    }
}
