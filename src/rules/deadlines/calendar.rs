//! Business-day calendars and public holidays, for the legal deadlines of privacy requests that are
//! counted in business days.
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
pub enum HolidayDate {
    /// Month and day.
    Fixed(i8, i8),
    /// The nth occurrence of a weekday in a month: month, weekday, n.
    NthWeekday(i8, Weekday, i8),
    /// The last occurrence of a weekday in a month: month, weekday.
    LastWeekday(i8, Weekday),
}

/// How a holiday is observed when it falls on a weekend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WeekendShift {
    /// The holiday is not moved.
    Never,
    /// A Sunday holiday is observed on Monday. A Saturday holiday is not moved.
    SundayOnly,
    /// A Sunday holiday is observed on Monday, and a Saturday holiday on Friday.
    NearestWeekday,
}

#[derive(Clone, Copy, Debug)]
pub struct Holiday {
    pub name: &'static str,
    pub date: HolidayDate,
    pub weekend_shift: WeekendShift,
}

impl Holiday {
    fn falls_on(&self, date: Date) -> bool {
        match self.date {
            HolidayDate::Fixed(month, day) => date.month() == month && date.day() == day,
            HolidayDate::NthWeekday(month, weekday, n) => {
                date.month() == month && date.weekday() == weekday && (date.day() - 1) / 7 + 1 == n
            }
            HolidayDate::LastWeekday(month, weekday) => {
                date.month() == month
                    && date.weekday() == weekday
                    && date.day() + 7 > date.days_in_month()
            }
        }
    }

    /// Returns whether the holiday falls on `date`, or is moved to `date` from a weekend.
    #[must_use]
    pub fn is_observed_on(&self, date: Date) -> bool {
        let shifted_from = match date.weekday() {
            Weekday::Monday if self.weekend_shift != WeekendShift::Never => date.yesterday().ok(),
            Weekday::Friday if self.weekend_shift == WeekendShift::NearestWeekday => {
                date.tomorrow().ok()
            }
            _ => None,
        };
        self.falls_on(date) || shifted_from.is_some_and(|weekend| self.falls_on(weekend))
    }
}

/// The holidays that one law defines.
#[derive(Clone, Copy, Debug)]
pub struct HolidayList {
    /// The jurisdiction.
    pub name: &'static str,
    /// The legal source of the list.
    pub citation: &'static str,
    pub days: &'static [Holiday],
}

impl HolidayList {
    /// Returns the holiday that is observed on `date`, if any.
    #[must_use]
    pub fn observed_on(&self, date: Date) -> Option<&'static Holiday> {
        self.days.iter().find(|h| h.is_observed_on(date))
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
pub struct BusinessCalendar {
    pub name: &'static str,
    /// The weekdays that are never business days.
    pub weekend: &'static [Weekday],
    /// A date is excluded only if it is a holiday in all of these lists. A holiday in only some of
    /// them is arguably a business day, and counting it gives the earlier deadline.
    pub holidays: &'static [&'static HolidayList],
}

impl BusinessCalendar {
    #[must_use]
    pub fn is_business_day(&self, date: Date) -> bool {
        let is_holiday = !self.holidays.is_empty()
            && self
                .holidays
                .iter()
                .all(|list| list.observed_on(date).is_some());
        !self.weekend.contains(&date.weekday()) && !is_holiday
    }

    /// Returns the last day of a period of `amount` business days. Fails if that date is out of
    /// range.
    pub fn nth_business_day(
        &self,
        amount: u16,
        received: Date,
        first_day: FirstDay,
    ) -> Result<Date, jiff::Error> {
        let mut date = match first_day {
            FirstDay::Receipt => received,
            FirstDay::AfterReceipt => received.tomorrow()?,
        };
        let mut remaining = amount;
        loop {
            if self.is_business_day(date) {
                remaining = remaining.saturating_sub(1);
                if remaining == 0 {
                    return Ok(date);
                }
            }
            date = date.tomorrow()?;
        }
    }
}

const WEEKEND: &[Weekday] = &[Weekday::Saturday, Weekday::Sunday];

const fn holiday(name: &'static str, date: HolidayDate, weekend_shift: WeekendShift) -> Holiday {
    Holiday {
        name,
        date,
        weekend_shift,
    }
}

