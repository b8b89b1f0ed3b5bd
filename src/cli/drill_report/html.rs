//! Renders the report of a failover drill (a chaos test of one PostgreSQL cluster) as a
//! self-contained HTML page with no scripts or external resources.
//!
//! The page embeds its signed records. Rendering is deterministic, so that `kubectl domicile
//! verify` can render the records again and compare the result byte for byte. All user-supplied
//! text is escaped.
//!
//! A layout is a numbered version of the page's wording, named in the page's generator tag. Markup,
//! style sheet and number formats are shared by all layouts, so changing them makes existing pages
//! fail verification.

use std::fmt::Write as _;

use domicile_operator::drills::status;
use domicile_rules::drill::reports::{ReportFile, VerifiedReport};
use domicile_shared::html::escape_html;

use super::legacy_text::LAYOUT_1;
use super::model::{self, Milestone, Objective, ReportModel, format_thousands};
use super::text::format_offset;
use super::time_series::TimeSeries;
use super::wording::{CURRENT, Wording, fill};

/// The start of every page. Its Content Security Policy forbids scripts and external resources.
const HTML_PREAMBLE: &str = r#"<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'">
<meta name="viewport" content="width=device-width">
"#;
/// The markup before and after the value of the generator tag.
const GENERATOR_DELIMITERS: (&str, &str) = ("<meta name=\"generator\" content=\"", "\">\n");
/// The markup before and after the embedded signed records.
const RECORD_DELIMITERS: (&str, &str) = ("<pre id=\"record\">", "</pre>");
const STYLE: &str = include_str!("page.css");

/// The generator tag of new pages: program, version and layout. Other versions may render a page
/// differently.
pub(super) const CURRENT_GENERATOR: &str =
    concat!("domicile ", env!("CARGO_PKG_VERSION"), " (layout 2)");
/// The generator of released pages in layout 1.
pub(super) const LAYOUT_1_GENERATOR: &str = "domicile 0.1.0";

/// Returns the wording of a page with this generator tag.
fn wording_for_generator(generator: &str) -> &'static Wording {
    if generator.ends_with(" (layout 2)") {
        &CURRENT
    } else {
        &LAYOUT_1
    }
}

/// Renders the page for the last of `reports`, which must be the verified contents of `file`.
pub(super) fn render(
    file: &ReportFile,
    reports: &[VerifiedReport],
    generator: &str,
) -> anyhow::Result<String> {
    let mut out = String::from(HTML_PREAMBLE);
    let wording = wording_for_generator(generator);
    let Some(model) = ReportModel::from_reports(reports, wording) else {
        anyhow::bail!("no drill report found");
    };
    let record = &model.report.record;
    let verdict = status::verdict_reason(record.verdict);
    let title = format!("{verdict}: drill {} of {}", record.drill, record.store);
    let _ = write!(
        out,
        "{}{}{}<title>{}</title>\n<style>\n{STYLE}</style>\n",
        GENERATOR_DELIMITERS.0,
        escape_html(generator),
        GENERATOR_DELIMITERS.1,
        escape_html(&title)
    );
    write_header(&mut out, &model, verdict);
    write_objectives(&mut out, &model);
    write_timeline(&mut out, &model.milestones(), wording);
    if let Some(series) = TimeSeries::from_record(record) {
        write_charts(&mut out, &series, wording);
    }
    out.push_str("<div class=\"two\">\n");
    write_instances(&mut out, &model);
    write_run_details(&mut out, &model);
    out.push_str("</div>\n");
    write_review_section(&mut out, wording);
    write_signed_record(&mut out, &model, file)?;
    Ok(out)
}

/// Extracts the signed records and the generator tag from a page. Returns `None` if either is
/// missing.
pub(super) fn extract_records(page: &str) -> Option<(anyhow::Result<ReportFile>, &str)> {
    let between = |(start, end): (&str, &str)| {
        let (_, rest) = page.split_once(start)?;
        Some(rest.split_once(end)?.0)
    };
    let file = serde_json::from_str(between(RECORD_DELIMITERS)?);
    Some((file.map_err(Into::into), between(GENERATOR_DELIMITERS)?))
}

fn write_header(out: &mut String, model: &ReportModel<'_>, verdict: &str) {
    let _ = write!(
        out,
        "<header>\n<p class=\"verdict {verdict}\">{verdict}</p>\n<h1>{}</h1>\n",
        escape_html(&model.headline())
    );
    for reason in model.additional_reasons() {
        let _ = writeln!(out, "<p>{}</p>", escape_html(reason));
    }
    if let Some(purpose) = &model.report.record.purpose {
        // `<bdi>` keeps right-to-left text from reordering its surroundings.
        let _ = writeln!(
            out,
            "<p class=\"purpose\"><bdi>{}</bdi></p>",
            escape_html(purpose)
        );
    }
    let _ = writeln!(
        out,
        "<p class=\"soft\">{}</p>\n</header>",
        escape_html(&model.subtitle())
    );
}

