//! Converts each data row of an imported spreadsheet into privacy requests, or into the reason why
//! the row is not submitted: it is a duplicate, invalid or skipped. Questions that the user must
//! answer first are collected as ambiguities.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use domicile_api::rights_targets::OptOutPurpose;
use domicile_api::rights_workflow::Regime;
use domicile_requests::identifier_scheme::IdentifierScheme;
use domicile_rules::deadlines::{rules, rules::PrivacyRequestKind};
use jiff::ToSpan as _;
use jiff::civil::Date;
use jiff::tz::TimeZone;

use crate::column_names::{IdentifierFormat, normalize};
use crate::columns::{Column, ColumnRole};
use crate::dates::{self, ParsedDate, ReceiptTime};
use crate::grid::{Grid, Row};
use crate::identifiers::{parse_identifier_values, strip_apostrophe};
use crate::purposes::parse_purposes;
use crate::regimes::parse_regimes;
use crate::request_types::{MAX_UNKNOWN_LABELS, label_key, label_question, parse_request_types};
use crate::requests::ImportedRequest;
use crate::settings::{
    Ambiguity, DateOrder, DigitCount, ImportSettings, RowAction, WorkflowContext,
};
use crate::unread_cells::UnreadCells;
use crate::{exclusions, result_columns};

/// The limit that the gateway (the HTTPS API for privacy requests) sets for a request's message.
pub const MAX_MESSAGE_CHARS: usize = 4_000;

/// What the import does with a row.
#[derive(Clone, PartialEq, Eq)]
pub enum RowDisposition {
    /// The row is submitted as this request.
    Submit(ImportedRequest),
    /// The row repeats the request of this type in the earlier row with this number.
    Duplicate(u32, PrivacyRequestKind),
    /// The row cannot be submitted. Holds the index of the offending column, if any, and the error
    /// message.
    Invalid(Option<usize>, String),
    /// The row is skipped for this reason: it is a header or heading, or the user excluded it.
    Skipped(&'static str),
}

/// Parses the data rows of one spreadsheet, and holds the state that they share.
pub(crate) struct RowParser<'t> {
    pub(crate) columns: &'t [Column],
    /// Whether roles were assigned to the columns without ambiguity.
    pub(crate) columns_resolved: bool,
    pub(crate) settings: &'t ImportSettings,
    pub(crate) workflow: &'t WorkflowContext,
    pub(crate) today: Date,
    pub(crate) date_order: Option<DateOrder>,
    /// The laws that the user's settings apply to every row. Empty if they name none.
    configured_laws: Vec<Regime>,
    identifier_columns: Vec<IdentifierColumn<'t>>,
    /// Parse results by cell text, cached because many rows have the same date or request type.
    pub(crate) date_cache: HashMap<String, ParsedDate>,
    pub(crate) request_type_cache: HashMap<String, Option<Vec<PrivacyRequestKind>>>,
}

/// A column that holds an identifier of the data subject.
struct IdentifierColumn<'t> {
    index: usize,
    name: &'t str,
    format: IdentifierFormat,
    digits: Option<DigitCount>,
}

/// A row cannot be submitted.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct RowError {
    /// The index of the offending column, if the error concerns one column.
    column: Option<usize>,
    message: String,
}

impl RowError {
    fn new(column: Option<usize>, message: impl Into<String>) -> Self {
        Self {
            column,
            message: message.into(),
        }
    }
}

impl<'t> RowParser<'t> {
    /// Creates a parser. Adds an ambiguity if the laws in the settings cannot be parsed.
    pub(crate) fn new(
        columns: &'t [Column],
        columns_resolved: bool,
        settings: &'t ImportSettings,
        workflow: &'t WorkflowContext,
        ambiguities: &mut Vec<Ambiguity>,
    ) -> Self {
        let laws =
            parse_regimes(&settings.laws.join(","), &workflow.regimes).unwrap_or_else(|error| {
                let regime_ids = workflow.regimes.iter().map(|r| rules(*r).id);
                ambiguities.push(Ambiguity::new(error.to_string(), "regime", regime_ids));
                Vec::new()
            });
        let identifier_columns = columns.iter().filter_map(|column| {
            let ColumnRole::Identifier(name) = &column.role else {
                return None;
            };
            let mut digits = settings.digits.iter();
            Some(IdentifierColumn {
                index: column.index,
                name,
                format: IdentifierFormat::from_name(name),
                digits: digits.find(|(n, _)| n == name).map(|(_, digits)| *digits),
            })
        });
        Self {
            identifier_columns: identifier_columns.collect(),
            date_cache: HashMap::new(),
            request_type_cache: HashMap::new(),
            columns,
            columns_resolved,
            settings,
            workflow,
            today: workflow.now.to_zoned(TimeZone::UTC).date(),
            date_order: settings.date_order,
            configured_laws: laws,
        }
    }

