//! Loads a privacy team's own templates for the letters that the desk drafts to data subjects, and
//! fills in their placeholders. The templates come from a mounted ConfigMap.
//!
//! Each file is named after its letter and language. An invalid template is reported, and the
//! default letter is used in its place.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context as _, bail};
use domicile_requests::actions::Letter;
use domicile_shared::files::read_bounded;
use jiff::civil::Date;
use jiff::fmt::strtime;

use crate::languages::is_language_tag;

/// The language of the default letters, and of templates whose file name has no language tag.
pub const DEFAULT_LANGUAGE: &str = "en";
/// The ConfigMap key whose text replaces [`DEFAULT_SIGNATURE`] below the default letters.
const SIGNATURE_KEY: &str = "signature";
const DEFAULT_SIGNATURE: &str = "The Privacy Team";
/// The ConfigMap key whose text replaces [`DEFAULT_SUBJECT`] in the subject line of emails.
const SUBJECT_KEY: &str = "subject";
const DEFAULT_SUBJECT: &str = "Your privacy request";
const MAX_SUBJECT_CHARS: usize = 150;
/// Precedes the name of a template for appeals.
pub(super) const APPEAL_PREFIX: &str = "appeal-";
/// The size limit of a ConfigMap.
const MAX_TEMPLATE_BYTES: u64 = 1 << 20;

/// Month names for `%B`, by language.
const MONTH_NAMES: [(&str, &str); 6] = [
    (
        "de",
        "Januar Februar März April Mai Juni Juli August September Oktober November Dezember",
    ),
    (
        "es",
        "enero febrero marzo abril mayo junio julio agosto septiembre octubre noviembre diciembre",
    ),
    (
        "fr",
        "janvier février mars avril mai juin juillet août septembre octobre novembre décembre",
    ),
    (
        "it",
        "gennaio febbraio marzo aprile maggio giugno luglio agosto settembre ottobre novembre dicembre",
    ),
    (
        "nl",
        "januari februari maart april mei juni juli augustus september oktober november december",
    ),
    (
        "pt",
        "janeiro fevereiro março abril maio junho julho agosto setembro outubro novembro dezembro",
    ),
];

/// The value of a template placeholder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PlaceholderValue {
    /// Inserted verbatim.
    Text(String),
    /// Formatted for the letter's language.
    Date(Date),
}

/// Placeholder values, by name. `None` means that the placeholder has no value for this request.
pub type Placeholders = BTreeMap<&'static str, Option<PlaceholderValue>>;

/// A team's custom letter templates.
#[derive(Clone, Debug, Default)]
pub struct CustomTemplates {
    /// Template texts, by language and name.
    templates: BTreeMap<(String, String), String>,
    signature: Option<String>,
    subject: Option<String>,
    /// Validation errors, to show to the templates' author.
    pub errors: Vec<String>,
}

impl CustomTemplates {
    /// Loads the templates in `dir`. A missing directory is not an error.
    #[must_use]
    pub fn load(dir: &Path) -> Self {
        let mut templates = Self::default();
        let Ok(files) = std::fs::read_dir(dir) else {
            return templates;
        };
        let names = files.filter_map(|file| file.ok()?.file_name().into_string().ok());
        // The kubelet's own entries start with a dot.
        let names: BTreeSet<String> = names.filter(|name| !name.starts_with('.')).collect();
        if names.is_empty() {
            let empty_error = "The ConfigMap in spec.desk.lettersFrom does not exist or is empty.";
            templates.errors.push(empty_error.to_owned());
        }
        for name in names {
            let text = read_bounded(&dir.join(&name), MAX_TEMPLATE_BYTES);
            let text = text.ok().flatten().map(String::from_utf8);
            if let Err(error) = templates.add(&name, text.and_then(Result::ok)) {
                templates.errors.push(format!("{name}: {error:#}."));
            }
        }
        templates
    }

