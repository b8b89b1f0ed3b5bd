//! What was observed during a step: counts, times and object names, but no personal data.

mod facts;
pub mod labels;
#[cfg(test)]
mod tests;
mod values;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

pub use facts::{Fact, FactKind};
pub use values::*;

/// A set of [`Fact`]s. It stays in its stored form, so that nothing that another release wrote is lost.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Evidence(Map<String, Value>);

impl Evidence {
    /// Replaces any fact with the same JSON key.
    pub fn record(&mut self, fact: Fact) {
        self.extend([fact]);
    }

    /// Records a list of names, unless it is empty.
    pub fn record_names(
        &mut self,
        fact: fn(Vec<String>) -> Fact,
        names: impl IntoIterator<Item: ToString>,
    ) {
        let names = Vec::from_iter(names.into_iter().map(|name| name.to_string()));
        self.extend((!names.is_empty()).then(|| fact(names)));
    }

    /// Returns whether there is an entry of any shape under the key of `kind`.
    #[must_use]
    pub fn has(&self, kind: FactKind) -> bool {
        self.contains_key(kind.key())
    }

    pub fn remove(&mut self, kind: FactKind) -> Option<Value> {
        self.0.remove(kind.key())
    }

    /// Iterates over the facts, without descending into nested evidence.
    pub fn facts(&self) -> impl Iterator<Item = Fact> {
        self.iter().map(|(key, value)| {
            let fact = kinds_under(key).find_map(|kind| kind.parse(value));
            fact.unwrap_or_else(|| Fact::Unknown(key.clone(), value.clone()))
        })
    }
}

impl Fact {
    /// Nested evidence is already JSON, so it is moved instead of copied.
    fn into_entry(self) -> (String, Value) {
        let (kind, value) = match self {
            Self::Probe(probe) => (FactKind::Probe, probe.0.into()),
            Self::Erasures(all) => (FactKind::Erasures, all.into_iter().map(|e| e.0).collect()),
            other => return other.serialize_entry(),
        };
        (kind.key().to_owned(), value)
    }
}

fn kinds_under(key: &str) -> impl Iterator<Item = &'static FactKind> {
    FactKind::ALL.iter().filter(move |kind| kind.key() == key)
}

impl std::ops::Deref for Evidence {
    type Target = Map<String, Value>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl Extend<Fact> for Evidence {
    fn extend<I: IntoIterator<Item = Fact>>(&mut self, facts: I) {
        self.0.extend(facts.into_iter().map(Fact::into_entry));
    }
}

impl FromIterator<Fact> for Evidence {
    fn from_iter<I: IntoIterator<Item = Fact>>(facts: I) -> Self {
        Self(facts.into_iter().map(Fact::into_entry).collect())
    }
}

impl<const N: usize> From<[Fact; N]> for Evidence {
    fn from(facts: [Fact; N]) -> Self {
        Self::from_iter(facts)
    }
}