fn write_objectives(out: &mut String, model: &ReportModel<'_>) {
    let objectives = model.objectives();
    if objectives.is_empty() {
        return;
    }
    let wording = model.wording;
    let previous_heading = model.baseline_date();
    let previous_heading =
        previous_heading.map(|day| fill(wording.previous_column, &[("day", day)]));
    let previous_heading = escape_html(previous_heading.as_deref().unwrap_or_default());
    let _ = writeln!(
        out,
        "<h2>{}</h2>\n<table class=\"rows\">\n<thead><tr><th>{}<th>{}<th>{previous_heading}</thead>",
        wording.objectives_heading, wording.objective_column, wording.result_column
    );
    for Objective {
        expected,
        measured,
        previous,
        met,
    } in &objectives
    {
        let class = match met {
            Some(true) => "yes",
            Some(false) => "no",
            None => "soft",
        };
        let (expected, measured, previous) = (
            escape_html(expected),
            escape_html(measured),
            escape_html(previous),
        );
        let _ = writeln!(
            out,
            "<tr><td>{expected}</td><td><span class=\"{class}\">{measured}</span></td><td data-of=\"{previous_heading}:\">{previous}</td></tr>"
        );
    }
    out.push_str("</table>\n");
}

/// Writes the failover timeline. Each milestone has a bar that starts at the previous milestone.
fn write_timeline(out: &mut String, milestones: &[Milestone], wording: &Wording) {
    let Some(end) = milestones.last().map(|m| m.offset.as_secs_f64()) else {
        return;
    };
    let heading = wording.timeline_heading;
    let _ = writeln!(out, "<h2>{heading}</h2>\n<ol class=\"steps\">");
    let mut from = 0.0;
    for Milestone {
        offset,
        description,
    } in milestones
    {
        let to = if end > 0.0 {
            (offset.as_secs_f64() / end * 1000.0).max(0.0)
        } else {
            0.0
        };
        // Enforce a minimum width, so that instantaneous steps are visible.
        let width = f64::max(to - from, 4.0);
        let x = f64::min(from, 1000.0 - width);
        let _ = writeln!(
            out,
            "<li><b>{}</b><span>{}</span><svg viewBox=\"0 0 1000 10\" preserveAspectRatio=\"none\" aria-hidden=\"true\"><rect class=\"rail\" width=\"1000\" height=\"10\"/><rect x=\"{x:.0}\" width=\"{width:.0}\" height=\"10\"/></svg></li>",
            format_offset(*offset),
            escape_html(description)
        );
        from = to;
    }
    out.push_str("</ol>\n");
}

/// Writes the throughput and latency charts, which share a time axis.
fn write_charts(out: &mut String, series: &TimeSeries<'_>, wording: &Wording) {
    let Wording {
        charts_heading,
        throughput,
        latency,
        peak,
        failed_legend,
        ..
    } = wording;
    let length = series.duration_secs();
    let peak_rate = format_thousands(series.peak_rate().into());
    let max_latency = model::format_millis(series.max_latency_millis().into());
    let svg_open =
        format!("<svg viewBox=\"0 0 {length} 100\" preserveAspectRatio=\"none\" role=\"img\"");
    let fault = series
        .fault_offset
        .map(|at| format!("<line class=\"fault\" x1=\"{at:.2}\" x2=\"{at:.2}\" y2=\"100\"/>"));
    let fault = fault.unwrap_or_default();
    let _ = write!(
        out,
        "<h2>{charts_heading}</h2>\n<figure>\n<figcaption><span><b>{throughput}</b>, {peak} {peak_rate}</span><span>{failed_legend}</span></figcaption>\n<div class=\"plot\">{svg_open} aria-label=\"{throughput}\"><path class=\"flow\" d=\"{}\"/><path class=\"bad\" d=\"{}\"/>{fault}</svg></div>\n</figure>\n",
        series.acknowledged_path(),
        series.failed_path()
    );
    let _ = write!(
        out,
        "<figure>\n<figcaption><span><b>{latency}</b>, {peak} {max_latency}</span></figcaption>\n<div class=\"plot\">{svg_open} aria-label=\"{latency}\">"
    );
    let mut labels = String::new();
    let mut grid_millis = 10;
    while grid_millis <= series.latency_axis_max() {
        let y = 100.0 * (1.0 - series.latency_height(grid_millis));
        if grid_millis < series.latency_axis_max() {
            let _ = write!(out, "<line x2=\"{length}\" y1=\"{y:.1}\" y2=\"{y:.1}\"/>");
        }
        let label = if grid_millis < 1000 {
            format!("{grid_millis} ms")
        } else {
            format!("{} s", grid_millis / 1000)
        };
        let _ = write!(labels, "<span style=\"top:{y:.1}%\">{label}</span>");
        grid_millis *= 10;
    }
    let _ = write!(
        out,
        "<path class=\"slow\" d=\"{}\"/>{fault}</svg>{labels}</div>\n{}</figure>\n",
        series.latency_path(),
        render_time_axis(series)
    );
}

