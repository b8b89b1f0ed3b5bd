//! Loads a team's custom letter templates from a mounted ConfigMap and fills in their placeholders.
//!
//! Each file is named after its letter and language. An invalid template is reported, and the
//! default letter is used in its place.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use domicile_ledger::acts::Letter;
use domicile_shared::files::read_bounded;
use jiff::civil::Date;
use jiff::fmt::strtime;

/// The language of the default letters, and of templates whose file name has no language tag.
pub const ENGLISH: &str = "en";
/// The ConfigMap key whose text replaces [`DEFAULT_SIGNATURE`] below the default letters.
const SIGNATURE_KEY: &str = "signature";
const DEFAULT_SIGNATURE: &str = "The Privacy Team";
/// The size limit of a ConfigMap.
const LONGEST: u64 = 1 << 20;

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
pub enum Fact {
    /// Inserted verbatim.
    Text(String),
    /// Formatted for the letter's language.
    Day(Date),
}

/// Placeholder values, by name. `None` means that the placeholder has no value for this request.
pub type Facts = BTreeMap<&'static str, Option<Fact>>;

/// A team's custom letter templates.
#[derive(Clone, Debug, Default)]
pub struct Own {
    /// Template texts, by language and name.
    texts: BTreeMap<(String, String), String>,
    signature: Option<String>,
    /// Validation errors, to show to the templates' author.
    pub mistakes: Vec<String>,
}

impl Own {
    /// Loads the templates in `dir`. A missing directory is not an error.
    #[must_use]
    pub fn read(folder: &Path) -> Self {
        let mut own = Self::default();
        let Ok(files) = std::fs::read_dir(folder) else {
            return own;
        };
        let names = files.filter_map(|file| file.ok()?.file_name().into_string().ok());
        // The kubelet's own entries start with a dot.
        let names: BTreeSet<String> = names.filter(|name| !name.starts_with('.')).collect();
        if names.is_empty() {
            let nothing = "The ConfigMap in spec.desk.lettersFrom does not exist or is empty.";
            own.mistakes.push(nothing.to_owned());
        }
        for name in names {
            let text = read_bounded(&folder.join(&name), LONGEST);
            let text = text.ok().flatten().map(String::from_utf8);
            if let Err(why) = own.add(&name, text.and_then(Result::ok)) {
                own.mistakes.push(format!("{name}: {why}."));
            }
        }
        own
    }

    fn add(&mut self, file: &str, text: Option<String>) -> Result<(), String> {
        let text = text.ok_or("the value is not valid UTF-8 text")?;
        let file = file.strip_suffix(".txt").unwrap_or(file);
        if file == SIGNATURE_KEY {
            self.signature = Some(text.trim().to_owned()).filter(|text| !text.is_empty());
            return Ok(());
        }
        let (name, language) = file.split_once('.').unwrap_or((file, ENGLISH));
        let letter = letter(name).ok_or_else(|| {
            format!(
                "unknown template name {name}; valid names are {}",
                names().join(", ")
            )
        })?;
        if !is_language(language) {
            return Err(format!(
                "{language} is not a valid language tag; use a tag such as de or pt-BR"
            ));
        }
        fill(&text, language, &examples(letter))?;
        self.texts
            .insert((language.to_owned(), name.to_owned()), text);
        Ok(())
    }

    /// Returns the sender's name and contact details for the default letters.
    #[must_use]
    pub fn signature(&self) -> &str {
        self.signature.as_deref().unwrap_or(DEFAULT_SIGNATURE)
    }

    /// Returns the languages that have templates. English is always included.
    #[must_use]
    pub fn languages(&self) -> BTreeSet<&str> {
        let own = self.texts.keys().map(|(language, _)| language.as_str());
        own.chain([ENGLISH]).collect()
    }

    /// Renders the first template in `names` that exists in `language`.
    #[must_use]
    pub fn text(&self, language: &str, names: &[String], facts: &Facts) -> Option<String> {
        let mut all = names.iter().filter_map(|name| {
            let text = self.texts.get(&(language.to_owned(), name.clone()))?;
            fill(text, language, facts).ok()
        });
        all.next()
    }
}

