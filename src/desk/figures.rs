//! Builds the yearly compliance metrics, by request type and disposition.
//!
//! The rows are those that 11 CCR 7102 and Civ. Code 1798.99.85 require. This module decides which
//! requests count toward each row, and performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use domicile_ledger::figures::{Disposition, RequestTally};
use domicile_ledger::model::PrivacyRequestKind;

use crate::deeds;
use crate::legacy_text::Labels;
use crate::words;

/// The request types, in column order.
pub const KINDS: [PrivacyRequestKind; 4] = [PrivacyRequestKind::Deletion, PrivacyRequestKind::Access, PrivacyRequestKind::Correction, PrivacyRequestKind::OptOut];

/// The dispositions that call for a final response.
const ANSWERS: [Disposition; 4] = [
    Disposition::Complied,
    Disposition::PartlyComplied,
    Disposition::NoMatch,
    Disposition::Refused,
];

/// The metrics for the requests under one law, or for all requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// The title of the law, or "All requests".
    pub title: String,
    pub lines: Vec<Line>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    pub label: String,
    /// Whether this row breaks down the closest preceding row that is not a detail.
    pub detail: bool,
    /// One value for each of [`REQUEST_KINDS`]. Empty if there is no value.
    pub figures: [String; KINDS.len()],
}

/// Returns one report per law. A report for all requests comes first, unless there is only one law.
#[must_use]
pub fn reports(tallies: &[RequestTally], labels: Labels) -> Vec<Report> {
    let mut laws: BTreeMap<&str, Requests<'_>> = BTreeMap::new();
    // A resubmitted request counts only once.
    for tally in tallies.iter().filter(|t| t.disposition != Disposition::Resubmitted) {
        laws.entry(&tally.law).or_default().0.push(tally);
    }
    if laws.len() == 2 {
        laws.remove("");
    }
    let reports = laws.iter().map(|(law, requests)| Report {
        title: match *law {
            "" => "All requests".to_owned(),
            law => words::law(law),
        },
        lines: requests.lines(labels),
    });
    reports.collect()
}

/// The tallies of the requests under one law.
#[derive(Default)]
struct Requests<'a>(Vec<&'a RequestTally>);

impl Requests<'_> {
    fn lines(&self, labels: Labels) -> Vec<Line> {
        let came = |answer| self.count(labels.outcome(answer), move |t| t.disposition == answer);
        let mut lines = vec![
            self.count("received", |_| true),
            came(Disposition::Complied),
            came(Disposition::PartlyComplied),
        ];
        lines.extend(self.kept(labels));
        lines.extend([came(Disposition::NoMatch), came(Disposition::Refused)]);
        lines.extend(self.refusals(labels));
        lines.extend([Disposition::Withdrawn, Disposition::Lapsed, Disposition::Open].map(came));
        lines.push(self.count("closed without a recorded response", |t| {
            ANSWERS.contains(&t.disposition) && t.days.is_none()
        }));
        lines.push(self.days(&labels.response_days("median"), median));
        lines.push(self.days(&labels.response_days("mean"), mean));
        let due = |t: &RequestTally| ANSWERS.contains(&t.disposition) || t.disposition == Disposition::Open;
        lines.push(self.count("late", |t| t.late && due(t)));
        lines
    }

    /// Returns one row for each legal ground on which data was retained.
    fn kept(&self, labels: Labels) -> Vec<Line> {
        let part = self.0.iter().filter(|t| t.disposition == Disposition::PartlyComplied);
        let grounds: BTreeSet<&String> = part.flat_map(|t| &t.grounds).collect();
        let line = |ground: &String| Line {
            detail: true,
            ..self.count(labels.retained(ground), |t| {
                t.disposition == Disposition::PartlyComplied && t.grounds.contains(ground)
            })
        };
        grounds.into_iter().map(line).collect()
    }

    /// Returns one row for each combination of denial reason and legal grounds.
    fn refusals(&self, labels: Labels) -> Vec<Line> {
        let refused = self.0.iter().filter(|t| t.disposition == Disposition::Refused);
        let reasons: BTreeSet<_> = refused.map(|t| (&t.reason, &t.grounds)).collect();
        let line = |(reason, grounds): (&Option<String>, &Vec<String>)| Line {
            detail: true,
            ..self.count(labels.denied(reason.as_deref(), grounds), |t| {
                t.disposition == Disposition::Refused && (&t.reason, &t.grounds) == (reason, grounds)
            })
        };
        reasons.into_iter().map(line).collect()
    }

    fn count(&self, label: impl Into<String>, which: impl Fn(&RequestTally) -> bool) -> Line {
        self.line(label, |kind| {
            let some = self.0.iter().filter(|t| t.kind == kind && which(t));
            some.map(|t| t.requests).sum::<u64>().to_string()
        })
    }

    fn days(&self, label: &str, of: fn(&Days) -> Option<Tenths>) -> Line {
        self.line(label, |kind| {
            let mut days = Days::new();
            let some = self.0.iter().filter(|t| t.kind == kind);
            for tally in some.filter(|t| ANSWERS.contains(&t.disposition)) {
                if let Some(taken) = tally.days {
                    *days.entry(taken).or_default() += tally.requests;
                }
            }
            of(&days).map(|days| days.to_string()).unwrap_or_default()
        })
    }

    fn line(&self, label: impl Into<String>, figure: impl Fn(PrivacyRequestKind) -> String) -> Line {
        Line {
            label: label.into(),
            detail: false,
            figures: KINDS.map(figure),
        }
    }
}

