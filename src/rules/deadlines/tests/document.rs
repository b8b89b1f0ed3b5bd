//! Checks that `docs/deadlines.md` and `docs/privacy-laws.md` match the regime data, because users
//! base decisions on these pages.

use super::super::calendar::{FirstDay, US_FEDERAL};
use super::super::rules::{Clock, Extension, Rules, Scope, Verification};
use super::examples::{EXAMPLES, Example};
use super::*;

const DEADLINES: &str = include_str!("../../../../docs/deadlines.md");
const LAWS: &str = include_str!("../../../../docs/privacy-laws.md");

fn table(head: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let line = |cells: &[String]| format!("| {} |\n", cells.join(" | "));
    let head: Vec<String> = head.iter().map(|&h| h.to_owned()).collect();
    let mut table = line(&head);
    table += &format!("|{}\n", "---|".repeat(head.len()));
    for row in rows {
        assert_eq!(row.len(), head.len());
        table += &line(&row);
    }
    table
}

/// Returns either the US states or all other regimes, sorted by jurisdiction.
fn by_place(states: bool) -> Vec<&'static Rules> {
    let chosen = ALL.iter().filter(|r| r.id.starts_with("us-") == states);
    let mut all: Vec<&Rules> = chosen.copied().collect();
    all.sort_by_key(|r| r.place);
    all
}

fn kinds(kinds: &[Kind]) -> String {
    let kinds: Vec<_> = kinds.iter().map(ToString::to_string).collect();
    kinds.join(", ")
}

fn in_all(extension: Option<Extension>) -> String {
    extension.map_or("no extension".to_owned(), |e| e.in_all.to_string())
}

/// Formats the per-kind overrides and the acknowledgment deadline.
fn otherwise(r: &Rules) -> String {
    let apart = r.apart.iter().map(|a| {
        let extended = a
            .extension
            .map(|e| format!(" ({} with extension)", e.in_all));
        let answer = a.answer.period;
        format!(
            "{}: {answer}{}",
            kinds(a.kinds),
            extended.unwrap_or_default()
        )
    });
    let acknowledge = r
        .acknowledge
        .map(|a| format!("acknowledgment: {}", a.period));
    apart.chain(acknowledge).collect::<Vec<_>>().join("; ")
}

fn clocks_of(states: bool) -> String {
    let rows = by_place(states).into_iter().map(|r| {
        vec![
            r.place.to_owned(),
            format!("`{}`", r.id),
            r.answer.period.to_string(),
            in_all(r.extension),
            otherwise(r),
        ]
    });
    let head = [
        "Jurisdiction",
        "Regime",
        "Response deadline",
        "Total with extension",
        "Other deadlines",
    ];
    table(&head, rows)
}

#[test]
fn the_clocks() {
    // Include the surrounding text, so that an extra or missing row fails the test.
    let expected = format!(
        "\n### United States\n\n{}\n### Other jurisdictions\n\n{}\n",
        clocks_of(true),
        clocks_of(false)
    );
    assert!(
        DEADLINES.contains(&expected),
        "docs/deadlines.md should have this:\n{expected}"
    );
}

fn clock_rows(
    what: &str,
    answer: Clock,
    extension: Option<Extension>,
) -> impl Iterator<Item = Vec<String>> {
    let answer = vec![
        format!("Response deadline ({what})"),
        answer.period.to_string(),
        answer.citation.to_owned(),
    ];
    let extension = extension.map(|e| {
        vec![
            "Total with extension".to_owned(),
            e.in_all.to_string(),
            e.citation.to_owned(),
        ]
    });
    [answer].into_iter().chain(extension)
}

fn proof(r: &Rules) -> String {
    let may = |v| match v {
        Verification::Never => "not permitted",
        Verification::OnDoubt => "permitted in case of reasonable doubt",
        Verification::Allowed => "permitted",
    };
    let (requests, opt_out) = (may(r.proof.requests), may(r.proof.opt_out));
    if requests == opt_out || !r.grants.contains(&Kind::OptOut) {
        requests.to_owned()
    } else {
        format!("{requests}; for opt-outs, {opt_out}")
    }
}