    /// Validates and stores the ConfigMap entry `file`, which is the signature or a template named
    /// `NAME[.LANGUAGE][.txt]`. `text` is `None` if the entry could not be read as UTF-8.
    fn add(&mut self, file: &str, text: Option<String>) -> anyhow::Result<()> {
        let text = text.context("the value is not valid UTF-8 text")?;
        let file = file.strip_suffix(".txt").unwrap_or(file);
        if file == SIGNATURE_KEY {
            self.signature = Some(text.trim().to_owned()).filter(|text| !text.is_empty());
            return Ok(());
        }
        if file == SUBJECT_KEY {
            let subject = text.trim();
            if !(1..=MAX_SUBJECT_CHARS).contains(&subject.chars().count())
                || subject.contains(|c: char| c.is_control() || c == '{')
            {
                bail!(
                    "write one line of at most {MAX_SUBJECT_CHARS} characters, without placeholders"
                );
            }
            self.subject = Some(subject.to_owned());
            return Ok(());
        }
        let (name, language) = file.split_once('.').unwrap_or((file, DEFAULT_LANGUAGE));
        let placeholders = match name {
            crate::code::TEMPLATE_NAME => Some(crate::code::placeholders("x", "x")),
            _ => letter_for_name(name).map(example_placeholders),
        };
        let placeholders = placeholders.with_context(|| {
            format!(
                "unknown template name {name}; valid names are {}, {}",
                valid_names().join(", "),
                crate::code::TEMPLATE_NAME
            )
        })?;
        if !is_language_tag(language) {
            bail!("{language} is not a valid language tag; use a tag such as de or pt-BR");
        }
        render_template(&text, language, &placeholders)?;
        let essential = ["code", "link"]
            .into_iter()
            .find(|name| placeholders.contains_key(name));
        if let Some(name) = essential.filter(|name| !text.contains(&format!("{{{name}}}"))) {
            bail!("add the placeholder {{{name}}}, without which the recipient cannot continue");
        }
        self.templates
            .insert((language.to_owned(), name.to_owned()), text);
        Ok(())
    }

    /// Returns the sender's name and contact details for the default letters.
    #[must_use]
    pub fn signature(&self) -> &str {
        self.signature.as_deref().unwrap_or(DEFAULT_SIGNATURE)
    }

    /// Returns the start of the subject line of emails.
    #[must_use]
    pub fn subject(&self) -> &str {
        self.subject.as_deref().unwrap_or(DEFAULT_SUBJECT)
    }

    /// Returns the languages that have templates. English is always included.
    #[must_use]
    pub fn languages(&self) -> BTreeSet<&str> {
        let languages = self.templates.keys().map(|(language, _)| language.as_str());
        languages.chain([DEFAULT_LANGUAGE]).collect()
    }

    /// Renders the first template in `names` that exists in `language`.
    #[must_use]
    pub fn render(
        &self,
        language: &str,
        names: &[String],
        placeholders: &Placeholders,
    ) -> Option<String> {
        let mut rendered = names.iter().filter_map(|name| {
            let text = self.templates.get(&(language.to_owned(), name.clone()))?;
            render_template(text, language, placeholders).ok()
        });
        rendered.next()
    }
}

/// Returns the suffixes that a letter's template name may have, such as `-deletion`. The empty
/// suffix names a generic template, which the final response does not have.
fn name_suffixes(letter: Letter) -> &'static [&'static str] {
    match letter {
        Letter::Receipt | Letter::Extension => {
            &["", "-deletion", "-access", "-correction", "-opt-out"]
        }
        Letter::Refusal => &[
            "",
            "-not-verifiable",
            "-not-the-person",
            "-exempt",
            "-other",
        ],
        Letter::Release => &[""],
        Letter::Answer => &[
            "-deletion",
            "-access",
            "-correction",
            "-opt-out",
            "-nobody-found",
            "-expired",
            "-released",
        ],
    }
}

/// The start of each letter's template names: `receipt` is the acknowledgment, `refusal` the denial
/// notice and `answer` the final response.
const BASE_NAMES: [(&str, Letter); 5] = [
    ("receipt", Letter::Receipt),
    ("extension", Letter::Extension),
    ("release", Letter::Release),
    ("refusal", Letter::Refusal),
    ("answer", Letter::Answer),
];

fn valid_names() -> Vec<String> {
    let names = BASE_NAMES.iter().flat_map(|(base_name, letter)| {
        let suffixes = name_suffixes(*letter).iter();
        suffixes.map(move |suffix| format!("{base_name}{suffix}"))
    });
    names.collect()
}

fn letter_for_name(name: &str) -> Option<Letter> {
    let name = name.strip_prefix(APPEAL_PREFIX).unwrap_or(name);
    let name = crate::opt_outs::unqualified_template_name(name);
    let found = BASE_NAMES.iter().find(|(base_name, letter)| {
        let suffix = name.strip_prefix(base_name);
        suffix.is_some_and(|suffix| name_suffixes(*letter).contains(&suffix))
    });
    found.map(|(_, letter)| *letter)
}

