//! Defines a privacy request that was imported from a spreadsheet row, its idempotency key, and its
//! JSON body for the gateway (the HTTPS API that accepts requests).
//!
//! The key is derived from the request type, purposes, identifiers, laws and date received.
//! Importing the same row again therefore does not create a second request. The key has the
//! identifiers as they are written, so that it matches the keys in ledgers and survives a change of
//! the rules.

use std::collections::{BTreeMap, BTreeSet};

use domicile_api::rights_targets::OptOutPurpose;
use domicile_api::rights_workflow::Regime;
use domicile_requests::identifier_scheme::IdentifierScheme;
use domicile_rules::deadlines::{rules, rules::PrivacyRequestKind};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::dates::ReceiptTime;

/// A data subject's identifiers: each name with its values, sorted and deduplicated.
///
/// Stored in vectors rather than maps to save memory, because an import may hold 100,000 requests.
#[derive(Clone, PartialEq, Eq)]
pub struct Identifiers(Vec<(String, Vec<String>)>);

impl From<BTreeMap<String, BTreeSet<String>>> for Identifiers {
    fn from(by_name: BTreeMap<String, BTreeSet<String>>) -> Self {
        let entries = by_name.into_iter();
        Self(
            entries
                .map(|(name, values)| (name, values.into_iter().collect()))
                .collect(),
        )
    }
}

impl Identifiers {
    /// Iterates over the identifier names and their values.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &[String])> {
        let entries = self.0.iter();
        entries.map(|(name, values)| (name.as_str(), values.as_slice()))
    }

    fn to_json(&self) -> Value {
        let entries = self.0.iter();
        let entries = entries.map(|(name, values)| (name.clone(), json!(values)));
        Value::Object(entries.collect())
    }
}

/// A privacy request from a spreadsheet row or the desk's form.
#[derive(Clone, PartialEq, Eq)]
pub struct ImportedRequest {
    pub kind: PrivacyRequestKind,
    /// The applicable laws. If empty, all of the workflow's laws apply.
    pub laws: Vec<Regime>,
    pub identifiers: Identifiers,
    pub received: ReceiptTime,
    /// The data subject's own text. It is not part of the key, so that editing it does not create a
    /// second request.
    pub message: Option<String>,
    /// The sorted purposes of an opt-out. If empty, the defaults apply.
    pub purposes: Vec<OptOutPurpose>,
}

impl ImportedRequest {
    /// Earlier releases submitted every opt-out with the default purposes, so these are omitted
    /// from the key and the body. Other purposes were never submitted, and need a key of their own.
    fn explicit_purposes(&self) -> Option<Value> {
        let is_default = self.purposes.is_empty() || self.purposes == OptOutPurpose::DEFAULT;
        (!is_default).then(|| json!(self.purposes))
    }

    /// Returns the key by which the gateway recognizes a repeated submission.
    #[must_use]
    pub fn idempotency_key(&self) -> String {
        let mut key = "table-".to_owned();
        for byte in self.digest(&self.identifiers.to_json()) {
            let digit = |n: u8| char::from_digit(n.into(), 16).unwrap_or_default();
            key.extend([digit(byte >> 4), digit(byte & 15)]);
        }
        key
    }

    /// Returns a digest that is the same for all spellings of the request's identifiers.
    pub(crate) fn canonical_digest(&self, scheme: &IdentifierScheme) -> [u8; 32] {
        let pairs = self
            .identifiers
            .iter()
            .flat_map(|(name, values)| values.iter().map(move |value| (name, value)));
        let canonical = scheme.canonical_identifiers(&pairs.collect());
        self.digest(&json!(canonical.iter().collect::<Vec<_>>()))
    }

    fn digest(&self, identifiers: &Value) -> [u8; 32] {
        let laws: Vec<&str> = self.laws.iter().map(|law| rules(*law).id).collect();
        let received = self.received.to_string();
        let mut text = json!([1, self.kind, laws, identifiers, received]).to_string();
        text.extend(self.explicit_purposes().map(|list| list.to_string()));
        Sha256::digest(text).into()
    }

    /// Returns the JSON body for submitting the request to the gateway. `channel` is how the
    /// request reached the organization. `workflow_regimes` are all configured privacy laws, which
    /// apply if the request names none.
    #[must_use]
    pub fn to_gateway_body(
        &self,
        channel: &str,
        workflow_regimes: &[Regime],
        now: Timestamp,
    ) -> Value {
        let laws = if self.laws.is_empty() {
            workflow_regimes
        } else {
            &self.laws
        };
        let mut body = json!({
            "kind": self.kind,
            "identifiers": self.identifiers.to_json(),
            "channel": channel,
            "receivedAt": receipt_timestamp(self.received, laws).min(now),
        });
        if !self.laws.is_empty() {
            let laws = self.laws.iter().map(|law| rules(*law).id);
            body["regimes"] = laws.collect();
        }
        if let Some(purposes) = self.explicit_purposes() {
            body["purposes"] = purposes;
        }
        if let Some(message) = &self.message {
            body["message"] = message.as_str().into();
        }
        body
    }
}

/// Converts the time of receipt to a timestamp. A date becomes 23:59:59 on that day. If `laws` use
/// different time zones, the earliest of those instants applies. Without laws, UTC applies.
fn receipt_timestamp(received: ReceiptTime, laws: &[Regime]) -> Timestamp {
    let day = match received {
        ReceiptTime::Timestamp(timestamp) => return timestamp,
        ReceiptTime::Date(day) => day,
    };
    let end_of_day = day.at(23, 59, 59, 0);
    let per_law = laws.iter().filter_map(|law| {
        let zone = TimeZone::get(rules(*law).zones.received_in).ok()?;
        Some(end_of_day.to_zoned(zone).ok()?.timestamp())
    });
    let utc_fallback = || {
        end_of_day
            .to_zoned(TimeZone::UTC)
            .map_or(Timestamp::MIN, |z| z.timestamp())
    };
    per_law.min().unwrap_or_else(utc_fallback)
}