fn render_time_axis(series: &TimeSeries<'_>) -> String {
    let length = series.duration_secs();
    let Some(fault_offset) = series.fault_offset else {
        return format!(
            "<div class=\"axis\"><span>0 s</span><span class=\"end\">{length} s</span></div>\n"
        );
    };
    let fault_percent = fault_offset / length * 100.0;
    let mut out = String::from("<div class=\"axis\">");
    // Omit an end label that would overlap the fault label.
    if fault_percent > 20.0 {
        let _ = write!(out, "<span>−{fault_offset:.0} s</span>");
    }
    let _ = write!(
        out,
        "<span class=\"at\" style=\"left:{:.1}%\">fault</span>",
        fault_percent.clamp(4.0, 96.0)
    );
    if fault_percent < 80.0 {
        let _ = write!(
            out,
            "<span class=\"end\">+{:.0} s</span>",
            length - fault_offset
        );
    }
    out.push_str("</div>\n");
    out
}

fn write_instances(out: &mut String, model: &ReportModel<'_>) {
    let instances = &model.report.record.copies;
    if instances.is_empty() {
        return;
    }
    let _ = writeln!(
        out,
        "<section>\n<h2>{}</h2>\n<table class=\"places\">\n<tr><th>{}<th>Region<th>Zone<th>State</tr>",
        model.wording.instances_heading, model.wording.instance_column
    );
    let or_dash = |text: &Option<String>| escape_html(text.as_deref().unwrap_or("–"));
    for instance in instances {
        let ready = if instance.ready {
            "<td class=\"yes\">ready"
        } else {
            "<td class=\"no\">not ready"
        };
        let _ = writeln!(
            out,
            "<tr><td>{}</td><td>{}</td><td>{}</td>{ready}</td></tr>",
            escape_html(&instance.instance),
            or_dash(&instance.region),
            or_dash(&instance.zone)
        );
    }
    out.push_str("</table>\n</section>\n");
}

fn write_run_details(out: &mut String, model: &ReportModel<'_>) {
    let heading = model.wording.details_heading;
    let _ = writeln!(out, "<section>\n<h2>{heading}</h2>\n<dl>");
    for (name, value) in model.run_details() {
        let _ = writeln!(out, "<dt>{name}</dt><dd>{}</dd>", escape_html(&value));
    }
    out.push_str("</dl>\n</section>\n");
}

/// Writes blank sign-off lines for a reviewer to fill in on paper.
fn write_review_section(out: &mut String, wording: &Wording) {
    let actions = wording.actions_label;
    let _ = writeln!(
        out,
        "<section class=\"hand\">\n<h2>Review</h2>\n<p>Reviewed by <i></i> on <i class=\"day\"></i></p>\n<p>{actions} <i></i></p>\n<p><i></i></p>\n</section>"
    );
}

fn write_signed_record(
    out: &mut String,
    model: &ReportModel<'_>,
    file: &ReportFile,
) -> anyhow::Result<()> {
    // Use JSON escapes for HTML metacharacters, so that no value can close the `<pre>` element.
    let text = serde_json::to_string(file)?;
    let text = text
        .replace('&', "\\u0026")
        .replace('<', "\\u003c")
        .replace('>', "\\u003e");
    let command = "<code>kubectl domicile verify FILE --key KEY</code>".to_owned();
    let note = fill(model.wording.signed_note, &[("command", command)]);
    let _ = write!(
        out,
        "<section>\n<h2>Signed record</h2>\n<p>{note}</p>\n<dl>\n<dt>SHA-256</dt><dd><code>{}</code></dd>\n<dt>Key</dt><dd><code>{}</code></dd>\n</dl>\n<details>\n<summary>Show the record</summary>\n{}{text}{}\n</details>\n</section>\n",
        escape_html(&model.report.digest),
        escape_html(&model.report.key_id),
        RECORD_DELIMITERS.0,
        RECORD_DELIMITERS.1
    );
    Ok(())
}
