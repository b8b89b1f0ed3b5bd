//! Validates that an S3 response matches its request, and normalizes the responses of other vendors
//! to Amazon's format.
//!
//! A response to a different operation must never be mistaken for an empty result.

use crate::fault::Fault;
use crate::xml::Element;
use domicile_ledger::failure::{TargetError, FailureReason};

/// Root element of an object listing.
const OBJECTS: &str = "ListBucketResult";
/// Root element of a version listing.
const VERSIONS: &str = "ListVersionsResult";
/// The expected root element for each bucket-level query parameter. Any other document would look
/// like an empty result, such as the list of all buckets from an object store that interprets the
/// URL as its service root.
const ANSWERS: [(&str, &str); 8] = [
    ("versions", VERSIONS),
    ("list-type", OBJECTS),
    ("uploads", "ListMultipartUploadsResult"),
    ("delete", "DeleteResult"),
    ("versioning", "VersioningConfiguration"),
    ("replication", "ReplicationConfiguration"),
    ("lifecycle", "LifecycleConfiguration"),
    ("object-lock", "ObjectLockConfiguration"),
];
/// Subresources that some object stores do not support, and for which they return a plain object
/// listing.
const UNKNOWN: [&str; 5] = [
    "versions",
    "versioning",
    "replication",
    "lifecycle",
    "object-lock",
];
/// Element names in a version listing of Google Cloud Storage, with their S3 equivalents.
const GOOGLES: [(&str, &str); 3] = [
    ("Generation", "VersionId"),
    ("NextMarker", "NextKeyMarker"),
    ("NextGenerationMarker", "NextVersionIdMarker"),
];

/// Returns `response` if it matches the query and the bucket. `operation` describes the request in
/// error messages.
///
/// Fails with `NotImplemented` if the object store ignored the subresource, and with a protocol
/// error for any other mismatch.
pub fn accept(
    answer: Element,
    query: &[(&str, &str)],
    (bucket, doing, google): (&str, &str, bool),
) -> Result<Element, Fault> {
    let mut known = ANSWERS.iter();
    let of = known.find(|(what, _)| query.iter().any(|(asked, _)| asked == what));
    let name = answer.child("Name").map(|name| name.text.as_str());
    let Some((what, expected)) = of else {
        return Ok(answer);
    };
    if answer.name == *expected && name.is_none_or(|name| name == bucket) {
        return Ok(answer);
    }
    if answer.name == OBJECTS && name == Some(bucket) {
        if google && *what == "versions" {
            return Ok(as_amazon(answer));
        }
        if UNKNOWN.contains(what) {
            let words = format!("the object store does not support the request to {doing}");
            return Err(Fault {
                code: "NotImplemented".into(),
                failure: TargetError::new(FailureReason::Refused, words),
            });
        }
    }
    let words = format!(
        "the endpoint returned a response that is not for bucket {bucket}; check the endpoint URL"
    );
    Err(TargetError::new(FailureReason::Protocol, words).mark_maybe_applied().into())
}

/// Converts a version listing of Google Cloud Storage to the S3 format.
fn as_amazon(mut list: Element) -> Element {
    let rename = |element: &mut Element| {
        let amazons = GOOGLES.iter().find(|(googles, _)| element.name == *googles);
        if let Some((_, amazons)) = amazons {
            (*amazons).clone_into(&mut element.name);
        }
    };
    VERSIONS.clone_into(&mut list.name);
    for child in &mut list.children {
        rename(child);
        child.children.iter_mut().for_each(rename);
    }
    list
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accepted(text: &str, what: &str, google: bool) -> Result<Element, Fault> {
        let answer = Element::parse(text.as_bytes()).unwrap_or_default();
        accept(
            answer,
            &[(what, ""), ("prefix", "a/")],
            ("photos", "do it", google),
        )
    }

    #[test]
    fn an_answer_to_another_question_is_no_empty_list() {
        let is = |text: &str, what: &str| accepted(text, what, false).is_ok();
        let list = "<ListVersionsResult><Name>photos</Name></ListVersionsResult>";
        assert!(is(list, "versions"));
        assert!(is(&list.replace("<Name>photos</Name>", ""), "versions"));
        assert!(!is(&list.replace("photos", "mails"), "versions"));
        for another in [
            "",
            "<ListAllMyBucketsResult/>",
            "<html/>",
            "<ListBucketResult/>",
        ] {
            for (what, _) in ANSWERS.iter().filter(|(_, name)| *name != OBJECTS) {
                let fault = accepted(another, what, true).err().unwrap();
                assert_eq!(
                    fault.failure.reason,
                    FailureReason::Protocol,
                    "{another} for {what}"
                );
            }
        }
    }

    #[test]
    fn a_store_that_lists_its_objects_doesnt_know_the_question() {
        let list = "<ListBucketResult><Name>photos</Name><Contents/></ListBucketResult>";
        for what in UNKNOWN {
            let fault = accepted(list, what, false).err().unwrap();
            assert!(fault.is_unknown() && fault.failure.reason == FailureReason::Refused);
        }
        assert!(!accepted(list, "uploads", false).err().unwrap().is_unknown());
        let of_others = list.replace("photos", "mails");
        assert!(
            !accepted(&of_others, "versions", false)
                .err()
                .unwrap()
                .is_unknown()
        );
    }

    #[test]
    fn googles_list_of_versions_is_read() {
        let list = "<ListBucketResult><Name>photos</Name><IsTruncated>true</IsTruncated><NextMarker>a/2</NextMarker>\
                    <NextGenerationMarker>9</NextGenerationMarker><Version><Key>a/1</Key><Generation>7</Generation></Version>\
                    </ListBucketResult>";
        let read = accepted(list, "versions", true).unwrap();
        assert_eq!(read.text_of("NextKeyMarker"), "a/2");
        assert_eq!(read.text_of("NextVersionIdMarker"), "9");
        assert_eq!(read.child("Version").unwrap().text_of("VersionId"), "7");
    }
}
