//! Validates the fields that only opt-outs and opt-ins have.

use std::collections::BTreeSet;

use domicile_api::rights_targets::OptOutPurpose;
use domicile_requests::model::{OptOutSource, PrivacyRequestKind, SubmissionOptions};

use crate::problem::{Fault, ProblemKind};
use crate::strict_json::FieldReader;

/// Takes the required field `purposes`, and returns its values sorted and without duplicates.
pub fn parse_purposes(
    fields: &mut FieldReader,
    faults: &mut Vec<Fault>,
) -> Option<Vec<OptOutPurpose>> {
    let expected = format!(
        "a list with at least one of {}",
        OptOutPurpose::ALL.map(OptOutPurpose::as_str).join(", ")
    );
    let purposes: BTreeSet<OptOutPurpose> = fields.take_typed("purposes", &expected, faults)?;
    if purposes.is_empty() {
        let detail = format!("purposes must not be empty: specify {expected}");
        faults.push(Fault::new(
            ProblemKind::Invalid,
            fields.pointer("purposes"),
            detail,
        ));
    }
    Some(Vec::from_iter(purposes))
}

/// Takes `purposes` and `source`, and returns options in which only these are set.
pub(super) fn parse_opt_out(
    fields: &mut FieldReader,
    kind: Option<PrivacyRequestKind>,
    faults: &mut Vec<Fault>,
) -> SubmissionOptions {
    let purposes = fields.take_if_set("purposes", |fields| parse_purposes(fields, faults));
    let source: Option<OptOutSource> = fields.take_if_set("source", |fields| {
        fields.take_typed("source", "gpc", faults)
    });
    let mut reject = |name: &str, detail: &str| {
        faults.push(Fault::new(
            ProblemKind::Invalid,
            fields.pointer(name),
            detail,
        ));
    };
    if kind != Some(PrivacyRequestKind::OptOut) {
        for (name, is_set) in [
            ("purposes", purposes.is_some()),
            ("source", source.is_some()),
        ] {
            if is_set && kind.is_some() {
                reject(
                    name,
                    &format!(
                        "only an opt-out can have {name}: omit the field, or change the request type to opt-out"
                    ),
                );
            }
        }
        return SubmissionOptions::default();
    }
    let purposes = purposes.unwrap_or_else(|| OptOutPurpose::DEFAULT.into());
    if purposes.contains(&OptOutPurpose::Processing) && (purposes.len() > 1 || source.is_some()) {
        reject(
            "purposes",
            "the purpose processing requires identity verification, which must not delay other purposes or a preference signal: \
             submit it as a separate request",
        );
    }
    SubmissionOptions {
        purposes,
        source,
        ..SubmissionOptions::default()
    }
}