/// Returns the label for a denial reason and the legal provisions that support it.
#[must_use]
pub fn refusal(reason: Option<&str>, grounds: &[String]) -> String {
    let why = deeds::reason(reason.unwrap_or_default());
    match grounds {
        [] => format!("denied: {why}"),
        grounds => format!("denied: {why} under {}", grounds.join(", ")),
    }
}

/// The number of requests, by days to respond.
type Days = BTreeMap<u32, u64>;

/// A number with one decimal place, stored in tenths.
struct Tenths(u64);

impl std::fmt::Display for Tenths {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match (self.0 / 10, self.0 % 10) {
            (whole, 0) => write!(f, "{whole}"),
            (whole, tenths) => write!(f, "{whole}.{tenths}"),
        }
    }
}

/// Returns the median. For an even number of requests, this is the mean of the two middle values.
fn median(days: &Days) -> Option<Tenths> {
    let all: u64 = days.values().sum();
    let nth = |n: u64| {
        let mut before = 0;
        let reached = days.iter().find(|(_, requests)| {
            before += **requests;
            before > n
        });
        reached.map(|(days, _)| u64::from(*days))
    };
    Some(Tenths((nth(all.checked_sub(1)? / 2)? + nth(all / 2)?) * 5))
}

fn mean(days: &Days) -> Option<Tenths> {
    let all: u64 = days.values().sum();
    let sum: u64 = days.iter().map(|(days, n)| u64::from(*days) * n).sum();
    Some(Tenths((sum * 10 + all / 2).checked_div(all)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tally(law: &str, answer: Disposition, days: u32, requests: u64) -> RequestTally {
        RequestTally {
            law: law.to_owned(),
            kind: PrivacyRequestKind::Deletion,
            disposition: answer,
            reason: None,
            grounds: Vec::new(),
            days: Some(days),
            late: false,
            requests,
        }
    }

    fn figure<'a>(report: &'a Report, label: &str) -> &'a str {
        let line = report.lines.iter().find(|line| line.label == label);
        let of = line.map(|line| &*line.figures[0]);
        of.unwrap_or_else(|| panic!("no {label}: {report:?}"))
    }

    #[test]
    fn what_was_received_is_the_sum_of_what_came_of_it() {
        let refused = |reason: &str, section: Option<&str>| RequestTally {
            reason: Some(reason.to_owned()),
            grounds: section.into_iter().map(str::to_owned).collect(),
            ..tally("eu-gdpr", Disposition::Refused, 3, 1)
        };
        let kept = RequestTally {
            grounds: vec!["tax law".to_owned()],
            ..tally("eu-gdpr", Disposition::PartlyComplied, 40, 2)
        };
        let late = RequestTally {
            late: true,
            ..tally("eu-gdpr", Disposition::Open, 0, 1)
        };
        let all = [
            tally("eu-gdpr", Disposition::Complied, 1, 5),
            kept,
            refused("exempt", Some("Art. 17(3)(b)")),
            refused("other", None),
            tally("eu-gdpr", Disposition::Resubmitted, 1, 7),
            // A withdrawn request never counts as late.
            RequestTally {
                late: true,
                ..tally("eu-gdpr", Disposition::Withdrawn, 50, 1)
            },
            late,
        ];
        let reports = reports(&all, Labels::Standard);
        let [report] = &*reports else {
            panic!("{reports:?}")
        };
        for (label, expected) in [
            ("received", "11"),
            ("complied with in whole", "5"),
            ("complied with in part", "2"),
            ("data retained: tax law", "2"),
            ("no data found", "0"),
            ("denied", "2"),
            ("denied: legal exemption under Art. 17(3)(b)", "1"),
            ("denied: other reason", "1"),
            ("withdrawn by requester", "1"),
            ("response pending", "1"),
            ("median days to respond", "1"),
            // 5 · 1 + 2 · 40 + 2 · 3 days of 9 requests.
            ("mean days to respond", "10.1"),
            ("late", "1"),
        ] {
            assert_eq!(figure(report, label), expected, "{label}");
        }
        let none = report.lines.iter().find(|l| l.label.starts_with("mean"));
        assert_eq!(none.unwrap().figures[1], "", "there are no access requests");
    }

    #[test]
    fn all_requests_come_first_where_there_are_several_laws() {
        let of = |laws: &[&str]| {
            let all = laws.iter().map(|law| tally(law, Disposition::Complied, 1, 1));
            let reports = reports(&all.collect::<Vec<_>>(), Labels::Standard).into_iter();
            reports.map(|report| report.title).collect::<Vec<_>>()
        };
        assert_eq!(of(&["", "uk-gdpr"]), [words::law("uk-gdpr")]);
        assert_eq!(of(&["", "uk-gdpr", "eu-gdpr"])[0], "All requests");
        // Requests under a law that a newer release added appear only in this report.
        assert_eq!(of(&[""]), ["All requests"]);
        assert!(of(&[]).is_empty());
    }

    #[test]
    fn the_middle_of_an_even_number_lies_between_two() {
        let of = |days: &[(u32, u64)]| {
            let days = days.iter().copied().collect();
            median(&days).map(|days| days.to_string())
        };
        assert_eq!(of(&[]), None);
        assert_eq!(of(&[(4, 1)]).unwrap(), "4");
        assert_eq!(of(&[(1, 2), (4, 2)]).unwrap(), "2.5");
        assert_eq!(of(&[(1, 2), (4, 3)]).unwrap(), "4");
        assert!(mean(&Days::new()).is_none());
    }
}