    /// Returns the number and disposition of each row below the header, and appends to
    /// `ambiguities` what the user must resolve.
    pub(crate) fn parse_rows(
        mut self,
        grid: &Grid,
        header: Option<u32>,
        guessed_encoding: Option<&'static str>,
        ambiguities: &mut Vec<Ambiguity>,
    ) -> Vec<(u32, RowDisposition)> {
        let data_rows = grid.rows.iter().filter(|row| Some(row.number) > header);
        let data_rows: Vec<&Row> = data_rows.collect();
        let overrides = &self.settings.kind_labels;
        self.date_cache = parse_distinct(
            &data_rows,
            self.column_index(&ColumnRole::Received),
            dates::parse_date,
        );
        self.request_type_cache = parse_distinct(
            &data_rows,
            self.column_index(&ColumnRole::RequestType),
            |text| parse_request_types(text, overrides),
        );
        self.check_dates(&data_rows, ambiguities);
        self.check_request_types(&data_rows, ambiguities);
        self.check_identifiers(&data_rows, guessed_encoding, ambiguities);
        if data_rows.is_empty() {
            let message = "there are no rows below the header";
            ambiguities.push(Ambiguity::new(message, "header", ["0"]));
        }
        let header_row = grid.rows.iter().find(|row| Some(row.number) == header);
        let is_header =
            |row: &Row| header_row.is_some_and(|header_row| repeats_header(header_row, row));
        let is_skipped_hidden =
            |row: &Row| row.hidden && self.settings.hidden_rows == Some(RowAction::Skip);
        let candidate_rows = data_rows
            .iter()
            .filter(|row| !is_skipped_hidden(row) && !is_header(row));
        let candidate_rows: Vec<&Row> = candidate_rows.copied().collect();
        let width = header_row
            .and_then(result_columns::original_width)
            .unwrap_or(self.columns.len());
        let excluded = exclusions::exclude_rows(
            grid,
            &candidate_rows,
            width,
            self.columns,
            self.settings,
            ambiguities,
        );
        let mut unread = UnreadCells::new(&candidate_rows, width, self.columns, self.settings);
        let (mut dispositions, mut first_by_digest) = (Vec::new(), HashMap::new());
        let mut questions = BTreeMap::new();
        for row in data_rows {
            let reason = if is_skipped_hidden(row) {
                Some(exclusions::HIDDEN_REASON)
            } else if is_header(row) {
                Some("repeated header row")
            } else if self.request_types(row).is_ok_and(<[_]>::is_empty) {
                Some("left out by request type")
            } else {
                excluded.get(&row.number).copied()
            };
            if let Some(reason) = reason {
                let formatting = exclusions::formatting_reason(grid, row, width, self.settings);
                let disposition = match formatting.unwrap_or(reason) {
                    exclusions::POSSIBLE_HEADING_REASON => {
                        RowDisposition::Invalid(None, reason.to_owned())
                    }
                    other => RowDisposition::Skipped(other),
                };
                dispositions.push((row.number, disposition));
                continue;
            }
            match self.parse_requests(row, &mut questions) {
                Ok(requests) if unread.check_row(row, &requests) == RowAction::Skip => {
                    let formatting = exclusions::formatting_reason(grid, row, width, self.settings);
                    let reason = formatting.unwrap_or("left out by note");
                    dispositions.push((row.number, RowDisposition::Skipped(reason)));
                }
                Ok(requests) => {
                    for request in requests {
                        let disposition = deduplicate(
                            request,
                            &self.workflow.scheme,
                            &mut first_by_digest,
                            &mut dispositions,
                        );
                        dispositions.push((row.number, disposition));
                    }
                }
                Err(RowError { column, message }) => {
                    dispositions.push((row.number, RowDisposition::Invalid(column, message)));
                }
            }
        }
        ambiguities.extend(questions.into_values().take(MAX_UNKNOWN_LABELS));
        ambiguities.extend(unread.questions());
        dispositions
    }

    /// Returns the index of the column with this role.
    pub(crate) fn column_index(&self, role: &ColumnRole) -> Option<usize> {
        let mut columns = self.columns.iter();
        columns.find(|c| c.role == *role).map(|c| c.index)
    }

