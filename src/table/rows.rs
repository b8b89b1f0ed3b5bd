//! Converts each data row into requests, or into the reason why the row is not submitted.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use domicile_api::rights_workflow::Regime;
use domicile_rules::deadlines::{rules, rules::PrivacyRequestKind};
use jiff::ToSpan as _;
use jiff::civil::Date;
use jiff::tz::TimeZone;

use crate::columns::{Column, Meaning};
use crate::dates::{self, Received, Written};
use crate::grid::{Grid, Row};
use crate::kinds::parse_kinds;
use crate::laws::laws;
use crate::requests::Request;
use crate::settings::{DateOrder, Digits, Doubt, Facts, RowAction, Settings};
use crate::values::{values, without_apostrophe};
use crate::words::{Writing, plain};
use crate::{results, selection};

/// The gateway's limit for a request's message.
pub const MAX_MESSAGE_CHARS: usize = 4_000;

/// What the import does with a row.
#[derive(Clone, PartialEq, Eq)]
pub enum Fate {
    /// The row is submitted as this request.
    File(Request),
    /// The row repeats the request of this type in the earlier row with this number.
    SameAs(u32, PrivacyRequestKind),
    /// The row cannot be submitted. Holds the index of the offending column, if any, and the error
    /// message.
    Not(Option<usize>, String),
    /// The row is skipped for this reason: it is a header or heading, or the user excluded it.
    Passed(&'static str),
}

/// Parses the data rows of one spreadsheet, and holds the state that they share.
pub(crate) struct Reading<'t> {
    pub(crate) columns: &'t [Column],
    /// Whether roles were assigned to the columns without ambiguity.
    pub(crate) settled: bool,
    pub(crate) settings: &'t Settings,
    pub(crate) facts: &'t Facts,
    pub(crate) today: Date,
    pub(crate) dates: Option<DateOrder>,
    laws: Vec<Regime>,
    people: Vec<Person<'t>>,
    /// Parse results by cell text, cached because many rows have the same date or request type.
    pub(crate) days: HashMap<String, Written>,
    pub(crate) kinds: HashMap<String, Vec<PrivacyRequestKind>>,
}

/// A column that holds an identifier of the data subject.
struct Person<'t> {
    at: usize,
    name: &'t str,
    writing: Writing,
    digits: Option<Digits>,
}

/// The index of the offending column, if any, and the error message.
pub(crate) type Why = (Option<usize>, String);

impl<'t> Reading<'t> {
    /// Creates a parser. Adds an ambiguity if the laws in the settings cannot be parsed.
    pub(crate) fn new(
        columns: &'t [Column],
        settled: bool,
        settings: &'t Settings,
        facts: &'t Facts,
        doubts: &mut Vec<Doubt>,
    ) -> Self {
        let laws = laws(&settings.laws.join(","), &facts.regimes).unwrap_or_else(|why| {
            let known = facts.regimes.iter().map(|r| rules(*r).id);
            doubts.push(Doubt::new(why, "regime", known));
            Vec::new()
        });
        let people = columns.iter().filter_map(|column| {
            let Meaning::Identifier(name) = &column.meaning else {
                return None;
            };
            let mut digits = settings.digits.iter();
            Some(Person {
                at: column.at,
                name,
                writing: Writing::of(name),
                digits: digits.find(|(n, _)| n == name).map(|(_, digits)| *digits),
            })
        });
        Self {
            people: people.collect(),
            days: HashMap::new(),
            kinds: HashMap::new(),
            columns,
            settled,
            settings,
            facts,
            today: facts.now.to_zoned(TimeZone::UTC).date(),
            dates: settings.dates,
            laws,
        }
    }

