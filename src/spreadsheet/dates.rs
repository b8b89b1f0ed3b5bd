//! Parses the date on which a privacy request was received from a cell of an imported spreadsheet,
//! in the formats of many locales. Legal deadlines run from this date.
//!
//! The order of day and month in a date such as 03/04/2026 is never guessed. It is inferred from
//! the other dates in the column, or specified by the user.

use std::fmt;

use jiff::civil::Date;
use jiff::{Timestamp, ToSpan as _};
use unicode_normalization::UnicodeNormalization as _;

use crate::column_names::normalize;
use crate::settings::DateOrder;

/// The time at which a request was received, at the precision that the source provides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReceiptTime {
    Date(Date),
    Timestamp(Timestamp),
}

impl fmt::Display for ReceiptTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Date(day) => day.fmt(f),
            Self::Timestamp(timestamp) => timestamp.fmt(f),
        }
    }
}

/// The result of parsing a cell as a date.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ParsedDate {
    /// The text has only one interpretation.
    Unambiguous(ReceiptTime),
    /// A numeric date in which either the day or the month may come first.
    Ambiguous {
        first: i8,
        second: i8,
        year: i16,
        /// Whether the numbers are separated by dots, which only day-first locales use.
        dot_separated: bool,
    },
    /// The text is not a date.
    Invalid,
}

/// The normalized names and abbreviations of each month, starting with January.
const MONTH_NAMES: [&str; 12] = [
    "jan january januar janvier janv enero ene gennaio gen januari janeiro stycznia styczen",
    "feb february februar fevrier fevr fev febrero febbraio februari fevereiro lutego luty",
    "mar march marz mars marzo maart mrt marco marca marzec",
    "apr april avril avr abril abr aprile kwietnia kwiecien",
    "may mai mayo maggio mag mei maio maja maj",
    "jun june juni juin junio giugno giu junho czerwca czerwiec",
    "jul july juli juillet juil julio luglio lug julho lipca lipiec",
    "aug august aout agosto ago augustus augusti sierpnia sierpien",
    "sep sept september septembre septiembre settembre set setembro wrzesnia wrzesien",
    "oct october oktober okt octobre octubre ottobre ott outubro out pazdziernika pazdziernik",
    "nov november novembre noviembre novembro listopada listopad",
    "dec december dezember dez decembre diciembre dic dicembre dezembro grudnia grudzien",
];

fn parse_month_name(word: &str) -> Option<i8> {
    let word = normalize(word);
    let mut months = MONTH_NAMES.iter();
    let index = months.position(|names| names.split_ascii_whitespace().any(|n| n == word))?;
    i8::try_from(index + 1).ok()
}

/// Parses an ISO 8601 date or timestamp, a localized date, or a spreadsheet serial date.
#[must_use]
pub fn parse_date(text: &str) -> ParsedDate {
    let text: String = text.trim().nfkc().collect();
    if let Ok(timestamp) = text.parse::<Timestamp>() {
        return ParsedDate::Unambiguous(ReceiptTime::Timestamp(timestamp));
    }
    let (numbers, months, dot_separated) = tokenize(&text);
    let to_year = |n: i32| i16::try_from(if n < 100 { n + 2000 } else { n }).unwrap_or_default();
    let to_i8 = |n: i32| i8::try_from(n).unwrap_or_default();
    let unambiguous = |to_year: i16, month: i8, day: i8| {
        Date::new(to_year, month, day).map_or(ParsedDate::Invalid, |day| {
            ParsedDate::Unambiguous(ReceiptTime::Date(day))
        })
    };
    match (numbers.as_slice(), months.as_slice()) {
        // Year first, with any separator: 2026-12-31.
        ([y, m, d], []) if *y > 999 => unambiguous(to_year(*y), to_i8(*m), to_i8(*d)),
        ([first, second, y], []) => ParsedDate::Ambiguous {
            first: to_i8(*first),
            second: to_i8(*second),
            year: to_year(*y),
            dot_separated,
        },
        ([y, d], [month]) if *y > 999 => unambiguous(to_year(*y), *month, to_i8(*d)),
        ([d, y], [month]) => unambiguous(to_year(*y), *month, to_i8(*d)),
        // 20261231.
        ([compact], []) if (19_000_000..30_000_000).contains(compact) => unambiguous(
            to_year(compact / 10_000),
            to_i8(compact / 100 % 100),
            to_i8(compact % 100),
        ),
        // A spreadsheet serial date: days since 1899-12-30.
        ([days], []) if (36_526..73_051).contains(days) => {
            let day = Date::constant(1899, 12, 30).checked_add(days.days());
            day.map_or(ParsedDate::Invalid, |day| {
                ParsedDate::Unambiguous(ReceiptTime::Date(day))
            })
        }
        _ => ParsedDate::Invalid,
    }
}