    /// Parses a row into one request per request type.
    fn parse_requests(
        &self,
        row: &Row,
        questions: &mut BTreeMap<String, Ambiguity>,
    ) -> Result<Vec<ImportedRequest>, RowError> {
        let identifiers = self.parse_identifiers(row)?;
        let kinds = self.request_types(row).inspect_err(|_| {
            if let Some(text) = self.request_type_text(row) {
                questions.extend(label_question(text).map(|question| (label_key(text), question)));
            }
        })?;
        if kinds.iter().any(|kind| !kind.is_manual()) {
            for (target, requirements) in &self.workflow.requirements {
                if let Some(missing) = requirements.missing(|name| identifiers.contains_key(name)) {
                    let column = self.column_index(&ColumnRole::Identifier(missing.first));
                    let name = missing.description;
                    return Err(RowError::new(
                        column,
                        format!(
                            "{name} is missing, but is required to find the data subject in target {target}"
                        ),
                    ));
                }
            }
        }
        let (laws, received, message) = (
            self.parse_laws(row)?,
            self.parse_receipt_time(row)?,
            self.parse_message(row)?,
        );
        let requests = kinds.iter().map(|&kind| {
            let purposes = match kind {
                PrivacyRequestKind::OptOut => self.parse_purposes(row, questions)?,
                _ => Vec::new(),
            };
            Ok(ImportedRequest {
                kind,
                laws: laws.clone(),
                identifiers: identifiers.clone().into(),
                received,
                message: message.clone(),
                purposes,
            })
        });
        requests.collect()
    }

    /// Returns the purposes of a row's opt-out. If they are unclear, adds to `questions`, which has
    /// one entry per normalized label.
    fn parse_purposes(
        &self,
        row: &Row,
        questions: &mut BTreeMap<String, Ambiguity>,
    ) -> Result<Vec<OptOutPurpose>, RowError> {
        let column = self.column_index(&ColumnRole::RequestType);
        let text = self.request_type_text(row).unwrap_or_default();
        parse_purposes(text, self.settings).map_err(|unclear| {
            if let Some(question) = unclear.to_ambiguity(text) {
                questions.entry(label_key(text)).or_insert(question);
            }
            let message = "the purpose is unclear: name it, as in \"Opt out of marketing\"";
            RowError::new(column, message)
        })
    }

    fn parse_message(&self, row: &Row) -> Result<Option<String>, RowError> {
        let column = self.column_index(&ColumnRole::Message);
        let cell = column.and_then(|column| row.cell(column));
        let message = cell.map(|cell| strip_apostrophe(cell.text.trim()));
        if message.is_some_and(|text| text.chars().count() > MAX_MESSAGE_CHARS) {
            return Err(RowError::new(
                column,
                format!("the message exceeds {MAX_MESSAGE_CHARS} characters: shorten it"),
            ));
        }
        Ok(message.map(str::to_owned))
    }

    fn parse_identifiers(&self, row: &Row) -> Result<BTreeMap<String, BTreeSet<String>>, RowError> {
        let mut identifiers: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for column in &self.identifier_columns {
            let Some(cell) = row.cell(column.index) else {
                continue;
            };
            let parsed = parse_identifier_values(cell, column.format, column.digits)
                .map_err(|error| RowError::new(Some(column.index), error.to_string()))?;
            if !parsed.is_empty() {
                identifiers
                    .entry(column.name.to_owned())
                    .or_default()
                    .extend(parsed);
            }
        }
        if identifiers.is_empty() {
            return Err(RowError::new(
                None,
                "the row has no identifier for the data subject",
            ));
        }
        Ok(identifiers)
    }

