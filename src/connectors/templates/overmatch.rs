//! Keeps erasures and exports from using a key template that can match other data subjects' keys. The
//! Redis, NATS and S3 connectors refuse such a request until the template is corrected or accepted.
//!
//! Only the template and the request's identifiers decide. Stored keys are never inspected, because
//! only the application knows what their names mean.

use uuid::Uuid;

use super::{Segment, Template, separator_error};
use crate::{Connector, ExportWriter, Subject, TargetError};
use domicile_erasure::guards::ErasureGuards;
use domicile_requests::evidence::Evidence;
use domicile_requests::identifier_scheme::is_id_name;
use domicile_requests::identifier_variants::{is_email_address, trim};
use domicile_requests::model::{Finding, Severity};

/// The characters besides letters and digits that are common in usernames and email addresses.
const NAME_PUNCTUATION: &str = ".-_+@";

/// How a target structures its keys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum KeyKind {
    /// The first word may be just the application's name.
    RedisKey,
    /// The first token determines the entity type.
    NatsSubject,
}

/// One way in which a template can match other people's data.
pub struct Overmatch {
    omission: Finding,
    /// `None` if the template matches too much with any identifier.
    placeholder: Option<OpenPlaceholder>,
}

/// A placeholder that a wildcard can extend to a longer identifier, if that contains `delimiter`.
struct OpenPlaceholder {
    name: String,
    delimiter: String,
}

impl OpenPlaceholder {
    fn is_delimiter_common(&self) -> bool {
        let is_common = |c: char| c.is_alphanumeric() || NAME_PUNCTUATION.contains(c);
        self.delimiter.chars().all(is_common)
    }

    /// Returns whether a number implies that no other value extends it. The login `12` does not,
    /// because `12.monkeys` can be one too.
    fn delimits_numbers(&self) -> bool {
        !is_digits(&self.delimiter) && (is_id_name(&self.name) || !self.is_delimiter_common())
    }

    /// Returns whether the form of `value` rules out a longer identifier that contains it.
    fn delimits(&self, value: &str) -> bool {
        Uuid::try_parse(value).is_ok()
            || is_digits(value.trim_start_matches('+')) && self.delimits_numbers()
            || is_email_address(value) && !self.is_delimiter_common()
    }
}