fn example(e: &Example) -> String {
    let plain = |local: &str| {
        let text = local.replacen('T', " ", 1);
        text.replace('[', " (").replace(']', ")")
    };
    // Every period ends at the end of a day, so the date is enough.
    let day = |local: &str| local.split('T').next().unwrap().to_owned();
    let acknowledge = e
        .acknowledge
        .map(|a| format!("Acknowledge by {}. ", day(a)));
    let extended = e
        .extended
        .map(|x| format!(", or by {} if extended", day(x)));
    format!(
        "- **Example:** {} request received {}. {}Respond by {}{}. {}\n",
        e.kind,
        plain(e.received),
        acknowledge.unwrap_or_default(),
        day(e.answer),
        extended.unwrap_or_default(),
        e.why
    )
}

fn section(r: &Rules) -> String {
    let is_apart = |kind: &Kind| r.apart.iter().any(|a| a.kinds.contains(kind));
    let rest = r.grants.iter().copied().filter(|k| !is_apart(k));
    let rest: Vec<Kind> = rest.collect();
    let mut rows: Vec<_> = clock_rows(&kinds(&rest), r.answer, r.extension).collect();
    for apart in r.apart {
        rows.extend(clock_rows(
            &kinds(apart.kinds),
            apart.answer,
            apart.extension,
        ));
    }
    let row = |what: &str, is: String, by: &str| vec![what.to_owned(), is, by.to_owned()];
    if let Some(a) = r.acknowledge {
        rows.push(row(
            "Acknowledgment deadline",
            a.period.to_string(),
            a.citation,
        ));
    }
    let first = match r.answer.period.first {
        FirstDay::Receipt => "the day of receipt",
        FirstDay::AfterReceipt => "the day after receipt",
    };
    rows.push(row("First day of the period", first.to_owned(), r.counting));
    let (west, east) = (r.zones.received_in, r.zones.ends_in);
    let zones = if west == east {
        west.to_owned()
    } else {
        format!("{west} for the date of receipt, {east} for the end of the last day")
    };
    rows.push(row("Time zone", zones, ""));
    rows.push(row("Identity verification", proof(r), r.proof.citation));
    let reaches = match r.deletion.scope {
        Scope::FromThePerson => "personal data collected from the data subject",
        Scope::AboutThePerson => "all personal data held about the data subject",
        Scope::AboutThePersonForGood => {
            "all personal data held about the data subject, including inferences and data that is acquired again later"
        }
    };
    rows.push(row(
        "Scope of deletion",
        reaches.to_owned(),
        r.deletion.citation,
    ));
    let table = table(&["Item", "Rule", "Source"], rows);
    let examples: String = EXAMPLES
        .iter()
        .filter(|e| e.regime == r.regime)
        .map(example)
        .collect();
    let uncertain = r.uncertain.map(|u| format!("\n**Caveats:** {u}\n"));
    format!(
        "### {}\n\n{}. Regime: `{}`.\n\n{table}\n{examples}{}",
        r.place,
        r.title,
        r.id,
        uncertain.unwrap_or_default()
    )
}

/// From the first law on, the page must consist of exactly these sections.
#[test]
fn what_each_rests_on() {
    let sections = |states| {
        let all: Vec<_> = by_place(states).into_iter().map(section).collect();
        all.join("\n")
    };
    let expected = format!(
        "## United States\n\n{}\n## Other jurisdictions\n\n{}",
        sections(true),
        sections(false)
    );
    let begin = LAWS.find("## United States").unwrap_or(LAWS.len());
    assert!(
        LAWS[begin..] == expected,
        "docs/privacy-laws.md should go on like this:\n\n{expected}"
    );
}

#[test]
fn holidays_and_the_warning() {
    for holiday in US_FEDERAL.days {
        assert!(DEADLINES.contains(holiday.name), "{}", holiday.name);
    }
    for page in [DEADLINES, LAWS] {
        assert!(page.contains("not legal advice"));
    }
}
