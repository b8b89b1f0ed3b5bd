//! Reports configured key templates, such as `*:{customerId}`, that can match other data subjects'
//! keys even with a valid identifier. The Redis, NATS and S3 connectors return the findings from their
//! configuration checks. Each blocks erasures until the template is corrected or accepted.
//!
//! The findings are derived from the template alone. Stored keys are never inspected, because only
//! the application knows what their names mean.

use futures::FutureExt as _;
use futures::future::BoxFuture;

use super::{Segment, Template};
use crate::{SubjectResults, TargetError};
use domicile_erasure::guards::ErasureGuards;
use domicile_erasure::row_keys::is_id_column;
use domicile_requests::evidence::Evidence;
use domicile_requests::model::{Finding, Severity};

/// The characters besides letters and digits that occur in IDs, usernames and email addresses.
const IDENTIFIER_PUNCTUATION: &str = ".-_+@";

/// How a target structures its keys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum KeyKind {
    /// The first word may be just the application's name.
    RedisKey,
    /// The first token determines the entity type.
    NatsSubject,
}

impl Template {
    /// Reports a template that can match the keys of other data subjects or other entities.
    #[must_use]
    pub fn find_overmatch(&self, kind: KeyKind) -> Option<Finding> {
        use Segment::{Literal, Placeholder, Wildcard};
        let text = &self.text;
        let noun = match kind {
            KeyKind::RedisKey => "key",
            KeyKind::NatsSubject => "subject",
        };
        if self.matches_any_entity_type(kind) {
            let cause = format!(
                "matches any {noun} that contains the identifier, including that of an order or a product with the same ID. List one \
                 pattern for each kind of personal data instead, or accept this omission if no such {noun}s exist"
            );
            return Some(overmatch_finding(noun, text, &cause));
        }
        self.segments.windows(3).find_map(|window| {
            let (name, literal, longer) = match window {
                [Placeholder(name), Literal(after), Wildcard] => {
                    (name, after, format!("ada{after}lovelace"))
                }
                // A NATS wildcard cannot extend into the token of the identifier.
                [Wildcard, Literal(before), Placeholder(name)] if kind == KeyKind::RedisKey => {
                    (name, before, format!("augusta{before}ada"))
                }
                _ => return None,
            };
            // A NATS wildcard is a whole token, so a dot is the only way to delimit it. That is safe
            // for an ID, which the application must already keep within one token.
            if kind == KeyKind::NatsSubject && is_id_column(name) {
                return None;
            }
            find_longer_identifier(noun, text, name, (literal, &longer))
        })
    }

    /// Returns whether a wildcard precedes the identifier, and no word next to the identifier names
    /// the entity type.
    fn matches_any_entity_type(&self, kind: KeyKind) -> bool {
        let is_word = |segment: &Segment| matches!(segment, Segment::Literal(text) if text.contains(char::is_alphanumeric));
        let first_placeholder = self
            .segments
            .iter()
            .position(|p| matches!(p, Segment::Placeholder(_)));
        let (before, after) = self.segments.split_at(first_placeholder.unwrap_or(0));
        let last_wildcard = before
            .iter()
            .rposition(|segment| *segment == Segment::Wildcard);
        let after_wildcard = before.get(last_wildcard.unwrap_or(0)..).unwrap_or_default();
        let names_entity_type = after_wildcard.iter().any(is_word)
            || after.get(1).is_some_and(is_word)
            || kind == KeyKind::NatsSubject && before.iter().any(is_word);
        last_wildcard.is_some() && !names_entity_type
    }
}

/// Reports a template in which only `literal` separates an identifier from arbitrary text, if that can
/// occur inside an identifier too. `longer` is an example of such an identifier.
#[must_use]
pub fn find_longer_identifier(
    noun: &str,
    text: &str,
    identifier: &str,
    (literal, longer): (&str, &str),
) -> Option<Finding> {
    let can_occur = |c: char| c.is_alphanumeric() || IDENTIFIER_PUNCTUATION.contains(c);
    literal.chars().all(can_occur).then(|| {
        let cause = format!(
            "can match other data subjects: a request with the {identifier} 'ada' also matches the data of '{longer}'. Delimit the \
             placeholder with a character that cannot occur in {identifier}, or list exact names, or accept this omission if no \
             {identifier} contains '{literal}'"
        );
        overmatch_finding(noun, text, &cause)
    })
}

/// Runs `erasure` only if all `overmatches` are accepted. The ledger cannot block it while it lacks the
/// findings, as when the target was unreachable at the last check.
pub fn erase_if_accepted<'a>(
    mut overmatches: impl Iterator<Item = Finding>,
    guards: ErasureGuards<'_>,
    erasure: BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>>,
) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
    match overmatches.try_for_each(|finding| guards.check_accepted(&finding)) {
        Ok(()) => erasure,
        Err(error) => std::future::ready(Err(error)).boxed(),
    }
}

fn overmatch_finding(noun: &str, text: &str, cause: &str) -> Finding {
    Finding {
        blocks_erasure: true,
        ..Finding::new(Severity::Omission, format!("{noun} {text} {cause}")).with_object(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn templates_that_match_other_subjects_block_erasures() {
        use KeyKind::{NatsSubject, RedisKey};
        for (kind, text, blocks) in [
            (RedisKey, "*:{customerId}", true),
            (RedisKey, "*:{customerId}:*", true),
            (RedisKey, "*-*-{id}", true),
            (RedisKey, "app:*:{customerId}", true),
            (RedisKey, "avatar:{customerId}.*", true),
            (RedisKey, "session:{email}-*", true),
            (RedisKey, "cart-{customerId}_v*", true),
            (RedisKey, "app:*.{login}:cart", true),
            (RedisKey, "app:*:order:{customerId}", false),
            (RedisKey, "app:*:{customerId}:cart", false),
            (RedisKey, "{customerId}:*", false),
            (RedisKey, "session:{email}:*", false),
            (RedisKey, "avatar:{userName}.png", false),
            // The first token names the entity type, and the wildcard stands for an event.
            (NatsSubject, "orders.*.{customerId}", false),
            (NatsSubject, "orders.{customerId}.*", false),
            (NatsSubject, "seen.*.by-{account}", false),
            (NatsSubject, "users.{account}.*", true),
            (NatsSubject, "*.{customerId}", true),
        ] {
            let finding = Template::parse(text).unwrap().find_overmatch(kind);
            let blocking = finding.filter(|f| f.blocks_erasure && f.matches_acceptance(text));
            assert_eq!(blocking.is_some(), blocks, "{text}");
        }
    }
}
