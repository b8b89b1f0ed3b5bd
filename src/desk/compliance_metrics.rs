//! Builds the yearly compliance report: counts of privacy requests and response times, by law,
//! request type and disposition (how a request ended).
//!
//! The rows are those that California's 11 CCR 7102 and Civ. Code 1798.99.85 require. The input is
//! a list of tallies. A tally counts a group of requests with the same law, type and disposition.
//! This module decides which requests count toward each row, and performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use domicile_ledger::appeals::APPEALS_GROUP;
use domicile_ledger::compliance_metrics::{LimitScope, RequestTally};
use domicile_requests::model::PrivacyRequestKind;
use domicile_requests::outcome::Disposition;

use crate::{audit_events, ui_text};

/// The request types, in column order.
pub const REQUEST_KINDS: [PrivacyRequestKind; 4] = [
    PrivacyRequestKind::Deletion,
    PrivacyRequestKind::Access,
    PrivacyRequestKind::Correction,
    PrivacyRequestKind::OptOut,
];

/// The dispositions that call for a final response.
const FINAL_DISPOSITIONS: [Disposition; 4] = [
    Disposition::Complied,
    Disposition::PartlyComplied,
    Disposition::NoMatch,
    Disposition::Refused,
];

/// The metrics for the requests under one law, or for all requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MetricsReport {
    /// The title of the law, or "All requests".
    pub title: String,
    pub rows: Vec<MetricsRow>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MetricsRow {
    pub label: String,
    /// Whether this row breaks down the closest preceding row that is not a detail.
    pub is_detail: bool,
    /// One value for each of [`REQUEST_KINDS`]. Empty if there is no value.
    pub values: [String; REQUEST_KINDS.len()],
}

/// Returns a report for all requests, followed by one report per law. Omits the first if there is
/// only one law. The tallies for all requests have an empty `law`.
#[must_use]
pub fn build_reports(tallies: &[RequestTally]) -> Vec<MetricsReport> {
    let mut laws: BTreeMap<&str, LawTallies<'_>> = BTreeMap::new();
    // A resubmitted request counts only once.
    for tally in tallies
        .iter()
        .filter(|t| t.disposition != Disposition::Resubmitted)
    {
        laws.entry(&tally.law).or_default().0.push(tally);
    }
    let appeals = laws.remove_entry(APPEALS_GROUP);
    if laws.len() == 2 {
        laws.remove("");
    }
    let reports = laws
        .into_iter()
        .chain(appeals)
        .flat_map(|(law, LawTallies(mut requests))| {
            let title = match law {
                APPEALS_GROUP => "Appeals".to_owned(),
                "" => "All requests".to_owned(),
                law => ui_text::law_title(law),
            };
            // 11 CCR 7102(a)(1) counts requests to limit apart from opt-outs.
            let limits =
                Vec::from_iter(requests.iter().copied().filter(|t| t.limit_scope.is_some()));
            let limits = (!limits.is_empty()).then(|| MetricsReport {
                title: format!("{title}: requests to limit"),
                rows: LawTallies(limits).rows(),
            });
            requests.retain(|t| t.limit_scope != Some(LimitScope::Only));
            std::iter::once(MetricsReport {
                title,
                rows: LawTallies(requests).rows(),
            })
            .chain(limits)
        });
    reports.collect()
}

/// The tallies of the requests under one law.
#[derive(Default)]
struct LawTallies<'a>(Vec<&'a RequestTally>);

impl LawTallies<'_> {
    fn rows(&self) -> Vec<MetricsRow> {
        let disposition_row = |disposition| {
            self.count_row(ui_text::disposition_label(disposition), move |t| {
                t.disposition == disposition
            })
        };
        let mut rows = vec![
            self.count_row("received", |_| true),
            disposition_row(Disposition::Complied),
            disposition_row(Disposition::PartlyComplied),
        ];
        rows.extend(self.retention_rows());
        rows.extend([
            disposition_row(Disposition::NoMatch),
            disposition_row(Disposition::Refused),
        ]);
        rows.extend(self.denial_rows());
        rows.extend(
            [
                Disposition::Withdrawn,
                Disposition::Lapsed,
                Disposition::Open,
            ]
            .map(disposition_row),
        );
        rows.push(self.count_row("closed without a recorded response", |t| {
            FINAL_DISPOSITIONS.contains(&t.disposition) && t.days.is_none()
        }));
        rows.push(self.response_time_row("median days to respond", median));
        rows.push(self.response_time_row("mean days to respond", mean));
        let needs_response = |t: &RequestTally| {
            FINAL_DISPOSITIONS.contains(&t.disposition) || t.disposition == Disposition::Open
        };
        rows.push(self.count_row("late", |t| t.late && needs_response(t)));
        rows
    }

    /// Returns one row for each legal ground on which data was retained.
    fn retention_rows(&self) -> Vec<MetricsRow> {
        let partial = self
            .0
            .iter()
            .filter(|t| t.disposition == Disposition::PartlyComplied);
        let grounds: BTreeSet<&String> = partial.flat_map(|t| &t.grounds).collect();
        let to_row = |ground: &String| MetricsRow {
            is_detail: true,
            ..self.count_row(format!("data retained: {ground}"), |t| {
                t.disposition == Disposition::PartlyComplied && t.grounds.contains(ground)
            })
        };
        grounds.into_iter().map(to_row).collect()
    }

    /// Returns one row for each combination of denial reason and legal grounds.
    fn denial_rows(&self) -> Vec<MetricsRow> {
        let refused = self
            .0
            .iter()
            .filter(|t| t.disposition == Disposition::Refused);
        let reasons: BTreeSet<_> = refused.map(|t| (&t.reason, &t.grounds)).collect();
        let to_row = |(reason, grounds): (&Option<String>, &Vec<String>)| MetricsRow {
            is_detail: true,
            ..self.count_row(
                audit_events::denial_label(reason.as_deref(), grounds),
                |t| {
                    t.disposition == Disposition::Refused
                        && (&t.reason, &t.grounds) == (reason, grounds)
                },
            )
        };
        reasons.into_iter().map(to_row).collect()
    }

    /// Returns a row that counts, per request type, the requests whose tally matches `predicate`.
    fn count_row(
        &self,
        label: impl Into<String>,
        predicate: impl Fn(&RequestTally) -> bool,
    ) -> MetricsRow {
        self.row(label, |kind| {
            let matching = self.0.iter().filter(|t| t.kind == kind && predicate(t));
            matching.map(|t| t.requests).sum::<u64>().to_string()
        })
    }

    /// Returns a row with a `statistic` of the days until the final response, per request type.
    fn response_time_row(
        &self,
        label: &str,
        statistic: fn(&DaysHistogram) -> Option<Tenths>,
    ) -> MetricsRow {
        self.row(label, |kind| {
            let mut days = DaysHistogram::new();
            let matching = self.0.iter().filter(|t| t.kind == kind);
            for tally in matching.filter(|t| FINAL_DISPOSITIONS.contains(&t.disposition)) {
                if let Some(elapsed) = tally.days {
                    *days.entry(elapsed).or_default() += tally.requests;
                }
            }
            statistic(&days)
                .map(|days| days.to_string())
                .unwrap_or_default()
        })
    }

    fn row(
        &self,
        label: impl Into<String>,
        value_for: impl Fn(PrivacyRequestKind) -> String,
    ) -> MetricsRow {
        MetricsRow {
            label: label.into(),
            is_detail: false,
            values: REQUEST_KINDS.map(value_for),
        }
    }
}