/// Returns every placeholder of `letter` with an example value, to validate templates.
pub(super) fn example_placeholders(letter: Letter) -> Placeholders {
    let (text, day) = (
        PlaceholderValue::Text("x".to_owned()),
        PlaceholderValue::Date(Date::constant(2026, 12, 31)),
    );
    let common = [("reference", &text), ("received", &day), ("today", &day)];
    let specific: &[(&str, &PlaceholderValue)] = match letter {
        Letter::Receipt | Letter::Extension => &[("answer-by", &day)],
        Letter::Refusal => &[
            ("complaint-pages", &text),
            ("section", &text),
            ("unverified", &text),
        ],
        Letter::Release => &[
            ("available-until", &day),
            ("complaint-pages", &text),
            ("link", &text),
            ("omitted", &text),
            ("unverified", &text),
        ],
        Letter::Answer => &[
            ("complaint-pages", &text),
            ("copies-remain", &text),
            ("copies-until", &day),
            ("kept", &text),
            ("omitted", &text),
            ("unverified", &text),
        ],
    };
    let entries = common.iter().chain(specific);
    entries
        .map(|(name, value)| (*name, Some((*value).clone())))
        .collect()
}

/// Fills in the placeholders of a template. Drops lines with a placeholder that has no value, and
/// collapses consecutive blank lines.
fn render_template(
    text: &str,
    language: &str,
    placeholders: &Placeholders,
) -> anyhow::Result<String> {
    let mut lines: Vec<String> = Vec::new();
    for (number, line) in text.trim().lines().enumerate() {
        let filled = render_line(line.trim_end(), language, placeholders)
            .with_context(|| format!("line {}", number + 1))?;
        let after_empty = lines.last().is_none_or(String::is_empty);
        lines.extend(filled.filter(|line| !(line.is_empty() && after_empty)));
    }
    Ok(lines.join("\n").trim_end().to_owned())
}

/// Fills in each `{name}` or `{name:date format}`. Returns `None` if a placeholder has no value.
fn render_line(
    line: &str,
    language: &str,
    placeholders: &Placeholders,
) -> anyhow::Result<Option<String>> {
    let mut filled = Some(String::new());
    let mut rest = line;
    while let Some((before, after)) = rest.split_once('{') {
        let (placeholder, after) = after
            .split_once('}')
            .context("a placeholder is missing its closing }")?;
        let (name, date_format) = placeholder
            .split_once(':')
            .map_or((placeholder, None), |(n, f)| (n, Some(f)));
        let value = placeholders.get(name).with_context(|| {
            let supported: Vec<String> = placeholders
                .keys()
                .map(|name| format!("{{{name}}}"))
                .collect();
            format!(
                "unknown placeholder {{{placeholder}}}; this letter supports {}",
                supported.join(", ")
            )
        })?;
        let value = match value {
            Some(PlaceholderValue::Text(text)) => Some(text.clone()),
            Some(PlaceholderValue::Date(day)) => {
                let default_format = if language == DEFAULT_LANGUAGE {
                    "%-d %B %Y"
                } else {
                    "%Y-%m-%d"
                };
                let date_format = localize_format(date_format.unwrap_or(default_format), language, *day).with_context(|| {
                    format!("{{{placeholder}}} would print an English month or weekday name; use a numeric format such as {{{name}:%d.%m.%Y}}")
                })?;
                let formatted = strtime::format(date_format, *day).ok();
                Some(formatted.with_context(|| {
                    format!("{{{placeholder}}} has an invalid date format; use a format such as {{{name}:%d.%m.%Y}}")
                })?)
            }
            None => None,
        };
        filled = filled
            .zip(value)
            .map(|(filled, value)| filled + before + &value);
        rest = after;
    }
    Ok(filled.map(|filled| filled + rest))
}

