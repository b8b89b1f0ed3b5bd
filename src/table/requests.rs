//! A request as a table says it, and as gateways take it.
//!
//! Owns that the same row is the same request, however often a table is filed: its key is made of what it asks for, for whom, under
//! which laws and since when.

use std::collections::{BTreeMap, BTreeSet};

use domicile_api::rights_workflow::Regime;
use domicile_rules::deadlines::{rules, rules::Kind};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::dates::Received;

/// Who a person is: names of identifiers, each with its values, in their order and none twice. There may be a hundred thousand, so it is as
/// small as it can be.
#[derive(Clone, PartialEq, Eq)]
pub struct Identifiers(Vec<(String, Vec<String>)>);

impl From<BTreeMap<String, BTreeSet<String>>> for Identifiers {
    fn from(all: BTreeMap<String, BTreeSet<String>>) -> Self {
        let each = all.into_iter();
        Self(
            each.map(|(name, values)| (name, values.into_iter().collect()))
                .collect(),
        )
    }
}

impl Identifiers {
    /// Names and values.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &[String])> {
        let all = self.0.iter();
        all.map(|(name, values)| (name.as_str(), values.as_slice()))
    }

    fn json(&self) -> Value {
        let all = self.0.iter();
        let all = all.map(|(name, values)| (name.clone(), json!(values)));
        Value::Object(all.collect())
    }
}

/// A request.
#[derive(Clone, PartialEq, Eq)]
pub struct Request {
    /// What is asked for.
    pub kind: Kind,
    /// Under which laws; none: all of the workflow's.
    pub laws: Vec<Regime>,
    /// Who the person is.
    pub identifiers: Identifiers,
    /// When it came in.
    pub received: Received,
    /// The data subject's own text. It is not part of the key, so that editing it does not create a second request.
    pub message: Option<String>,
}

impl Request {
    /// The key by which a gateway knows it again.
    #[must_use]
    pub fn key(&self) -> String {
        let mut key = "table-".to_owned();
        for byte in self.digest() {
            let digit = |n: u8| char::from_digit(n.into(), 16).unwrap_or_default();
            key.extend([digit(byte >> 4), digit(byte & 15)]);
        }
        key
    }

    /// The same as bytes.
    #[must_use]
    pub fn digest(&self) -> [u8; 32] {
        let laws: Vec<&str> = self.laws.iter().map(|law| rules(*law).id).collect();
        let received = self.received.to_string();
        let text = json!([1, self.kind, laws, self.identifiers.json(), received]).to_string();
        Sha256::digest(text).into()
    }

    /// It as gateways take it. `known`: the workflow's laws.
    #[must_use]
    pub fn body(&self, channel: &str, known: &[Regime], now: Timestamp) -> Value {
        let laws = if self.laws.is_empty() {
            known
        } else {
            &self.laws
        };
        let mut body = json!({
            "kind": self.kind,
            "identifiers": self.identifiers.json(),
            "channel": channel,
            "receivedAt": moment(self.received, laws).min(now),
        });
        if !self.laws.is_empty() {
            let laws = self.laws.iter().map(|law| rules(*law).id);
            body["regimes"] = laws.collect();
        }
        if let Some(message) = &self.message {
            body["message"] = message.as_str().into();
        }
        body
    }
}

/// The last moment that is on this day wherever the laws look at it.
fn moment(received: Received, laws: &[Regime]) -> Timestamp {
    let day = match received {
        Received::At(moment) => return moment,
        Received::On(day) => day,
    };
    let end = day.at(23, 59, 59, 0);
    let of_laws = laws.iter().filter_map(|law| {
        let zone = TimeZone::get(rules(*law).zones.received_in).ok()?;
        Some(end.to_zoned(zone).ok()?.timestamp())
    });
    let anywhere = || {
        end.to_zoned(TimeZone::UTC)
            .map_or(Timestamp::MIN, |z| z.timestamp())
    };
    of_laws.min().unwrap_or_else(anywhere)
}
