//! Checks that `docs/requests/deadlines.md` and `docs/reference/privacy-laws.md` match the regime data, because users
//! base decisions on these pages.

use super::super::calendar::{FirstDay, US_FEDERAL};
use super::super::rules::{DeletionScope, ExtensionLimit, RegimeRules, TimeLimit, Verification};
use super::examples::{EXAMPLES, Example};
use super::*;

const DEADLINES_PAGE: &str = include_str!("../../../../docs/requests/deadlines.md");
const LAWS_PAGE: &str = include_str!("../../../../docs/reference/privacy-laws.md");

fn markdown_table(header: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let line = |cells: &[String]| format!("| {} |\n", cells.join(" | "));
    let header: Vec<String> = header.iter().map(|&h| h.to_owned()).collect();
    let mut table = line(&header);
    table += &format!("|{}\n", "---|".repeat(header.len()));
    for row in rows {
        assert_eq!(row.len(), header.len());
        table += &line(&row);
    }
    table
}

/// Returns either the US states or all other regimes, sorted by jurisdiction.
fn regimes_by_jurisdiction(us_states: bool) -> Vec<&'static RegimeRules> {
    let chosen = ALL_REGIMES
        .iter()
        .filter(|r| r.id.starts_with("us-") == us_states);
    let mut all: Vec<&RegimeRules> = chosen.copied().collect();
    all.sort_by_key(|r| r.jurisdiction);
    all
}

fn format_kinds(kinds: &[PrivacyRequestKind]) -> String {
    let kinds: Vec<_> = kinds.iter().map(ToString::to_string).collect();
    kinds.join(", ")
}

fn format_extension(extension: Option<ExtensionLimit>) -> String {
    extension.map_or("no extension".to_owned(), |e| e.total.to_string())
}

/// Formats the per-kind overrides, the interim limit and the acknowledgment deadline.
fn format_other_deadlines(r: &RegimeRules) -> String {
    let overrides = r.overrides.iter().map(|a| {
        let extended = a
            .extension
            .map(|e| format!(" ({} with extension)", e.total));
        let response = a.response.period;
        format!(
            "{}: {response}{}",
            format_kinds(a.kinds),
            extended.unwrap_or_default()
        )
    });
    let acknowledge = r
        .acknowledgment
        .map(|a| format!("acknowledgment: {}", a.period));
    let interim = r.interim.map(|i| {
        format!(
            "**received before {}: {}, no extension**",
            i.received_before, i.response.period
        )
    });
    overrides
        .chain(interim)
        .chain(acknowledge)
        .collect::<Vec<_>>()
        .join("; ")
}

fn deadlines_table(us_states: bool) -> String {
    let rows = regimes_by_jurisdiction(us_states).into_iter().map(|r| {
        vec![
            r.jurisdiction.to_owned(),
            format!("`{}`", r.id),
            r.response.period.to_string(),
            format_extension(r.extension),
            format_other_deadlines(r),
        ]
    });
    let header = [
        "Jurisdiction",
        "Regime",
        "Response deadline",
        "Total with extension",
        "Other deadlines",
    ];
    markdown_table(&header, rows)
}

#[test]
fn deadlines_page_matches_regime_data() {
    // Include the surrounding text, so that an extra or missing row fails the test.
    let expected = format!(
        "\n### United States\n\n{}\n### Other jurisdictions\n\n{}\n",
        deadlines_table(true),
        deadlines_table(false)
    );
    assert!(
        DEADLINES_PAGE.contains(&expected),
        "docs/requests/deadlines.md should have this:\n{expected}"
    );
}

fn time_limit_rows(
    kinds: &str,
    response: TimeLimit,
    extension: Option<ExtensionLimit>,
) -> impl Iterator<Item = Vec<String>> {
    let response = vec![
        format!("Response deadline ({kinds})"),
        response.period.to_string(),
        response.citation.to_owned(),
    ];
    let extension = extension.map(|e| {
        vec![
            "Total with extension".to_owned(),
            e.total.to_string(),
            e.citation.to_owned(),
        ]
    });
    [response].into_iter().chain(extension)
}

