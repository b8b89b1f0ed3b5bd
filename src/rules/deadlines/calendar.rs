//! Business-day calendars and holiday rules.
//!
//! Holidays are defined by rules ("the third Monday in January") rather than by lists of dates,
//! which would run out. They affect only periods in business days and never postpone a deadline in
//! calendar days.
//!
//! Existing crates either depend on a second date library or know only the US federal holidays,
//! which differ from the holidays of the California Civil Code.

use jiff::civil::{Date, Weekday};

/// The rule that determines a holiday's date in any year.
#[derive(Clone, Copy, Debug)]
pub enum Day {
    /// Month and day.
    Date(i8, i8),
    /// The nth occurrence of a weekday in a month: month, weekday, n.
    Nth(i8, Weekday, i8),
    /// The last occurrence of a weekday in a month: month, weekday.
    Last(i8, Weekday),
}

/// How a holiday is observed when it falls on a weekend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moved {
    /// The holiday is not moved.
    No,
    /// A Sunday holiday is observed on Monday. A Saturday holiday is not moved.
    FromSunday,
    /// A Sunday holiday is observed on Monday, and a Saturday holiday on Friday.
    FromWeekend,
}

#[derive(Clone, Copy, Debug)]
pub struct Holiday {
    pub name: &'static str,
    pub day: Day,
    pub moved: Moved,
}

impl Holiday {
    fn falls_on(&self, date: Date) -> bool {
        match self.day {
            Day::Date(month, day) => date.month() == month && date.day() == day,
            Day::Nth(month, weekday, n) => {
                date.month() == month && date.weekday() == weekday && (date.day() - 1) / 7 + 1 == n
            }
            Day::Last(month, weekday) => {
                date.month() == month
                    && date.weekday() == weekday
                    && date.day() + 7 > date.days_in_month()
            }
        }
    }

    /// Returns whether the holiday falls on `date`, or is moved to `date` from a weekend.
    #[must_use]
    pub fn kept_on(&self, date: Date) -> bool {
        let from = match date.weekday() {
            Weekday::Monday if self.moved != Moved::No => date.yesterday().ok(),
            Weekday::Friday if self.moved == Moved::FromWeekend => date.tomorrow().ok(),
            _ => None,
        };
        self.falls_on(date) || from.is_some_and(|weekend| self.falls_on(weekend))
    }
}

/// The holidays that one law defines.
#[derive(Clone, Copy, Debug)]
pub struct Holidays {
    /// The jurisdiction.
    pub name: &'static str,
    /// The legal source of the list.
    pub citation: &'static str,
    pub days: &'static [Holiday],
}

impl Holidays {
    /// Returns the holiday that is observed on `date`, if any.
    #[must_use]
    pub fn on(&self, date: Date) -> Option<&'static Holiday> {
        self.days.iter().find(|h| h.kept_on(date))
    }
}

/// The first day that counts toward a period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FirstDay {
    /// The day after receipt, as in most laws.
    AfterReceipt,
    /// The day of receipt, where the law can be read that way.
    Receipt,
}

/// Defines which days are business days.
#[derive(Clone, Copy, Debug)]
pub struct Calendar {
    pub name: &'static str,
    /// The weekdays that are never business days.
    pub weekend: &'static [Weekday],
    /// A date is excluded only if it is a holiday in all of these lists. A holiday in only some of
    /// them is arguably a business day, and counting it gives the earlier deadline.
    pub holidays: &'static [&'static Holidays],
}

impl Calendar {
    #[must_use]
    pub fn is_business_day(&self, date: Date) -> bool {
        let holiday =
            !self.holidays.is_empty() && self.holidays.iter().all(|list| list.on(date).is_some());
        !self.weekend.contains(&date.weekday()) && !holiday
    }

    /// Returns the last day of a period of `amount` business days. Fails if that date is out of
    /// range.
    pub fn last_of(
        &self,
        amount: u16,
        received: Date,
        first: FirstDay,
    ) -> Result<Date, jiff::Error> {
        let mut date = match first {
            FirstDay::Receipt => received,
            FirstDay::AfterReceipt => received.tomorrow()?,
        };
        let mut left = amount;
        loop {
            if self.is_business_day(date) {
                left = left.saturating_sub(1);
                if left == 0 {
                    return Ok(date);
                }
            }
            date = date.tomorrow()?;
        }
    }
}

const WEEKEND: &[Weekday] = &[Weekday::Saturday, Weekday::Sunday];