    /// Returns the number and disposition of each row below the header, and appends to
    /// `ambiguities` what the user must resolve.
    pub(crate) fn read(
        mut self,
        grid: &Grid,
        header: Option<u32>,
        guessed: Option<&'static str>,
        doubts: &mut Vec<Doubt>,
    ) -> Vec<(u32, Fate)> {
        let below = grid.rows.iter().filter(|row| Some(row.number) > header);
        let below: Vec<&Row> = below.collect();
        let own = &self.settings.kinds;
        self.days = each_once(&below, self.column(&Meaning::Received), dates::read);
        self.kinds = each_once(&below, self.column(&Meaning::Kind), |text| {
            parse_kinds(text, own)
        });
        self.look_at_dates(&below, doubts);
        self.look_at_kinds(&below, doubts);
        self.look_at_identifiers(&below, guessed, doubts);
        if below.is_empty() {
            let what = "there are no rows below the header";
            doubts.push(Doubt::new(what, "header", ["0"]));
        }
        let names = grid.rows.iter().find(|row| Some(row.number) == header);
        let is_header = |row: &Row| names.is_some_and(|names| repeats(names, row));
        let is_left_out =
            |row: &Row| row.hidden && self.settings.hidden == Some(RowAction::LeaveOut);
        let listed = below
            .iter()
            .filter(|row| !is_left_out(row) && !is_header(row));
        let listed: Vec<&Row> = listed.copied().collect();
        let width = names
            .and_then(results::earlier)
            .unwrap_or(self.columns.len());
        let excluded =
            selection::exclude_rows(grid, &listed, width, self.columns, self.settings, doubts);
        let (mut fates, mut first) = (Vec::new(), HashMap::new());
        for row in below {
            let reason = if is_left_out(row) {
                Some(selection::HIDDEN_REASON)
            } else if is_header(row) {
                Some("repeated header row")
            } else {
                excluded.get(&row.number).copied()
            };
            if let Some(reason) = reason {
                let formatting = selection::formatting_reason(grid, row, width, self.settings);
                let fate = match formatting.unwrap_or(reason) {
                    selection::POSSIBLE_HEADING_REASON => Fate::Not(None, reason.to_owned()),
                    other => Fate::Passed(other),
                };
                fates.push((row.number, fate));
                continue;
            }
            match self.requests(row) {
                Ok(requests) => {
                    for request in requests {
                        let fate = deduplicate(request, &mut first, &mut fates);
                        fates.push((row.number, fate));
                    }
                }
                Err((column, why)) => fates.push((row.number, Fate::Not(column, why))),
            }
        }
        fates
    }

    /// Returns the index of the column with this role.
    pub(crate) fn column(&self, meaning: &Meaning) -> Option<usize> {
        let mut columns = self.columns.iter();
        columns.find(|c| c.meaning == *meaning).map(|c| c.at)
    }

    /// Parses a row into one request per request type.
    fn requests(&self, row: &Row) -> Result<Vec<Request>, Why> {
        let identifiers = self.identifiers(row)?;
        let kinds = self.row_kinds(row)?;
        if kinds.iter().any(|kind| !kind.is_manual()) {
            for (target, needs) in &self.facts.needs {
                if let Some(missing) = needs.missing(|name| identifiers.contains_key(name)) {
                    let column = self.column(&Meaning::Identifier(missing.first));
                    let name = missing.description;
                    return Err((
                        column,
                        format!(
                            "{name} is missing, but is required to find the data subject in target {target}"
                        ),
                    ));
                }
            }
        }
        let (laws, received, message) = (self.laws(row)?, self.received(row)?, self.message(row)?);
        let requests = kinds.iter().map(|kind| Request {
            kind: *kind,
            laws: laws.clone(),
            identifiers: identifiers.clone().into(),
            received,
            message: message.clone(),
        });
        Ok(requests.collect())
    }

    fn message(&self, row: &Row) -> Result<Option<String>, Why> {
        let column = self.column(&Meaning::Message);
        let cell = column.and_then(|column| row.cell(column));
        let message = cell.map(|cell| without_apostrophe(cell.text.trim()));
        if message.is_some_and(|text| text.chars().count() > MAX_MESSAGE_CHARS) {
            return Err((
                column,
                format!("the message exceeds {MAX_MESSAGE_CHARS} characters: shorten it"),
            ));
        }
        Ok(message.map(str::to_owned))
    }

    fn identifiers(&self, row: &Row) -> Result<BTreeMap<String, BTreeSet<String>>, Why> {
        let mut all: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for person in &self.people {
            let Some(cell) = row.cell(person.at) else {
                continue;
            };
            let found = values(cell, person.writing, person.digits);
            let found = found.map_err(|why| (Some(person.at), why))?;
            if !found.is_empty() {
                all.entry(person.name.to_owned()).or_default().extend(found);
            }
        }
        if all.is_empty() {
            return Err((
                None,
                "the row has no identifier for the data subject".to_owned(),
            ));
        }
        Ok(all)
    }

    /// Returns the request types of a row.
    pub(crate) fn row_kinds(&self, row: &Row) -> Result<&[PrivacyRequestKind], Why> {
        if let Some(kind) = &self.settings.kind {
            return Ok(std::slice::from_ref(kind));
        }
        let column = self.column(&Meaning::Kind);
        let cell = column.and_then(|column| row.cell(column));
        let cell = cell.ok_or_else(|| (column, "the request type is missing".to_owned()))?;
        let known = self.kinds.get(&cell.text).filter(|kinds| !kinds.is_empty());
        known.map(Vec::as_slice).ok_or_else(|| {
            (
                column,
                "the request type is not recognized: enter deletion, access, correction or opt-out"
                    .to_owned(),
            )
        })
    }

