//! The overview page of the desk: counts of open privacy requests, a chart of the requests received
//! and closed per week, and the next legal deadlines.
//!
//! The page does not refresh itself, because its query reads far more rows than that of a list.

use std::sync::Arc;

use askama::Template;
use axum::Extension;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::Response;
use domicile_ledger::desk::{OVERVIEW_LIMIT, OpenFilter, Overview, WeekCounts};
use jiff::Timestamp;
use jiff::tz::TimeZone;

use super::lists::{ListRow, OPEN_STATES};
use super::{Freshness, Page, Tab, UserExtension, forbidden, ledger_unavailable};
use crate::compliance_metrics::REQUEST_KINDS;
use crate::dates::format_date;
use crate::state::Desk;
use crate::ui_text;

/// The number of weeks in the trend, including the current one.
const WEEKS: u8 = 8;
/// The number of requests under "Next deadlines".
const NEXT_DEADLINES: u16 = 5;
/// The chart's baseline and the height of its tallest bar, in pixels. `overview.html` draws the
/// axis at the same baseline.
const BASELINE: u32 = 170;
const MAX_BAR_HEIGHT: u32 = 148;

/// A count that links to the list of the counted requests.
struct Tile {
    label: &'static str,
    count: String,
    link: &'static str,
    /// The CSS class that sets the color.
    tone: &'static str,
}

/// The open requests of one type.
struct TypeRow {
    label: &'static str,
    count: String,
    link: String,
    /// The bar's length, relative to the most frequent type.
    percent: u32,
}

/// One week of the chart. Its geometry is set with SVG attributes, because the Content Security
/// Policy forbids inline styles.
struct WeekColumn {
    /// The left edge, in percent of the chart's width.
    left: f32,
    start: String,
    /// `start` without the year, for the axis.
    tick: String,
    received: Bar,
    closed: Bar,
}

struct Bar {
    count: String,
    top: u32,
    height: u32,
}

#[derive(Template)]
#[template(path = "overview.html")]
struct OverviewPage {
    tiles: [Tile; 4],
    types: [TypeRow; 4],
    weeks: Vec<WeekColumn>,
    /// The width of a week, in percent of the chart's width.
    week_width: f32,
    /// Whether some counts are too wide to fit above their bars.
    dense: bool,
    /// Set if the trend shows lower bounds: the limit at which counting stopped.
    reached_limit: Option<String>,
    rows: Vec<ListRow>,
    /// For `request_table.html`. Always false.
    closed: bool,
}

/// Handles `GET /overview`.
pub(super) async fn page(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    headers: HeaderMap,
) -> Response {
    if !user.permissions.list {
        return forbidden(&desk, &user, "list");
    }
    let filter = OpenFilter {
        states: OPEN_STATES.to_vec(),
        ..OpenFilter::default()
    };
    let counts = match desk.reader.overview(WEEKS).await {
        Ok(counts) => counts,
        Err(e) => return ledger_unavailable(&e),
    };
    let next = match desk.reader.list_open(&filter, None, NEXT_DEADLINES).await {
        Ok(next) => next,
        Err(e) => return ledger_unavailable(&e),
    };
    let now = Timestamp::now();
    let page = Page {
        title: "Overview",
        tab: Some(Tab::Overview),
        user: &user,
        freshness: Freshness::from_read(&counts, now),
        has_personal_data: false,
    };
    let overview = &counts.value;
    let week_width = 100.0 / f32::from(WEEKS);
    let body = OverviewPage {
        tiles: tiles(overview),
        types: type_rows(overview),
        weeks: week_columns(&overview.weeks, week_width),
        week_width,
        dense: overview
            .weeks
            .iter()
            .any(|week| week.received.max(week.closed) >= 1_000),
        reached_limit: overview
            .truncated
            .then(|| ui_text::capped_count(OVERVIEW_LIMIT, u32::MAX)),
        rows: next
            .value
            .iter()
            .map(|entry| ListRow::new(entry, now))
            .collect(),
        closed: false,
    };
    page.respond(&desk, &headers, &body)
}

fn format_count(count: u32) -> String {
    ui_text::capped_count(count, OVERVIEW_LIMIT)
}

/// Scales a count so that `max` becomes `full`. Rounds up, so that any count above zero is visible.
fn scale(count: u32, max: u32, full: u32) -> u32 {
    count.saturating_mul(full).div_ceil(max.max(1))
}

fn tiles(overview: &Overview) -> [Tile; 4] {
    let tile = |label, count: u32, link, tone| Tile {
        label,
        count: format_count(count),
        link,
        tone: if count == 0 { "neutral" } else { tone },
    };
    [
        tile("Open requests", overview.open, "/open", "info"),
        tile("Overdue", overview.overdue, "/open?due=late", "danger"),
        tile(
            "Due in the next 7 days",
            overview.due_soon,
            "/open?due=upcoming",
            "warning",
        ),
        tile(
            "Awaiting verification",
            overview.awaiting_approval,
            "/open?state=awaiting-approval",
            "info",
        ),
    ]
}

fn type_rows(overview: &Overview) -> [TypeRow; 4] {
    let max = overview.open_by_kind.values().copied().max().unwrap_or(0);
    REQUEST_KINDS.map(|kind| {
        let count = overview.open_by_kind.get(&kind).copied().unwrap_or(0);
        TypeRow {
            label: ui_text::kind_label(kind),
            count: format_count(count),
            link: format!("/open?kind={kind}"),
            percent: scale(count, max, 100),
        }
    })
}

fn week_columns(weeks: &[WeekCounts], week_width: f32) -> Vec<WeekColumn> {
    let peaks = weeks.iter().map(|week| week.received.max(week.closed));
    let max = peaks.max().unwrap_or(0);
    let bar = |count: u32| {
        let height = scale(count, max, MAX_BAR_HEIGHT);
        Bar {
            count: format_count(count),
            top: BASELINE - height,
            height,
        }
    };
    let columns = weeks.iter().zip(0..WEEKS).map(|(week, index)| {
        let start = week.start.to_zoned(TimeZone::UTC).date();
        WeekColumn {
            left: f32::from(index) * week_width,
            start: format_date(start),
            tick: start.strftime("%-d %b").to_string(),
            received: bar(week.received),
            closed: bar(week.closed),
        }
    });
    columns.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn week(received: u32, closed: u32) -> WeekCounts {
        WeekCounts {
            start: "2026-12-21T00:00:00Z".parse().unwrap(),
            received,
            closed,
        }
    }

    #[test]
    fn bars_are_scaled_to_the_busiest_week() {
        let columns = week_columns(&[week(OVERVIEW_LIMIT, 1), week(0, 5_000)], 12.5);
        let heights: Vec<_> = columns
            .iter()
            .map(|column| (column.received.height, column.closed.height))
            .collect();
        assert_eq!(heights, [(MAX_BAR_HEIGHT, 1), (0, MAX_BAR_HEIGHT / 2)]);
        assert_eq!(columns[0].received.count, "10,000+");
        assert_eq!(columns[1].left, 12.5);
        assert_eq!(columns[1].start, "21 Dec 2026");
    }

    #[test]
    fn weeks_without_requests_have_no_bars() {
        let columns = week_columns(&[week(0, 0)], 12.5);
        assert_eq!(columns[0].closed.height, 0);
        assert_eq!(columns[0].closed.top, BASELINE);
    }
}