/// Returns the suffixes that a letter's template name may have. The final response has no generic
/// template.
fn variants(letter: Letter) -> &'static [&'static str] {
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
        Letter::Answer => &[
            "-deletion",
            "-access",
            "-correction",
            "-opt-out",
            "-nobody-found",
            "-expired",
        ],
    }
}

const LETTERS: [(&str, Letter); 4] = [
    ("receipt", Letter::Receipt),
    ("extension", Letter::Extension),
    ("refusal", Letter::Refusal),
    ("answer", Letter::Answer),
];

fn names() -> Vec<String> {
    let all = LETTERS.iter().flat_map(|(word, letter)| {
        let variants = variants(*letter).iter();
        variants.map(move |variant| format!("{word}{variant}"))
    });
    all.collect()
}

fn letter(name: &str) -> Option<Letter> {
    let found = LETTERS.iter().find(|(word, letter)| {
        let variant = name.strip_prefix(word);
        variant.is_some_and(|variant| variants(*letter).contains(&variant))
    });
    found.map(|(_, letter)| *letter)
}

/// Accepts language tags such as `de`, `pt-BR` and `zh-Hant`.
fn is_language(tag: &str) -> bool {
    let (language, place) = tag
        .split_once('-')
        .map_or((tag, None), |(l, p)| (l, Some(p)));
    let place = place.is_none_or(|place| {
        matches!(place.len(), 2 | 4) && place.bytes().all(|b| b.is_ascii_alphabetic())
    });
    place && matches!(language.len(), 2 | 3) && language.bytes().all(|b| b.is_ascii_lowercase())
}

/// Returns every placeholder of `letter` with an example value, to validate templates.
pub(super) fn examples(letter: Letter) -> Facts {
    let (text, day) = (
        Fact::Text("x".to_owned()),
        Fact::Day(Date::constant(2026, 12, 31)),
    );
    let always = [("reference", &text), ("received", &day), ("today", &day)];
    let more: &[(&str, &Fact)] = match letter {
        Letter::Receipt | Letter::Extension => &[("answer-by", &day)],
        Letter::Refusal => &[("section", &text)],
        Letter::Answer => &[("copies-until", &day), ("kept", &text), ("omitted", &text)],
    };
    let all = always.iter().chain(more);
    all.map(|(name, fact)| (*name, Some((*fact).clone())))
        .collect()
}

/// Fills in the placeholders of a template. Drops lines with a placeholder that has no value, and
/// collapses consecutive blank lines.
fn fill(text: &str, language: &str, facts: &Facts) -> Result<String, String> {
    let mut lines: Vec<String> = Vec::new();
    for (number, line) in text.trim().lines().enumerate() {
        let filled = fill_line(line.trim_end(), language, facts);
        let filled = filled.map_err(|why| format!("line {}: {why}", number + 1))?;
        let after_empty = lines.last().is_none_or(String::is_empty);
        lines.extend(filled.filter(|line| !(line.is_empty() && after_empty)));
    }
    Ok(lines.join("\n").trim_end().to_owned())
}

fn fill_line(line: &str, language: &str, facts: &Facts) -> Result<Option<String>, String> {
    let mut filled = Some(String::new());
    let mut rest = line;
    while let Some((before, after)) = rest.split_once('{') {
        let (place, after) = after
            .split_once('}')
            .ok_or("a placeholder is missing its closing }")?;
        let (name, form) = place
            .split_once(':')
            .map_or((place, None), |(n, f)| (n, Some(f)));
        let fact = facts.get(name).ok_or_else(|| {
            let all: Vec<String> = facts.keys().map(|name| format!("{{{name}}}")).collect();
            format!(
                "unknown placeholder {{{place}}}; this letter supports {}",
                all.join(", ")
            )
        })?;
        let fact = match fact {
            Some(Fact::Text(text)) => Some(text.clone()),
            Some(Fact::Day(day)) => {
                let usual = if language == ENGLISH {
                    "%-d %B %Y"
                } else {
                    "%Y-%m-%d"
                };
                let form = localize_format(form.unwrap_or(usual), language, *day).ok_or_else(|| {
                    format!("{{{place}}} would print an English month or weekday name; use a numeric format such as {{{name}:%d.%m.%Y}}")
                })?;
                let written = strtime::format(form, *day);
                Some(written.map_err(|_| {
                    format!("{{{place}}} has an invalid date format; use a format such as {{{name}:%d.%m.%Y}}")
                })?)
            }
            None => None,
        };
        filled = filled
            .zip(fact)
            .map(|(filled, fact)| filled + before + &fact);
        rest = after;
    }
    Ok(filled.map(|filled| filled + rest))
}