    fn laws(&self, row: &Row) -> Result<Vec<Regime>, Why> {
        let column = self.column(&Meaning::Law);
        match column.and_then(|column| row.cell(column)) {
            Some(cell) if self.settings.laws.is_empty() => {
                laws(&cell.text, &self.facts.regimes).map_err(|why| (column, why))
            }
            _ => Ok(self.laws.clone()),
        }
    }

    fn received(&self, row: &Row) -> Result<Received, Why> {
        let column = self.column(&Meaning::Received);
        let Some(cell) = column.and_then(|column| row.cell(column)) else {
            let day = self.settings.received.map(Received::On);
            return day.ok_or_else(|| (column, "the date received is missing".to_owned()));
        };
        let written = self.days.get(&cell.text);
        let received = match written.copied().unwrap_or(Written::None) {
            Written::Clear(received) => Some(received),
            Written::Numbers {
                first,
                second,
                year,
                ..
            } if first == second => {
                dates::day(first, second, year, DateOrder::DayFirst).map(Received::On)
            }
            Written::Numbers {
                first,
                second,
                year,
                ..
            } => {
                let Some(order) = self.dates else {
                    return Err((
                        column,
                        "the date is ambiguous: the day or the month could come first".to_owned(),
                    ));
                };
                dates::day(first, second, year, order).map(Received::On)
            }
            Written::None => None,
        };
        let received = received.ok_or_else(|| {
            (
                column,
                "the date is not valid: use a format such as 2026-12-31".to_owned(),
            )
        })?;
        let day = match received {
            Received::On(day) => day,
            Received::At(moment) => moment.to_zoned(TimeZone::UTC).date(),
        };
        let days = self.facts.days_ago_max;
        let earliest = self.today.saturating_sub(days.days());
        let latest = self.today.saturating_add(1.day());
        if day > latest {
            return Err((column, "the date received is in the future".to_owned()));
        }
        if day < earliest {
            return Err((
                column,
                format!(
                    "the date received is more than {days} days ago, which is too old to import: handle this request manually"
                ),
            ));
        }
        Ok(received)
    }
}

/// Returns the disposition for a request. If an earlier row has the same request, that row takes
/// over the message.
///
/// `first_by_digest` maps the digests of earlier requests to their indexes in `dispositions`. The
/// caller must push the result to `dispositions` next.
fn deduplicate(
    request: Request,
    first: &mut HashMap<[u8; 32], usize>,
    fates: &mut [(u32, Fate)],
) -> Fate {
    let index = *first.entry(request.digest()).or_insert(fates.len());
    let Some((row, Fate::File(earlier))) = fates.get_mut(index) else {
        return Fate::File(request);
    };
    match (&mut earlier.message, request.message) {
        (Some(text), Some(more)) if !text.contains(&more) => {
            if text.chars().count() + 2 + more.chars().count() > MAX_MESSAGE_CHARS {
                let why = format!(
                    "this row is the same request as row {row}, and the messages of both rows together exceed {MAX_MESSAGE_CHARS} \
                     characters: shorten them"
                );
                return Fate::Not(None, why);
            }
            text.extend(["\n\n", &more]);
        }
        (text @ None, more) => *text = more,
        (Some(_), _) => {}
    }
    Fate::SameAs(*row, request.kind)
}

/// Parses each distinct value of a column once, and returns the results by cell text.
fn each_once<T>(
    rows: &[&Row],
    column: Option<usize>,
    say: impl Fn(&str) -> T,
) -> HashMap<String, T> {
    let mut all = HashMap::new();
    let Some(column) = column else {
        return all;
    };
    for cell in rows.iter().filter_map(|row| row.cell(column)) {
        if !all.contains_key(&cell.text) {
            all.insert(cell.text.clone(), say(&cell.text));
        }
    }
    all
}

/// Returns whether a row repeats the header, as happens when several lists are concatenated.
fn repeats(names: &Row, row: &Row) -> bool {
    let cells = names.cells.iter().zip(&row.cells);
    let mut both = cells.filter(|(name, cell)| !name.is_blank() && !cell.is_blank());
    let mut count = 0;
    both.all(|(name, cell)| {
        count += 1;
        plain(&name.text) == plain(&cell.text)
    }) && count > 1
}