fn format_verification(r: &RegimeRules) -> String {
    let describe = |v| match v {
        Verification::Never => "not permitted",
        Verification::OnReasonableDoubt => "permitted in case of reasonable doubt",
        Verification::Allowed => "permitted",
    };
    let (requests, opt_out) = (
        describe(r.verification.requests),
        describe(r.verification.opt_out),
    );
    if requests == opt_out || !r.grants.contains(&PrivacyRequestKind::OptOut) {
        requests.to_owned()
    } else {
        format!("{requests}; for opt-outs, {opt_out}")
    }
}

fn format_example(e: &Example) -> String {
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
        day(e.response),
        extended.unwrap_or_default(),
        e.explanation
    )
}

fn format_section(r: &RegimeRules) -> String {
    let has_override =
        |kind: &PrivacyRequestKind| r.overrides.iter().any(|a| a.kinds.contains(kind));
    let default_kinds = r.grants.iter().copied().filter(|k| !has_override(k));
    let default_kinds: Vec<PrivacyRequestKind> = default_kinds.collect();
    let mut rows: Vec<_> =
        time_limit_rows(&format_kinds(&default_kinds), r.response, r.extension).collect();
    for kind_override in r.overrides {
        rows.extend(time_limit_rows(
            &format_kinds(kind_override.kinds),
            kind_override.response,
            kind_override.extension,
        ));
    }
    if let Some(interim) = r.interim {
        let requests = format!("any request received before {}", interim.received_before);
        rows.extend(time_limit_rows(&requests, interim.response, None));
    }
    let row =
        |item: &str, rule: String, source: &str| vec![item.to_owned(), rule, source.to_owned()];
    if let Some(a) = r.acknowledgment {
        rows.push(row(
            "Acknowledgment deadline",
            a.period.to_string(),
            a.citation,
        ));
    }
    let first = match r.response.period.first_day {
        FirstDay::Receipt => "the day of receipt",
        FirstDay::AfterReceipt => "the day after receipt",
    };
    rows.push(row(
        "First day of the period",
        first.to_owned(),
        r.counting_rule,
    ));
    let (west, east) = (r.zones.received_in, r.zones.ends_in);
    let zones = if west == east {
        west.to_owned()
    } else {
        format!("{west} for the date of receipt, {east} for the end of the last day")
    };
    rows.push(row("Time zone", zones, ""));
    rows.push(row(
        "Identity verification",
        format_verification(r),
        r.verification.citation,
    ));
    let scope = match r.deletion.scope {
        DeletionScope::CollectedFromSubject => "personal data collected from the data subject",
        DeletionScope::AllAboutSubject => "all personal data held about the data subject",
        DeletionScope::AllAboutSubjectOngoing => {
            "all personal data held about the data subject, including inferences and data that is acquired again later"
        }
    };
    rows.push(row(
        "Scope of deletion",
        scope.to_owned(),
        r.deletion.citation,
    ));
    let table = markdown_table(&["Item", "Rule", "Source"], rows);
    let examples: String = EXAMPLES
        .iter()
        .filter(|e| e.regime == r.regime)
        .map(format_example)
        .collect();
    let caveats = r.caveats.map(|u| format!("\n**Caveats:** {u}\n"));
    format!(
        "### {}\n\n{}. Regime: `{}`.\n\n{table}\n{examples}{}",
        r.jurisdiction,
        r.title,
        r.id,
        caveats.unwrap_or_default()
    )
}

/// From the first law on, the page must consist of exactly these sections.
#[test]
fn privacy_laws_page_matches_regime_data() {
    let sections = |us_states| {
        let all: Vec<_> = regimes_by_jurisdiction(us_states)
            .into_iter()
            .map(format_section)
            .collect();
        all.join("\n")
    };
    let expected = format!(
        "## United States\n\n{}\n## Other jurisdictions\n\n{}",
        sections(true),
        sections(false)
    );
    let start = LAWS_PAGE
        .find("## United States")
        .unwrap_or(LAWS_PAGE.len());
    assert!(
        LAWS_PAGE[start..] == expected,
        "docs/reference/privacy-laws.md should go on like this:\n\n{expected}"
    );
}

#[test]
fn pages_list_holidays_and_legal_disclaimer() {
    for holiday in US_FEDERAL.days {
        assert!(DEADLINES_PAGE.contains(holiday.name), "{}", holiday.name);
    }
    for page in [DEADLINES_PAGE, LAWS_PAGE] {
        assert!(page.contains("not legal advice"));
    }
}
