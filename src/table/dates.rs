//! Parses the date on which a request was received, in the formats of many locales.
//!
//! The order of day and month in a date such as 03/04/2026 is never guessed. It is inferred from
//! the other dates in the column, or specified by the user.

use std::fmt;

use jiff::civil::Date;
use jiff::{Timestamp, ToSpan as _};
use unicode_normalization::UnicodeNormalization as _;

use crate::settings::DateOrder;
use crate::words::plain;

/// The time at which a request was received, at the precision that the source provides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Received {
    On(Date),
    At(Timestamp),
}

impl fmt::Display for Received {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::On(day) => day.fmt(f),
            Self::At(timestamp) => timestamp.fmt(f),
        }
    }
}

/// The result of parsing a cell as a date.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Written {
    /// The text has only one interpretation.
    Clear(Received),
    /// A numeric date in which either the day or the month may come first.
    Numbers {
        first: i8,
        second: i8,
        year: i16,
        /// Whether the numbers are separated by dots, which only day-first locales use.
        dots: bool,
    },
    /// The text is not a date.
    None,
}

/// The normalized names and abbreviations of each month, starting with January.
const MONTHS: [&str; 12] = [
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

fn month(word: &str) -> Option<i8> {
    let word = plain(word);
    let mut months = MONTHS.iter();
    let place = months.position(|names| names.split_ascii_whitespace().any(|n| n == word))?;
    i8::try_from(place + 1).ok()
}

/// Parses an ISO 8601 date or timestamp, a localized date, or a spreadsheet serial date.
#[must_use]
pub fn read(text: &str) -> Written {
    let text: String = text.trim().nfkc().collect();
    if let Ok(moment) = text.parse::<Timestamp>() {
        return Written::Clear(Received::At(moment));
    }
    let (numbers, months, dots) = parts(&text);
    let year = |n: i32| i16::try_from(if n < 100 { n + 2000 } else { n }).unwrap_or_default();
    let small = |n: i32| i8::try_from(n).unwrap_or_default();
    let clear = |year: i16, month: i8, day: i8| {
        Date::new(year, month, day).map_or(Written::None, |day| Written::Clear(Received::On(day)))
    };
    match (numbers.as_slice(), months.as_slice()) {
        // Year first, with any separator: 2026-12-31.
        ([y, m, d], []) if *y > 999 => clear(year(*y), small(*m), small(*d)),
        ([first, second, y], []) => Written::Numbers {
            first: small(*first),
            second: small(*second),
            year: year(*y),
            dots,
        },
        ([y, d], [month]) if *y > 999 => clear(year(*y), *month, small(*d)),
        ([d, y], [month]) => clear(year(*y), *month, small(*d)),
        // 20261231.
        ([all], []) if (19_000_000..30_000_000).contains(all) => {
            clear(year(all / 10_000), small(all / 100 % 100), small(all % 100))
        }
        // A spreadsheet serial date: days since 1899-12-30.
        ([days], []) if (36_526..73_051).contains(days) => {
            let day = Date::constant(1899, 12, 30).checked_add(days.days());
            day.map_or(Written::None, |day| Written::Clear(Received::On(day)))
        }
        _ => Written::None,
    }
}

/// Splits a date into its numbers and named months, ignoring the time of day. The flag is true if
/// dots are the only separators.
fn parts(text: &str) -> (Vec<i32>, Vec<i8>, bool) {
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
        let same = |other: char| match c {
            _ if c.is_ascii_digit() => other.is_ascii_digit(),
            _ if c.is_alphabetic() => other.is_alphabetic(),
            _ => false,
        };
        let end = rest.find(|other: char| !same(other)).unwrap_or(rest.len());
        let (part, more) = rest.split_at(end.max(c.len_utf8()));
        if c.is_ascii_digit() {
            // A number that overflows cannot be part of a date, so it becomes an invalid value.
            numbers.push(part.parse().unwrap_or(-1));
        } else if c.is_alphabetic() {
            months.extend(month(part));
        }
        rest = more;
    }
    // The fraction of a serial date such as 46012.5 is the time of day.
    if let ([days, _], []) = (numbers.as_slice(), months.as_slice())
        && *days > 9_999
    {
        numbers.truncate(1);
    }
    let dots = text.contains('.') && !text.contains(['/', '-']);
    (numbers, months, dots)
}

/// Returns the date that an ambiguous numeric date denotes in the given order, if that date exists.
#[must_use]
pub fn day(first: i8, second: i8, year: i16, order: DateOrder) -> Option<Date> {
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
pub fn order(column: &[Written], today: Date) -> Option<DateOrder> {
    let latest = today.checked_add(1.day()).unwrap_or(today);
    let (mut day_first, mut month_first, mut open) = (true, true, false);
    for written in column {
        let Written::Numbers {
            first,
            second,
            year,
            dots,
        } = *written
        else {
            continue;
        };
        let fits = |order| day(first, second, year, order).is_some_and(|day| day <= latest);
        let (one, other) = (fits(DateOrder::DayFirst), fits(DateOrder::MonthFirst));
        if !one && !other {
            continue;
        }
        if one && other && first == second {
            continue;
        }
        day_first &= one;
        month_first &= other && !(dots && one);
        open = true;
    }
    match (day_first, month_first) {
        (true, false) => Some(DateOrder::DayFirst),
        (false, true) => Some(DateOrder::MonthFirst),
        (true, true) if !open => Some(DateOrder::DayFirst),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::civil::date;

    #[test]
    fn a_day_is_known_as_any_country_writes_it() {
        let day = Written::Clear(Received::On(date(2026, 12, 3)));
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
            assert_eq!(read(text), day, "{text}");
        }
        let moment = "2026-12-03T14:30:00Z";
        assert_eq!(
            read(moment),
            Written::Clear(Received::At(moment.parse().unwrap()))
        );
        for text in ["", "soon", "12", "2026-13-03", "5 days ago", "12345678901"] {
            assert_eq!(read(text), Written::None, "{text}");
        }
        let numbers = Written::Numbers {
            first: 3,
            second: 4,
            year: 2026,
            dots: false,
        };
        for text in ["03/04/2026", "3/4/26", "03-04-2026 2:30 PM"] {
            assert_eq!(read(text), numbers, "{text}");
        }
    }

    #[test]
    fn the_order_is_told_by_the_column_or_not_at_all() {
        let today = date(2026, 12, 24);
        let told = |column: &[&str]| {
            let column: Vec<Written> = column.iter().map(|text| read(text)).collect();
            order(&column, today)
        };
        assert_eq!(told(&["03/04/2026"]), None);
        assert_eq!(
            told(&["03/04/2026", "13/04/2026"]),
            Some(DateOrder::DayFirst)
        );
        assert_eq!(
            told(&["03/04/2026", "04/13/2026"]),
            Some(DateOrder::MonthFirst)
        );
        // Contradictory.
        assert_eq!(told(&["13/04/2026", "04/13/2026"]), None);
        // Both orders yield past dates here. In the next case, month-first yields a future date.
        assert_eq!(
            told(&[
                "03/04/2026",
                "05/12/2026",
                "12/06/2026",
                "01/11/2026",
                "11/01/2026"
            ]),
            None
        );
        assert_eq!(
            order(&[read("05/01/2027")], date(2027, 1, 20)),
            Some(DateOrder::DayFirst)
        );
        assert_eq!(told(&["03.04.2026"]), Some(DateOrder::DayFirst));
        assert_eq!(told(&["04/04/2026"]), Some(DateOrder::DayFirst));
    }
}