/// Returns whether `text` has words or a question mark, which [`parse_date`] would ignore.
pub(crate) fn has_remark(text: &str) -> bool {
    let is_part_of_date = |word: &str| {
        ["", "T", "Z", "AM", "PM", "UTC"]
            .iter()
            .any(|part| part.eq_ignore_ascii_case(word))
            || parse_month_name(word).is_some()
    };
    text.contains('?')
        || !text
            .split(|c: char| !c.is_alphabetic())
            .all(is_part_of_date)
}

/// Splits a date into (numbers, months given by name, whether it is dot-separated). The time of day
/// is ignored. A date is dot-separated if it contains a dot, and no slash or hyphen.
fn tokenize(text: &str) -> (Vec<i32>, Vec<i8>, bool) {
    // 2026-12-31T09:30:00
    let text = match text.split_once('T') {
        Some((day, time)) if time.contains(':') && day.ends_with(|c: char| c.is_ascii_digit()) => {
            day
        }
        _ => text,
    };
    let words = text.split_whitespace().filter(|word| !word.contains(':'));
    let text = words.collect::<Vec<_>>().join(" ");
    let (mut numbers, mut months) = (Vec::new(), Vec::new());
    let mut rest = text.as_str();
    while let Some(c) = rest.chars().next() {
        let is_same_class = |other: char| match c {
            _ if c.is_ascii_digit() => other.is_ascii_digit(),
            _ if c.is_alphabetic() => other.is_alphabetic(),
            _ => false,
        };
        let end = rest
            .find(|other: char| !is_same_class(other))
            .unwrap_or(rest.len());
        let (part, remainder) = rest.split_at(end.max(c.len_utf8()));
        if c.is_ascii_digit() {
            // A number that overflows cannot be part of a date, so it becomes an invalid value.
            numbers.push(part.parse().unwrap_or(-1));
        } else if c.is_alphabetic() {
            months.extend(parse_month_name(part));
        }
        rest = remainder;
    }
    // The fraction of a serial date such as 46012.5 is the time of day.
    if let ([days, _], []) = (numbers.as_slice(), months.as_slice())
        && *days > 9_999
    {
        numbers.truncate(1);
    }
    let dot_separated = text.contains('.') && !text.contains(['/', '-']);
    (numbers, months, dot_separated)
}

/// Returns the date that an ambiguous numeric date denotes in the given order, if that date exists.
#[must_use]
pub fn resolve_date(first: i8, second: i8, year: i16, order: DateOrder) -> Option<Date> {
    let (day, month) = match order {
        DateOrder::DayFirst => (first, second),
        DateOrder::MonthFirst => (second, first),
    };
    Date::new(year, month, day).ok()
}