/// Replaces `%B` with the month's name in the letter's language, because strftime has English names
/// only. Returns `None` if the format needs a name that is not available in that language.
fn localize_format(format: &str, language: &str, day: Date) -> Option<String> {
    let language = language.split('-').next().unwrap_or(language);
    if language == DEFAULT_LANGUAGE {
        return Some(format.to_owned());
    }
    let (mut localized, mut rest) = (String::new(), format);
    while let Some(start) = rest.find('%') {
        let (before, directive) = rest.split_at(start);
        // Flags and a width may precede the conversion letter.
        let letter = directive
            .get(1..)?
            .find(|c: char| c.is_ascii_alphabetic() || c == '%');
        let (directive, after) = directive.split_at(letter.map_or(directive.len(), |at| at + 2));
        localized.push_str(before);
        if directive == "%B" {
            let (_, months) = MONTH_NAMES.iter().find(|(code, _)| *code == language)?;
            localized.push_str(
                months
                    .split(' ')
                    .nth(usize::try_from(day.month() - 1).ok()?)?,
            );
        } else if directive.ends_with(['A', 'a', 'B', 'b', 'h']) {
            return None;
        } else {
            localized.push_str(directive);
        }
        rest = after;
    }
    Some(localized + rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load_templates(files: &[(&str, &str)]) -> CustomTemplates {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in files {
            std::fs::write(dir.path().join(name), text).unwrap();
        }
        CustomTemplates::load(dir.path())
    }

    #[test]
    fn fills_placeholders_and_drops_lines_without_value() {
        let german = "Guten Tag,\n\nIhre Daten sind seit dem {today:%-d.%-m.%Y} gelöscht.\n\nBehalten müssen wir: {kept}.\n\nNummer {reference}\n";
        let templates = load_templates(&[
            ("answer-deletion.de", german),
            ("receipt", "Until {answer-by}."),
            ("receipt.pt-BR.txt", "Até {answer-by}."),
        ]);
        assert_eq!(templates.errors, [""; 0]);
        assert_eq!(Vec::from_iter(templates.languages()), ["de", "en", "pt-BR"]);
        let mut placeholders = example_placeholders(Letter::Answer);
        let names = ["answer-deletion".to_owned()];
        let text = templates.render("de", &names, &placeholders).unwrap();
        assert!(text.contains("\n\nBehalten müssen wir: x.\n\n"), "{text}");
        placeholders.insert("kept", None);
        assert_eq!(
            templates.render("de", &names, &placeholders).unwrap(),
            "Guten Tag,\n\nIhre Daten sind seit dem 31.12.2026 gelöscht.\n\nNummer x"
        );
        assert_eq!(templates.render("en", &names, &placeholders), None);
        let names = ["receipt-access", "receipt"].map(str::to_owned);
        let text = |language| {
            templates
                .render(language, &names, &example_placeholders(Letter::Receipt))
                .unwrap()
        };
        assert_eq!(
            [text("en"), text("pt-BR")],
            ["Until 31 December 2026.", "Até 2026-12-31."]
        );
    }

    #[test]
    fn signature_key_replaces_default_signature() {
        assert_eq!(CustomTemplates::default().signature(), DEFAULT_SIGNATURE);
        assert_eq!(
            load_templates(&[("signature", " \n")]).signature(),
            DEFAULT_SIGNATURE
        );
        let custom = load_templates(&[("signature", "Privacy Office\nExample Inc.\n")]);
        assert_eq!(custom.signature(), "Privacy Office\nExample Inc.");
        assert_eq!(custom.errors, [""; 0]);
    }

    #[test]
    fn month_names_are_localized_or_reported() {
        let date = |language, format| {
            render_template(
                &format!("{{today:{format}}}"),
                language,
                &example_placeholders(Letter::Receipt),
            )
        };
        assert_eq!(date("de", "%d. %B %Y").unwrap(), "31. Dezember 2026");
        assert_eq!(date("pt-BR", "%-d de %B").unwrap(), "31 de dezembro");
        assert_eq!(date("en-US", "%a, %B %-d").unwrap(), "Thu, December 31");
        for (language, format) in [("pl", "%d %B"), ("de", "%A"), ("de", "%^b")] {
            let error = format!("{:#}", date(language, format).unwrap_err());
            assert!(
                error.contains("would print an English month or weekday name"),
                "{error}"
            );
        }
    }

    #[test]
    fn errors_name_location_and_valid_alternatives() {
        for (name, text, expected) in [
            (
                "greeting.de",
                "",
                "unknown template name greeting; valid names are receipt, receipt-deletion, ",
            ),
            ("answer.de", "", "unknown template name answer"),
            ("receipt.deutsch", "", "deutsch is not a valid language tag"),
            (
                "receipt.de",
                "a\n{refrence}",
                "line 2: unknown placeholder {refrence}; this letter supports {answer-by}, {received}, {reference}, {today}.",
            ),
            ("receipt.de", "{kept}", "unknown placeholder {kept}"),
            (
                "receipt.de",
                "{today",
                "a placeholder is missing its closing }",
            ),
            (
                "receipt.de",
                "{today:%Q}",
                "{today:%Q} has an invalid date format",
            ),
            (
                "receipt.de",
                "{today:%H}",
                "{today:%H} has an invalid date format",
            ),
        ] {
            let templates = load_templates(&[(name, text), ("refusal.fr", "Non.")]);
            assert_eq!(templates.errors.len(), 1);
            let error = &templates.errors[0];
            assert!(
                error.starts_with(&format!("{name}: ")) && error.contains(expected),
                "{error}"
            );
            assert!(
                templates.languages().contains("fr"),
                "valid templates are still loaded"
            );
        }
        assert!(load_templates(&[]).errors[0].contains("does not exist"));
        let dir = tempfile::tempdir().unwrap();
        let missing = dir.path().join("none");
        assert_eq!(CustomTemplates::load(&missing).errors, [""; 0]);
    }
}