const fn holiday(name: &'static str, day: Day, moved: Moved) -> Holiday {
    Holiday { name, day, moved }
}

/// US federal holidays. One-off holidays declared by the president (a day of mourning, Christmas
/// Eve) are omitted: they follow no rule, and omitting them only makes deadlines earlier.
pub static US_FEDERAL: Holidays = Holidays {
    name: "United States",
    citation: "5 U.S.C. 6103(a), (b); Executive Order 11582",
    days: &[
        holiday("New Year's Day", Day::Date(1, 1), Moved::FromWeekend),
        holiday(
            "Birthday of Martin Luther King, Jr.",
            Day::Nth(1, Weekday::Monday, 3),
            Moved::No,
        ),
        holiday(
            "Washington's Birthday",
            Day::Nth(2, Weekday::Monday, 3),
            Moved::No,
        ),
        holiday("Memorial Day", Day::Last(5, Weekday::Monday), Moved::No),
        holiday("Juneteenth", Day::Date(6, 19), Moved::FromWeekend),
        holiday("Independence Day", Day::Date(7, 4), Moved::FromWeekend),
        holiday("Labor Day", Day::Nth(9, Weekday::Monday, 1), Moved::No),
        holiday("Columbus Day", Day::Nth(10, Weekday::Monday, 2), Moved::No),
        holiday("Veterans Day", Day::Date(11, 11), Moved::FromWeekend),
        holiday(
            "Thanksgiving Day",
            Day::Nth(11, Weekday::Thursday, 4),
            Moved::No,
        ),
        holiday("Christmas Day", Day::Date(12, 25), Moved::FromWeekend),
    ],
};

/// California state holidays. Omits Lunar New Year and Diwali, which follow lunar calendars, and
/// Good Friday, which is a holiday for only three hours. None of them is a federal holiday, so none
/// would affect a deadline.
pub static CALIFORNIA: Holidays = Holidays {
    name: "California",
    citation: "Gov. Code 6700, 6701; Civ. Code 7",
    days: &[
        holiday("New Year's Day", Day::Date(1, 1), Moved::FromSunday),
        holiday(
            "Dr. Martin Luther King, Jr. Day",
            Day::Nth(1, Weekday::Monday, 3),
            Moved::No,
        ),
        holiday("Lincoln Day", Day::Date(2, 12), Moved::FromSunday),
        holiday(
            "the third Monday in February",
            Day::Nth(2, Weekday::Monday, 3),
            Moved::No,
        ),
        holiday("Cesar Chavez Day", Day::Date(3, 31), Moved::FromSunday),
        holiday("Genocide Remembrance Day", Day::Date(4, 24), Moved::No),
        holiday(
            "the last Monday in May",
            Day::Last(5, Weekday::Monday),
            Moved::No,
        ),
        // Gov. Code 6701 does not list Juneteenth among the holidays that move.
        holiday("Juneteenth", Day::Date(6, 19), Moved::No),
        holiday("July 4", Day::Date(7, 4), Moved::FromSunday),
        holiday(
            "the first Monday in September",
            Day::Nth(9, Weekday::Monday, 1),
            Moved::No,
        ),
        holiday("Admission Day", Day::Date(9, 9), Moved::FromSunday),
        holiday(
            "Native American Day",
            Day::Nth(9, Weekday::Friday, 4),
            Moved::No,
        ),
        holiday("Columbus Day", Day::Nth(10, Weekday::Monday, 2), Moved::No),
        holiday("Veterans Day", Day::Date(11, 11), Moved::FromWeekend),
        holiday(
            "Thanksgiving Day",
            Day::Nth(11, Weekday::Thursday, 4),
            Moved::No,
        ),
        holiday("December 25", Day::Date(12, 25), Moved::FromSunday),
    ],
};

/// Business days in California: Monday to Friday, except days that are both federal and California
/// holidays.
pub static CALIFORNIA_BUSINESS: Calendar = Calendar {
    name: "Monday to Friday, excluding days that are both federal and California holidays",
    weekend: WEEKEND,
    holidays: &[&US_FEDERAL, &CALIFORNIA],
};

/// Monday to Friday, including holidays. Used for jurisdictions whose holidays are not modeled,
/// which errs toward earlier deadlines.
pub static WEEKDAYS: Calendar = Calendar {
    name: "Monday to Friday, holidays included",
    weekend: WEEKEND,
    holidays: &[],
};