/// Infers whether a column puts the day or the month first. Returns `None` if both orders, or
/// neither, fit all dates.
///
/// An order does not fit if it puts a date more than one day after `today`.
#[must_use]
pub fn infer_order(column: &[ParsedDate], today: Date) -> Option<DateOrder> {
    let latest = today.checked_add(1.day()).unwrap_or(today);
    let (mut day_first, mut month_first, mut order_matters) = (true, true, false);
    for parsed in column {
        let ParsedDate::Ambiguous {
            first,
            second,
            year,
            dot_separated,
        } = *parsed
        else {
            continue;
        };
        let fits =
            |order| resolve_date(first, second, year, order).is_some_and(|day| day <= latest);
        let (fits_day_first, fits_month_first) =
            (fits(DateOrder::DayFirst), fits(DateOrder::MonthFirst));
        if !fits_day_first && !fits_month_first {
            continue;
        }
        if fits_day_first && fits_month_first && first == second {
            continue;
        }
        day_first &= fits_day_first;
        month_first &= fits_month_first && !(dot_separated && fits_day_first);
        order_matters = true;
    }
    match (day_first, month_first) {
        (true, false) => Some(DateOrder::DayFirst),
        (false, true) => Some(DateOrder::MonthFirst),
        (true, true) if !order_matters => Some(DateOrder::DayFirst),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::civil::date;

    #[test]
    fn parses_localized_date_formats() {
        let day = ParsedDate::Unambiguous(ReceiptTime::Date(date(2026, 12, 3)));
        for text in [
            "2026-12-03",
            "2026/12/3",
            "2026. 12. 3.",
            "2026年12月3日",
            "20261203",
            "3 Dec 2026",
            "3-Dec-26",
            "Dec 3, 2026",
            "Thu, 3 December 2026",
            "3. Dezember 2026",
            "3 décembre 2026",
            "3 de diciembre de 2026",
            "46359",
            "46359.604",
            "2026-12-03 14:30:00",
            "2026-12-03T14:30:00",
            "3 grudnia 2026",
        ] {
            assert_eq!(parse_date(text), day, "{text}");
        }
        let timestamp = "2026-12-03T14:30:00Z";
        assert_eq!(
            parse_date(timestamp),
            ParsedDate::Unambiguous(ReceiptTime::Timestamp(timestamp.parse().unwrap()))
        );
        for text in ["", "soon", "12", "2026-13-03", "5 days ago", "12345678901"] {
            assert_eq!(parse_date(text), ParsedDate::Invalid, "{text}");
        }
        let ambiguous = ParsedDate::Ambiguous {
            first: 3,
            second: 4,
            year: 2026,
            dot_separated: false,
        };
        for text in ["03/04/2026", "3/4/26", "03-04-2026 2:30 PM"] {
            assert_eq!(parse_date(text), ambiguous, "{text}");
        }
    }

    #[test]
    fn infers_date_order_only_when_column_is_unambiguous() {
        let today = date(2026, 12, 24);
        let infer = |column: &[&str]| {
            let column: Vec<ParsedDate> = column.iter().map(|text| parse_date(text)).collect();
            infer_order(&column, today)
        };
        assert_eq!(infer(&["03/04/2026"]), None);
        assert_eq!(
            infer(&["03/04/2026", "13/04/2026"]),
            Some(DateOrder::DayFirst)
        );
        assert_eq!(
            infer(&["03/04/2026", "04/13/2026"]),
            Some(DateOrder::MonthFirst)
        );
        // Contradictory.
        assert_eq!(infer(&["13/04/2026", "04/13/2026"]), None);
        // Both orders yield past dates here. In the next case, month-first yields a future date.
        assert_eq!(
            infer(&[
                "03/04/2026",
                "05/12/2026",
                "12/06/2026",
                "01/11/2026",
                "11/01/2026"
            ]),
            None
        );
        assert_eq!(
            infer_order(&[parse_date("05/01/2027")], date(2027, 1, 20)),
            Some(DateOrder::DayFirst)
        );
        assert_eq!(infer(&["03.04.2026"]), Some(DateOrder::DayFirst));
        assert_eq!(infer(&["04/04/2026"]), Some(DateOrder::DayFirst));
    }
}
