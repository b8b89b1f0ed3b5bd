//! The wording that earlier releases gave to omissions. An omission is a warning from a connector's
//! configuration check that personal data may escape erasure. It keeps privacy requests open until
//! an administrator fixes or accepts it.
//!
//! These texts must not change. An entry of `spec.acceptedOmissions` can name an omission by its
//! whole text, so changing one character would void existing acceptances and keep requests open
//! after an upgrade. The texts are only matched, never displayed. A new kind of omission needs no
//! entry here.

use crate::collateral_loss::CollateralLoss;

/// MongoDB and OpenSearch: an array holds several data subjects.
pub fn shared_array(collection: &str, list: &str, loss: CollateralLoss) -> String {
    let lost = match loss {
        CollateralLoss::Documents => "deletes these documents, with what they have of the others",
        CollateralLoss::Array => {
            "clears the whole list, so that nobody finds the others by it any more"
        }
    };
    format!(
        "documents of {collection} have several people in {list}, and erasing one {lost}: have only the person taken out (takeOut: {list}), \
         unless all in such a list is one person's"
    )
}

/// MongoDB and OpenSearch: a field holds the IDs of several entity types.
pub fn polymorphic_id(collection: &str, field: &str, kind: &str) -> String {
    format!(
        "the rule of {collection} leaves out which kind of thing {field} has the number of, so that documents of others with the same number \
         go, too: add only: {{{kind}: …}} with what {kind} is where it is a person"
    )
}

/// Kafka: a topic allows unclean leader election.
pub fn unclean_leader_election(name: &str) -> String {
    format!(
        "a replica of topic {name} may take over that lacks the last records, and bring erased people back: set \
         unclean.leader.election.enable to false"
    )
}

/// Kafka: a topic never deletes tombstones.
pub fn retained_tombstones(name: &str) -> String {
    format!(
        "topic {name} keeps tombstones for ever, and with them the keys of who was erased: set delete.retention.ms"
    )
}

/// MongoDB: no document of collection `name` has a field that the erasure rule matches on.
pub fn missing_field(name: &str, field: &str) -> String {
    format!(
        "no document of {name} has a field {field}, so nobody is found there: correct the workflow if it is called otherwise"
    )
}

/// MongoDB: no document of collection `name` has the value that the rule's `only` filter requires.
pub fn missing_value(name: &str, field: &str, value: &str) -> String {
    format!(
        "no document of {name} has {value} in {field}, so nobody is found there: correct only if it is written otherwise"
    )
}

/// MongoDB: a collection has a default collation.
pub fn collation(name: &str) -> String {
    format!(
        "{name} takes texts for the same that are written otherwise (its collation), and people are looked for as they are written: \
         file requests with each spelling that is in use"
    )
}

/// MongoDB: a rule deletes GridFS metadata but not the chunks.
pub fn gridfs_chunks(name: &str, bucket: &str) -> String {
    format!(
        "what the files of {name} hold stays in {bucket}.chunks, which has no identifiers: delete files by the application, or keep \
         people's files elsewhere"
    )
}

/// NATS: the server refused to list the streams. `error` is the error message of this release. The
/// earlier wording of the cause is derived from it.
pub fn stream_listing_refused(stream: &str, error: &str) -> String {
    let cause = if error.contains("_INBOX.>") {
        "the server doesn't let the URL's user hear answers: allow it to subscribe to _INBOX.>"
            .to_owned()
    } else if error.contains("$JS.API.STREAM.LIST") {
        "the server doesn't let the URL's user ask $JS.API.STREAM.LIST: allow it to publish there"
            .to_owned()
    } else {
        let code = error.rsplit(' ').next().unwrap_or_default();
        format!(
            "JetStream refused something of stream {stream} with error {code} (while listing all streams)"
        )
    };
    format!("whether other streams copy this one can't be seen: {cause}")
}

/// NATS: no message has any of the subjects of the rules.
pub fn unmatched_subjects(stream: &str, subjects: &[&str]) -> String {
    let subjects = subjects.join(" or ");
    format!(
        "stream {stream} has messages, and none of them has a subject such as {subjects}: see under which subjects they are kept (nats \
         stream subjects), since a mapping may append something, and correct the workflow"
    )
}

/// NATS: stream `name` mirrors or sources the target's stream.
pub fn downstream(stream: &str, name: &str) -> String {
    format!(
        "stream {name} copies stream {stream}, and keeps who is erased here: make it a target, too"
    )
}

/// NATS: the target's stream mirrors or sources stream `name`.
pub fn upstream(stream: &str, name: &str) -> String {
    format!(
        "stream {stream} copies stream {name}, which keeps who is erased here, and may bring them back: make it a target, too"
    )
}

/// OpenSearch: no document matches the `only` filter.
pub fn unmatched_filter(index: &str, fields: &str) -> String {
    format!(
        "no document of index {index} has in {fields} what only says, so nobody is found there: correct it if it is written otherwise"
    )
}

/// OpenSearch: documents have values that are not indexed.
pub fn ignored_values(index: &str, fields: &str, count: u64) -> String {
    format!(
        "{count} documents of index {index} have {fields} without its being indexed, since there were too many fields \
         (ignore_dynamic_beyond_limit) or it was malformed, so that no search finds people there: add the field to the mapping, and \
         index these documents anew"
    )
}

/// OpenSearch: indices are in cold storage.
pub fn cold_indices(names: &[&str]) -> String {
    let names = name_list(names);
    format!(
        "index {names} is in cold storage, where nobody is found or erased, and whoever is in it is back when it is attached: attach \
         it for requests, or have it deleted in time"
    )
}

/// OpenSearch: data streams have a failure store.
pub fn failure_store(names: &[&str]) -> String {
    let names = name_list(names);
    format!(
        "data stream {names} keeps documents that it rejected, as they were sent, and no search finds people in them (failure store): \
         have them expire within residueDays, or turn it off and delete its indices"
    )
}

/// OpenSearch: an alias hides documents.
pub fn filtered_alias(index: &str) -> String {
    format!(
        "alias {index} shows only a part of its indices (filter or search_routing), and people stay in the others: name the indices \
         themselves"
    )
}

/// OpenSearch: some indices of a pattern lack a field.
pub fn unmapped_field(names: &[&str], field: &str) -> String {
    let names = name_list(names);
    format!(
        "index {names} has no field {field}, so nobody is found there: if it has people's data, give it a rule of its own"
    )
}

/// S3: the bucket is replicated to `bucket`.
pub fn replicated_bucket(bucket: &str) -> String {
    format!(
        "the bucket is copied to {bucket}, or was, and objects stay there when they are erased here: add a target for it"
    )
}

fn name_list(names: &[&str]) -> String {
    match names.split_at_checked(3) {
        Some((first, rest)) if !rest.is_empty() => {
            format!("{} (and {} others)", first.join(", "), rest.len())
        }
        _ => names.join(", "),
    }
}