/// US federal holidays. One-off holidays declared by the president (a day of mourning, Christmas
/// Eve) are omitted: they follow no rule, and omitting them only makes deadlines earlier.
pub static US_FEDERAL: HolidayList = HolidayList {
    name: "United States",
    citation: "5 U.S.C. 6103(a), (b); Executive Order 11582",
    days: &[
        holiday(
            "New Year's Day",
            HolidayDate::Fixed(1, 1),
            WeekendShift::NearestWeekday,
        ),
        holiday(
            "Birthday of Martin Luther King, Jr.",
            HolidayDate::NthWeekday(1, Weekday::Monday, 3),
            WeekendShift::Never,
        ),
        holiday(
            "Washington's Birthday",
            HolidayDate::NthWeekday(2, Weekday::Monday, 3),
            WeekendShift::Never,
        ),
        holiday(
            "Memorial Day",
            HolidayDate::LastWeekday(5, Weekday::Monday),
            WeekendShift::Never,
        ),
        holiday(
            "Juneteenth",
            HolidayDate::Fixed(6, 19),
            WeekendShift::NearestWeekday,
        ),
        holiday(
            "Independence Day",
            HolidayDate::Fixed(7, 4),
            WeekendShift::NearestWeekday,
        ),
        holiday(
            "Labor Day",
            HolidayDate::NthWeekday(9, Weekday::Monday, 1),
            WeekendShift::Never,
        ),
        holiday(
            "Columbus Day",
            HolidayDate::NthWeekday(10, Weekday::Monday, 2),
            WeekendShift::Never,
        ),
        holiday(
            "Veterans Day",
            HolidayDate::Fixed(11, 11),
            WeekendShift::NearestWeekday,
        ),
        holiday(
            "Thanksgiving Day",
            HolidayDate::NthWeekday(11, Weekday::Thursday, 4),
            WeekendShift::Never,
        ),
        holiday(
            "Christmas Day",
            HolidayDate::Fixed(12, 25),
            WeekendShift::NearestWeekday,
        ),
    ],
};

/// California state holidays. Omits Lunar New Year and Diwali, which follow lunar calendars, and
/// Good Friday, which is a holiday for only three hours. None of them is a federal holiday, so none
/// would affect a deadline.
pub static CALIFORNIA: HolidayList = HolidayList {
    name: "California",
    citation: "Gov. Code 6700, 6701; Civ. Code 7",
    days: &[
        holiday(
            "New Year's Day",
            HolidayDate::Fixed(1, 1),
            WeekendShift::SundayOnly,
        ),
        holiday(
            "Dr. Martin Luther King, Jr. Day",
            HolidayDate::NthWeekday(1, Weekday::Monday, 3),
            WeekendShift::Never,
        ),
        holiday(
            "Lincoln Day",
            HolidayDate::Fixed(2, 12),
            WeekendShift::SundayOnly,
        ),
        holiday(
            "the third Monday in February",
            HolidayDate::NthWeekday(2, Weekday::Monday, 3),
            WeekendShift::Never,
        ),
        holiday(
            "Cesar Chavez Day",
            HolidayDate::Fixed(3, 31),
            WeekendShift::SundayOnly,
        ),
        holiday(
            "Genocide Remembrance Day",
            HolidayDate::Fixed(4, 24),
            WeekendShift::Never,
        ),
        holiday(
            "the last Monday in May",
            HolidayDate::LastWeekday(5, Weekday::Monday),
            WeekendShift::Never,
        ),
        // Gov. Code 6701 does not list Juneteenth among the holidays that move.
        holiday("Juneteenth", HolidayDate::Fixed(6, 19), WeekendShift::Never),
        holiday("July 4", HolidayDate::Fixed(7, 4), WeekendShift::SundayOnly),
        holiday(
            "the first Monday in September",
            HolidayDate::NthWeekday(9, Weekday::Monday, 1),
            WeekendShift::Never,
        ),
        holiday(
            "Admission Day",
            HolidayDate::Fixed(9, 9),
            WeekendShift::SundayOnly,
        ),
        holiday(
            "Native American Day",
            HolidayDate::NthWeekday(9, Weekday::Friday, 4),
            WeekendShift::Never,
        ),
        holiday(
            "Columbus Day",
            HolidayDate::NthWeekday(10, Weekday::Monday, 2),
            WeekendShift::Never,
        ),
        holiday(
            "Veterans Day",
            HolidayDate::Fixed(11, 11),
            WeekendShift::NearestWeekday,
        ),
        holiday(
            "Thanksgiving Day",
            HolidayDate::NthWeekday(11, Weekday::Thursday, 4),
            WeekendShift::Never,
        ),
        holiday(
            "December 25",
            HolidayDate::Fixed(12, 25),
            WeekendShift::SundayOnly,
        ),
    ],
};

/// Business days in California: Monday to Friday, except days that are both federal and California
/// holidays.
pub static CALIFORNIA_BUSINESS: BusinessCalendar = BusinessCalendar {
    name: "Monday to Friday, excluding days that are both federal and California holidays",
    weekend: WEEKEND,
    holidays: &[&US_FEDERAL, &CALIFORNIA],
};

/// Monday to Friday, including holidays. Used for jurisdictions whose holidays are not modeled,
/// which errs toward earlier deadlines.
pub static WEEKDAYS: BusinessCalendar = BusinessCalendar {
    name: "Monday to Friday, holidays included",
    weekend: WEEKEND,
    holidays: &[],
};

/// For a law under which Saturday may be a business day.
pub static MONDAY_TO_SATURDAY: BusinessCalendar = BusinessCalendar {
    name: "Monday to Saturday, holidays included",
    weekend: &[Weekday::Sunday],
    holidays: &[],
};
