//! The sentences of a letter about retained data, and about skipped or unverified work. They
//! never depend on a legal hold.

use std::collections::BTreeSet;

use domicile_requests::exceptions::explain_exception;
use domicile_requests::outcome::{Limitation, Retention, RetentionScope};

use crate::REASON_PLACEHOLDER;

pub(crate) const UNBOUNDED_RESIDUE: &str = "Residual copies may remain in our storage or backups, and we cannot give a date by which they are gone.";

pub(crate) fn describe_limitations(limitations: &BTreeSet<Limitation>) -> Option<String> {
    let sentences = Vec::from_iter(limitations.iter().copied().map(describe_limitation));
    (!sentences.is_empty()).then(|| sentences.join(" "))
}

fn describe_limitation(limitation: Limitation) -> &'static str {
    match limitation {
        Limitation::SharedIdentifier => {
            "This does not cover data that is stored only under contact details that another account also uses, because we cannot \
             attribute that data to you."
        }
        Limitation::MissingIdentifier => {
            "This does not cover any data that is stored only under other details, such as an account number. If you send us those \
             details, we will search again."
        }
        Limitation::RemovedSystem => {
            "Our systems changed while your request was open, and we could not check those that were removed."
        }
        Limitation::ErasedSeparately => {
            "Some kinds of records are deleted by a separate process or when they expire, which may not have happened yet."
        }
        Limitation::Unverified => {
            "For some systems, we rely on the confirmation of our staff or service providers, which we have not verified."
        }
        Limitation::Unconfirmed => {
            "We have instructed other parties that may hold your personal data to carry out your request. They have not confirmed \
             that they have done so."
        }
        Limitation::SharedRecords => "We have kept records that also belong to other people.",
        Limitation::NotCovered => {
            "This does not cover some kinds of records that we have not searched."
        }
        Limitation::PossiblyErased => {
            "Because of a technical fault, we cannot rule out that data was deleted before this decision."
        }
        Limitation::PossibleArchive => "We have not searched any long-term archives.",
    }
}

pub(crate) fn describe_retention(kept: &Retention) -> String {
    let (ground, system) = (
        kept.ground.as_deref().unwrap_or(REASON_PLACEHOLDER),
        &kept.target,
    );
    match &kept.scope {
        RetentionScope::Target(Some(code)) => {
            let purpose = explain_exception(code).unwrap_or(REASON_PLACEHOLDER);
            format!("{ground}, for any data in our system \"{system}\", which we need {purpose}")
        }
        RetentionScope::Table(table) => {
            format!("{ground}, for the \"{table}\" records in our system \"{system}\"")
        }
        RetentionScope::Target(None) | RetentionScope::Omission => ground.to_owned(),
    }
}
