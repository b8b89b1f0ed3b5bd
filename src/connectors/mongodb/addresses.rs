//! Finds the letter cases in which a MongoDB collection stores the email addresses of a batch.
//!
//! A collation applies to a whole command, where it would also widen the comparison of IDs. A read
//! therefore collects the stored spellings first, and all other commands select by them exactly.

use std::collections::{BTreeMap, BTreeSet};

use mongodb::bson::{Bson, Document, doc};
use mongodb::options::{Collation, CollationStrength};

use super::array_elements::one_of;
use super::client::MongoClient;
use super::count::ReadOptions;
use super::queries::{SubjectQuery, project_field};
use super::values::field_values;
use domicile_api::rights_targets::CollectionErasure;
use domicile_requests::identifier_variants::canonical_address;
use domicile_shared::target_error::TargetError;

const LOCALE: &str = "en";

/// Returns the options with which an index on `field` serves the search for spellings.
pub fn index_options(field: &str) -> String {
    format!("{{name: \"{field}_any_case\", collation: {{locale: \"{LOCALE}\", strength: 2}}}}")
}

/// Returns whether an index has the collation of [`index_options`].
pub fn ignores_case(index: &Document) -> bool {
    index.get_document("collation").is_ok_and(|collation| {
        collation.get_str("locale").is_ok_and(|l| l == LOCALE)
            && collation.get_i32("strength").is_ok_and(|s| s == 2)
    })
}

fn canonical(value: &Bson) -> Option<String> {
    canonical_address(value.as_str()?)
}

impl MongoClient {
    /// Extends a rule's queries by the stored spellings of their email addresses.
    pub async fn add_stored_spellings(
        &self,
        rule: &CollectionErasure,
        mut queries: Vec<&mut SubjectQuery>,
        options: &ReadOptions,
    ) -> Result<(), TargetError> {
        let collation = Collation::builder()
            .locale(LOCALE)
            .strength(CollationStrength::Secondary);
        let options = ReadOptions {
            collation: Some(collation.build()),
            ..options.clone()
        };
        for field in rule.fields.keys() {
            let values = queries.iter().flat_map(|query| query.values(field));
            let addresses: Vec<Bson> = values.filter(|v| canonical(v).is_some()).cloned().collect();
            if addresses.is_empty() {
                continue;
            }
            // `$group` would merge the spellings, because it applies the collation too.
            let pipeline = vec![
                doc! {"$match": {field: one_of(&addresses)}},
                project_field(field),
            ];
            // The collation equates more than letter cases, so the canonical form decides.
            let mut stored: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
            self.aggregate(rule, pipeline, &options, |row| {
                for text in field_values(row, field)
                    .into_iter()
                    .filter_map(Bson::as_str)
                {
                    if let Some(address) = canonical_address(text) {
                        stored.entry(address).or_default().insert(text.to_owned());
                    }
                }
            })
            .await?;
            for query in &mut queries {
                let own: BTreeSet<String> =
                    query.values(field).iter().filter_map(canonical).collect();
                let spellings = own.iter().filter_map(|address| stored.get(address));
                query.add_values(field, spellings.flatten().map(Bson::from));
            }
        }
        Ok(())
    }
}