    fn request_type_text<'r>(&self, row: &'r Row) -> Option<&'r str> {
        let cell = row.cell(self.column_index(&ColumnRole::RequestType)?)?;
        Some(cell.text.trim())
    }

    /// Returns the request types of a row, which are none if the user skips its label.
    pub(crate) fn request_types(&self, row: &Row) -> Result<&[PrivacyRequestKind], RowError> {
        let column = self.column_index(&ColumnRole::RequestType);
        let cell = column.and_then(|column| row.cell(column));
        let Some(cell) = cell.filter(|_| self.settings.overriding_kind().is_none()) else {
            let kind = self.settings.kind.as_ref().map(std::slice::from_ref);
            return kind.ok_or_else(|| RowError::new(column, "the request type is missing"));
        };
        let recognized = self.request_type_cache.get(&cell.text);
        recognized.and_then(Option::as_deref).ok_or_else(|| {
            RowError::new(
                column,
                "the request type is not recognized: enter deletion, access, correction or opt-out",
            )
        })
    }

    fn parse_laws(&self, row: &Row) -> Result<Vec<Regime>, RowError> {
        let column = self.column_index(&ColumnRole::Law);
        match column.and_then(|column| row.cell(column)) {
            Some(cell) if self.settings.laws.is_empty() => {
                parse_regimes(&cell.text, &self.workflow.regimes)
                    .map_err(|error| RowError::new(column, error.to_string()))
            }
            _ => Ok(self.configured_laws.clone()),
        }
    }

    fn parse_receipt_time(&self, row: &Row) -> Result<ReceiptTime, RowError> {
        let column = self.column_index(&ColumnRole::Received);
        let Some(cell) = column.and_then(|column| row.cell(column)) else {
            let day = self.settings.received.map(ReceiptTime::Date);
            return day.ok_or_else(|| RowError::new(column, "the date received is missing"));
        };
        let parsed = self.date_cache.get(&cell.text);
        let received = match parsed.copied().unwrap_or(ParsedDate::Invalid) {
            ParsedDate::Unambiguous(received) => Some(received),
            ParsedDate::Ambiguous {
                first,
                second,
                year,
                ..
            } if first == second => {
                dates::resolve_date(first, second, year, DateOrder::DayFirst).map(ReceiptTime::Date)
            }
            ParsedDate::Ambiguous {
                first,
                second,
                year,
                ..
            } => {
                let Some(order) = self.date_order else {
                    return Err(RowError::new(
                        column,
                        "the date is ambiguous: the day or the month could come first",
                    ));
                };
                dates::resolve_date(first, second, year, order).map(ReceiptTime::Date)
            }
            ParsedDate::Invalid => None,
        };
        let received = received.ok_or_else(|| {
            RowError::new(
                column,
                "the date is not valid: use a format such as 2026-12-31",
            )
        })?;
        let day = match received {
            ReceiptTime::Date(day) => day,
            ReceiptTime::Timestamp(timestamp) => timestamp.to_zoned(TimeZone::UTC).date(),
        };
        let max_age_days = self.workflow.max_age_days;
        let earliest = self.today.saturating_sub(max_age_days.days());
        let latest = self.today.saturating_add(1.day());
        if day > latest {
            return Err(RowError::new(column, "the date received is in the future"));
        }
        if day < earliest {
            return Err(RowError::new(
                column,
                format!(
                    "the date received is more than {max_age_days} days ago, which is too old to import: handle this request manually"
                ),
            ));
        }
        Ok(received)
    }
}

/// Returns `Submit` for a new request, and `Duplicate` if an earlier row has the same request. A
/// duplicate's message is appended to the earlier request, or is `Invalid` if it does not fit.
///
/// `first_by_digest` maps the digests of earlier requests to their indexes in `dispositions`. The
/// caller must push the result to `dispositions` next.
fn deduplicate(
    request: ImportedRequest,
    scheme: &IdentifierScheme,
    first_by_digest: &mut HashMap<[u8; 32], usize>,
    dispositions: &mut [(u32, RowDisposition)],
) -> RowDisposition {
    let index = *first_by_digest
        .entry(request.canonical_digest(scheme))
        .or_insert(dispositions.len());
    let Some((row, RowDisposition::Submit(earlier))) = dispositions.get_mut(index) else {
        return RowDisposition::Submit(request);
    };
    match (&mut earlier.message, request.message) {
        (Some(text), Some(new_message)) if !text.contains(&new_message) => {
            if text.chars().count() + 2 + new_message.chars().count() > MAX_MESSAGE_CHARS {
                let error = format!(
                    "this row is the same request as row {row}, and the messages of both rows together exceed {MAX_MESSAGE_CHARS} \
                     characters: shorten them"
                );
                return RowDisposition::Invalid(None, error);
            }
            text.extend(["\n\n", &new_message]);
        }
        (text @ None, new_message) => *text = new_message,
        (Some(_), _) => {}
    }
    RowDisposition::Duplicate(*row, request.kind)
}

/// Parses each distinct value of a column once, and returns the results by cell text.
fn parse_distinct<T>(
    rows: &[&Row],
    column: Option<usize>,
    parse: impl Fn(&str) -> T,
) -> HashMap<String, T> {
    let mut parsed = HashMap::new();
    let Some(column) = column else {
        return parsed;
    };
    for cell in rows.iter().filter_map(|row| row.cell(column)) {
        if !parsed.contains_key(&cell.text) {
            parsed.insert(cell.text.clone(), parse(&cell.text));
        }
    }
    parsed
}

/// Returns whether a row repeats the header, as happens when several lists are concatenated.
fn repeats_header(header_row: &Row, row: &Row) -> bool {
    let cells = header_row.cells.iter().zip(&row.cells);
    let mut pairs = cells.filter(|(name, cell)| !name.is_blank() && !cell.is_blank());
    let mut count = 0;
    pairs.all(|(name, cell)| {
        count += 1;
        normalize(&name.text) == normalize(&cell.text)
    }) && count > 1
}