/// Replaces `%B` with the month's name in the letter's language, because strftime has English names only. Returns `None` if the
/// format needs a name that is not available in that language.
fn localize_format(format: &str, language: &str, day: Date) -> Option<String> {
    let language = language.split('-').next().unwrap_or(language);
    if language == ENGLISH {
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

    fn own(files: &[(&str, &str)]) -> Own {
        let folder = tempfile::tempdir().unwrap();
        for (name, text) in files {
            std::fs::write(folder.path().join(name), text).unwrap();
        }
        Own::read(folder.path())
    }

    #[test]
    fn a_letter_has_facts_in_its_places_and_no_line_about_nothing() {
        let german = "Guten Tag,\n\nIhre Daten sind seit dem {today:%-d.%-m.%Y} gelöscht.\n\nBehalten müssen wir: {kept}.\n\nNummer {reference}\n";
        let own = own(&[
            ("answer-deletion.de", german),
            ("receipt", "Until {answer-by}."),
            ("receipt.pt-BR.txt", "Até {answer-by}."),
        ]);
        assert_eq!(own.mistakes, [""; 0]);
        assert_eq!(Vec::from_iter(own.languages()), ["de", "en", "pt-BR"]);
        let mut facts = examples(Letter::Answer);
        let names = ["answer-deletion".to_owned()];
        let text = own.text("de", &names, &facts).unwrap();
        assert!(text.contains("\n\nBehalten müssen wir: x.\n\n"), "{text}");
        facts.insert("kept", None);
        assert_eq!(
            own.text("de", &names, &facts).unwrap(),
            "Guten Tag,\n\nIhre Daten sind seit dem 31.12.2026 gelöscht.\n\nNummer x"
        );
        assert_eq!(own.text("en", &names, &facts), None);
        let names = ["receipt-access", "receipt"].map(str::to_owned);
        let text = |language| {
            own.text(language, &names, &examples(Letter::Receipt))
                .unwrap()
        };
        assert_eq!(
            [text("en"), text("pt-BR")],
            ["Until 31 December 2026.", "Até 2026-12-31."]
        );
    }

    #[test]
    fn the_signature_key_names_the_organization() {
        assert_eq!(Own::default().signature(), DEFAULT_SIGNATURE);
        assert_eq!(own(&[("signature", " \n")]).signature(), DEFAULT_SIGNATURE);
        let custom = own(&[("signature", "Privacy Office\nExample Inc.\n")]);
        assert_eq!(custom.signature(), "Privacy Office\nExample Inc.");
        assert_eq!(custom.mistakes, [""; 0]);
    }

    #[test]
    fn month_names_are_localized_or_reported() {
        let date = |language, format| {
            fill(
                &format!("{{today:{format}}}"),
                language,
                &examples(Letter::Receipt),
            )
        };
        assert_eq!(date("de", "%d. %B %Y").unwrap(), "31. Dezember 2026");
        assert_eq!(date("pt-BR", "%-d de %B").unwrap(), "31 de dezembro");
        assert_eq!(date("en-US", "%a, %B %-d").unwrap(), "Thu, December 31");
        for (language, format) in [("pl", "%d %B"), ("de", "%A"), ("de", "%^b")] {
            let error = date(language, format).unwrap_err();
            assert!(
                error.contains("would print an English month or weekday name"),
                "{error}"
            );
        }
    }

    #[test]
    fn a_mistake_says_where_and_what_there_is_instead() {
        for (name, text, why) in [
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
            let own = own(&[(name, text), ("refusal.fr", "Non.")]);
            assert_eq!(own.mistakes.len(), 1);
            let said = &own.mistakes[0];
            assert!(
                said.starts_with(&format!("{name}: ")) && said.contains(why),
                "{said}"
            );
            assert!(own.languages().contains("fr"), "valid templates are still loaded");
        }
        assert!(own(&[]).mistakes[0].contains("does not exist"));
        let folder = tempfile::tempdir().unwrap();
        let none = folder.path().join("none");
        assert_eq!(Own::read(&none).mistakes, [""; 0]);
    }
}