/// The number of requests, by days to respond.
type DaysHistogram = BTreeMap<u32, u64>;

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
fn median(days: &DaysHistogram) -> Option<Tenths> {
    let total: u64 = days.values().sum();
    let nth = |n: u64| {
        let mut cumulative = 0;
        let reached = days.iter().find(|(_, requests)| {
            cumulative += **requests;
            cumulative > n
        });
        reached.map(|(days, _)| u64::from(*days))
    };
    Some(Tenths(
        (nth(total.checked_sub(1)? / 2)? + nth(total / 2)?) * 5,
    ))
}

fn mean(days: &DaysHistogram) -> Option<Tenths> {
    let total: u64 = days.values().sum();
    let sum: u64 = days.iter().map(|(days, n)| u64::from(*days) * n).sum();
    Some(Tenths((sum * 10 + total / 2).checked_div(total)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tally(law: &str, disposition: Disposition, days: u32, requests: u64) -> RequestTally {
        RequestTally {
            law: law.to_owned(),
            kind: PrivacyRequestKind::Deletion,
            disposition,
            reason: None,
            grounds: Vec::new(),
            days: Some(days),
            late: false,
            requests,
            limit_scope: None,
        }
    }

    fn metric<'a>(report: &'a MetricsReport, label: &str) -> &'a str {
        let row = report.rows.iter().find(|row| row.label == label);
        let value = row.map(|row| &*row.values[0]);
        value.unwrap_or_else(|| panic!("no {label}: {report:?}"))
    }

    #[test]
    fn received_count_is_sum_of_dispositions() {
        let refused = |reason: &str, section: Option<&str>| RequestTally {
            reason: Some(reason.to_owned()),
            grounds: section.into_iter().map(str::to_owned).collect(),
            ..tally("eu-gdpr", Disposition::Refused, 3, 1)
        };
        let retained = RequestTally {
            grounds: vec!["tax law".to_owned()],
            ..tally("eu-gdpr", Disposition::PartlyComplied, 40, 2)
        };
        let late = RequestTally {
            late: true,
            ..tally("eu-gdpr", Disposition::Open, 0, 1)
        };
        let tallies = [
            tally("eu-gdpr", Disposition::Complied, 1, 5),
            retained,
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
        let reports = build_reports(&tallies);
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
            assert_eq!(metric(report, label), expected, "{label}");
        }
        let mean_row = report.rows.iter().find(|l| l.label.starts_with("mean"));
        assert_eq!(
            mean_row.unwrap().values[1],
            "",
            "there are no access requests"
        );
    }

    #[test]
    fn report_for_all_requests_comes_first_with_several_laws() {
        let titles = |laws: &[&str]| {
            let tallies = laws
                .iter()
                .map(|law| tally(law, Disposition::Complied, 1, 1));
            let reports = build_reports(&tallies.collect::<Vec<_>>()).into_iter();
            reports.map(|report| report.title).collect::<Vec<_>>()
        };
        assert_eq!(titles(&["", "uk-gdpr"]), [ui_text::law_title("uk-gdpr")]);
        assert_eq!(titles(&["", "uk-gdpr", "eu-gdpr"])[0], "All requests");
        // Requests under a law that a newer release added appear only in this report.
        assert_eq!(titles(&[""]), ["All requests"]);
        assert!(titles(&[]).is_empty());
    }

    #[test]
    fn median_of_even_count_is_mean_of_middle_values() {
        let median_of = |days: &[(u32, u64)]| {
            let days = days.iter().copied().collect();
            median(&days).map(|days| days.to_string())
        };
        assert_eq!(median_of(&[]), None);
        assert_eq!(median_of(&[(4, 1)]).unwrap(), "4");
        assert_eq!(median_of(&[(1, 2), (4, 2)]).unwrap(), "2.5");
        assert_eq!(median_of(&[(1, 2), (4, 3)]).unwrap(), "4");
        assert!(mean(&DaysHistogram::new()).is_none());
    }
}