fn is_digits(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

impl Overmatch {
    /// Describes a template in which only `delimiter` separates the identifier `name` from arbitrary
    /// text. `longer` is an example of an identifier that `ada` then matches.
    #[must_use]
    pub fn longer_identifier(
        noun: &str,
        text: &str,
        name: &str,
        (delimiter, longer): (&str, &str),
    ) -> Self {
        let detail = format!(
            "{noun} {text} can match other data subjects: a request with the {name} 'ada' also matches the data of '{longer}'. If no \
             {name} contains '{delimiter}', add the {noun} to spec.acceptedOmissions with the reason NoPersonalData. Otherwise, list \
             exact names"
        );
        Self {
            omission: Finding::new(Severity::Omission, detail).with_object(text),
            placeholder: Some(OpenPlaceholder {
                name: name.to_owned(),
                delimiter: delimiter.to_owned(),
            }),
        }
    }

    /// Returns what the configuration check can report without knowing the identifiers.
    fn finding(&self) -> Option<Finding> {
        let omission = self.omission.clone();
        match &self.placeholder {
            None => Some(Finding {
                blocks_erasure: true,
                ..omission
            }),
            Some(placeholder) if placeholder.delimits_numbers() => None,
            Some(OpenPlaceholder { name, .. }) => Some(Finding {
                severity: Severity::Advice,
                detail: format!(
                    "requests wait unless their {name} is a UUID, because {}",
                    omission.detail
                ),
                ..omission
            }),
        }
    }

    fn check(&self, subject: Subject<'_>, guards: ErasureGuards<'_>) -> Result<(), TargetError> {
        let Some(placeholder) = &self.placeholder else {
            return guards.check_accepted(&self.omission);
        };
        let OpenPlaceholder { name, delimiter } = placeholder;
        let values = subject.identifiers.values(name).iter().map(|v| trim(v));
        for value in values.filter(|value| !placeholder.delimits(value)) {
            // This request disproves what an acceptance states.
            if value.contains(delimiter.as_str()) {
                return Err(separator_error(name, delimiter));
            }
            guards.check_accepted(&self.omission)?;
        }
        Ok(())
    }
}

/// Applies the overmatches of all templates of a target.
pub struct OvermatchGuard(pub Vec<Overmatch>);

impl OvermatchGuard {
    #[must_use]
    pub fn from_templates(templates: &[Template], kind: KeyKind) -> Self {
        let overmatches = templates.iter().flat_map(|t| t.find_overmatches(kind));
        Self(overmatches.collect())
    }

    pub fn findings(&self) -> impl Iterator<Item = Finding> {
        self.0.iter().filter_map(Overmatch::finding)
    }

    /// Fails if a template that is not accepted can reach other people with these identifiers.
    fn check(&self, subject: Subject<'_>, guards: ErasureGuards<'_>) -> Result<(), TargetError> {
        self.0.iter().try_for_each(|o| o.check(subject, guards))
    }

    /// Returns the data subjects that pass the guard, and each one's refusal.
    #[must_use]
    pub fn screen<'s>(
        &self,
        subjects: &[Subject<'s>],
        guards: ErasureGuards<'_>,
    ) -> (Vec<Subject<'s>>, Vec<Option<TargetError>>) {
        let mut passed = Vec::with_capacity(subjects.len());
        let mut refusals = Vec::with_capacity(subjects.len());
        for subject in subjects {
            let refusal = self.check(*subject, guards).err();
            if refusal.is_none() {
                passed.push(*subject);
            }
            refusals.push(refusal);
        }
        (passed, refusals)
    }

    pub async fn export(
        &self,
        connector: &dyn Connector,
        subject: Subject<'_>,
        guards: ErasureGuards<'_>,
        writer: &mut dyn ExportWriter,
    ) -> Result<Evidence, TargetError> {
        self.check(subject, guards)?;
        connector.export(subject, writer).await
    }
}

impl Template {
    fn find_overmatches(&self, kind: KeyKind) -> Vec<Overmatch> {
        use Segment::{Literal, Placeholder, Wildcard};
        let text = &self.text;
        let noun = match kind {
            KeyKind::RedisKey => "key",
            KeyKind::NatsSubject => "subject",
        };
        if self.matches_any_entity_type(kind) {
            let detail = format!(
                "{noun} {text} matches any {noun} that contains the identifier, including that of an order or a product with the same ID. \
                 List one pattern for each kind of personal data instead, or accept this omission if no such {noun}s exist"
            );
            return vec![Overmatch {
                omission: Finding::new(Severity::Omission, detail).with_object(text),
                placeholder: None,
            }];
        }
        let splits = (1..self.segments.len()).map(|at| self.segments.split_at(at));
        let overmatches = splits.filter_map(|split| {
            let (name, delimiter, longer) = match split {
                ([.., Placeholder(name)], [Literal(after), rest @ ..])
                    if rest.contains(&Wildcard) =>
                {
                    (name, after, format!("ada{after}lovelace"))
                }
                // A NATS wildcard before a placeholder matches exactly one token.
                ([rest @ .., Literal(before)], [Placeholder(name), ..])
                    if kind == KeyKind::RedisKey && rest.contains(&Wildcard) =>
                {
                    (name, before, format!("augusta{before}ada"))
                }
                _ => return None,
            };
            let example = (delimiter.as_str(), longer.as_str());
            Some(Overmatch::longer_identifier(noun, text, name, example))
        });
        overmatches.collect()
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

#[cfg(test)]
mod tests {
    use super::KeyKind::{NatsSubject, RedisKey};
    use super::*;
    use crate::FailureReason::{Identifier, Refused};
    use domicile_requests::model::Identifiers;

    fn guard(kind: KeyKind, text: &str) -> OvermatchGuard {
        OvermatchGuard::from_templates(&[Template::parse(text).unwrap()], kind)
    }

    #[test]
    fn check_reports_what_the_template_alone_shows() {
        let (omission, advice) = (Some(Severity::Omission), Some(Severity::Advice));
        for (kind, text, expected) in [
            (RedisKey, "*:{customerId}", omission),
            (RedisKey, "*:{customerId}:*", omission),
            (RedisKey, "*-*-{id}", omission),
            (RedisKey, "app:*:{customerId}", omission),
            (RedisKey, "session:{email}-*", advice),
            (RedisKey, "app:*.{login}:cart", advice),
            (RedisKey, "avatar:{customerId}.*", None),
            (RedisKey, "app:*:order:{customerId}", None),
            (RedisKey, "app:*:{customerId}:cart", None),
            (RedisKey, "{customerId}:*", None),
            (RedisKey, "session:{email}:*", None),
            (RedisKey, "avatar:{userName}.png", None),
            // The first token names the entity type, and the wildcard stands for an event.
            (NatsSubject, "orders.*.{customerId}", None),
            (NatsSubject, "orders.{customerId}.*", None),
            (NatsSubject, "seen.*.by-{account}", None),
            (NatsSubject, "users.{account}.*", advice),
            (NatsSubject, "*.{customerId}", omission),
        ] {
            let finding = guard(kind, text).findings().next();
            assert_eq!(finding.as_ref().map(|f| f.severity), expected, "{text}");
            let blocks = finding.is_some_and(|f| f.blocks_erasure && f.matches_acceptance(text));
            assert_eq!(blocks, expected == omission, "{text}");
        }
    }

    #[test]
    fn identifier_that_a_longer_one_can_contain_needs_an_acceptance() {
        const UUID: &str = "550e8400-e29b-41d4-a716-446655440000";
        for (kind, text, value, expected) in [
            (NatsSubject, "users.{id}.*", "ada", Some(Refused)),
            (NatsSubject, "users.{id}.*", "ada.l", Some(Identifier)),
            (NatsSubject, "users.{id}.*", " 12", None),
            (NatsSubject, "users.{login}.*", "12", Some(Refused)),
            (NatsSubject, "users.{login}.*", UUID, None),
            (NatsSubject, "users.{login}.{id}.*", "12", Some(Refused)),
            (NatsSubject, "users.*.{id}", "ada", None),
            (RedisKey, "cart-{id}-*", UUID, None),
            (RedisKey, "cart-{id}0*", "12", Some(Refused)),
            (RedisKey, "cart:{id}:*", "ada", Some(Refused)),
            (RedisKey, "cart:*:user:{id}", "ada", Some(Refused)),
            (RedisKey, "cart:{login}:*", "+12", None),
            (RedisKey, "cart:{login}:*", "a@x.co", None),
            (RedisKey, "cart:{login}.uk*", "a@x.co", Some(Refused)),
            (RedisKey, "cart:{id}:items", "ada", None),
            (RedisKey, "*:{id}", "12", Some(Refused)),
        ] {
            let identifiers = Identifiers::from_iter([("id", value), ("login", value)]);
            let subject = Subject {
                identifiers: &identifiers,
            };
            let refusal = |accepted_omissions: &[&str]| {
                let guards = ErasureGuards {
                    accepted_omissions,
                    ..ErasureGuards::default()
                };
                let result = guard(kind, text).check(subject, guards);
                result.err().map(|error| error.reason)
            };
            assert_eq!(refusal(&[]), expected, "{text} {value}");
            let unacceptable = expected.filter(|reason| *reason == Identifier);
            assert_eq!(refusal(&[text]), unacceptable, "{text} {value}");
        }
    }
}
