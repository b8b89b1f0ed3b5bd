//! Renders a drill report as a self-contained HTML page with no scripts or external resources.
//!
//! The page embeds its signed records. Rendering is deterministic, so that `verify` can render the
//! records again and compare the result byte for byte. All user-supplied text is escaped.
//!
//! Markup, style sheet and number formats are shared by all layouts, so changing them makes
//! existing pages fail verification.

use std::fmt::Write as _;

use domicile_operator::drills::status;
use domicile_rules::drill::reports::{VerifiedReport, ReportFile};
use domicile_shared::html::escape_html;

use super::course::Course;
use super::legacy_text::LAYOUT_1;
use super::story::{self, Expectation, Milestone, Story, grouped};
use super::text::after;
use super::wording::{CURRENT, Wording, fill};

/// The start of every page. Its Content Security Policy forbids scripts and external resources.
const HEAD: &str = r#"<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'">
<meta name="viewport" content="width=device-width">
"#;
const GENERATOR: (&str, &str) = ("<meta name=\"generator\" content=\"", "\">\n");
const RECORD: (&str, &str) = ("<pre id=\"record\">", "</pre>");
const STYLE: &str = include_str!("page.css");

/// The generator tag of new pages: program, version and layout. Other versions may render a page
/// differently.
pub(super) const MAKER: &str = concat!("domicile ", env!("CARGO_PKG_VERSION"), " (layout 2)");
/// The generator of released pages in layout 1.
pub(super) const LAYOUT_1_GENERATOR: &str = "domicile 0.1.0";

/// Returns the wording of a page with this generator tag.
fn wording_of(generator: &str) -> &'static Wording {
    if generator.ends_with(" (layout 2)") {
        &CURRENT
    } else {
        &LAYOUT_1
    }
}

/// Renders the page for the last of `reports`, which must be the verified contents of `file`.
pub(super) fn page(
    file: &ReportFile,
    reports: &[VerifiedReport],
    maker: &str,
) -> anyhow::Result<String> {
    let mut out = String::from(HEAD);
    let wording = wording_of(maker);
    let Some(story) = Story::of(reports, wording) else {
        anyhow::bail!("no drill report found");
    };
    let record = &story.report.record;
    let verdict = status::verdict_reason(record.verdict);
    let title = format!("{verdict}: drill {} of {}", record.drill, record.store);
    let _ = write!(
        out,
        "{}{}{}<title>{}</title>\n<style>\n{STYLE}</style>\n",
        GENERATOR.0,
        escape_html(maker),
        GENERATOR.1,
        escape_html(&title)
    );
    head(&mut out, &story, verdict);
    expectations(&mut out, &story);
    steps(&mut out, &story.milestones(), wording);
    if let Some(course) = Course::of(record) {
        seconds(&mut out, &course, wording);
    }
    out.push_str("<div class=\"two\">\n");
    places(&mut out, &story);
    settings(&mut out, &story);
    out.push_str("</div>\n");
    hand(&mut out, wording);
    signed(&mut out, &story, file)?;
    Ok(out)
}

/// Extracts the signed records and the generator tag from a page. Returns `None` if either is
/// missing.
pub(super) fn read(page: &str) -> Option<(anyhow::Result<ReportFile>, &str)> {
    let between = |(begin, end): (&str, &str)| {
        let (_, rest) = page.split_once(begin)?;
        Some(rest.split_once(end)?.0)
    };
    let file = serde_json::from_str(between(RECORD)?);
    Some((file.map_err(Into::into), between(GENERATOR)?))
}

fn head(out: &mut String, story: &Story<'_>, verdict: &str) {
    let _ = write!(
        out,
        "<header>\n<p class=\"verdict {verdict}\">{verdict}</p>\n<h1>{}</h1>\n",
        escape_html(&story.headline())
    );
    for reason in story.more_reasons() {
        let _ = writeln!(out, "<p>{}</p>", escape_html(reason));
    }
    if let Some(purpose) = &story.report.record.purpose {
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
        escape_html(&story.occasion())
    );
}

fn expectations(out: &mut String, story: &Story<'_>) {
    let all = story.expectations();
    if all.is_empty() {
        return;
    }
    let wording = story.wording;
    let last = story.last_time();
    let last = last.map(|day| fill(wording.previous_column, &[("day", day)]));
    let last = escape_html(last.as_deref().unwrap_or_default());
    let _ = writeln!(
        out,
        "<h2>{}</h2>\n<table class=\"rows\">\n<thead><tr><th>{}<th>{}<th>{last}</thead>",
        wording.objectives_heading, wording.objective_column, wording.result_column
    );
    for Expectation {
        expected,
        measured,
        before,
        held,
    } in &all
    {
        let class = match held {
            Some(true) => "yes",
            Some(false) => "no",
            None => "soft",
        };
        let (expected, measured, before) = (escape_html(expected), escape_html(measured), escape_html(before));
        let _ = writeln!(
            out,
            "<tr><td>{expected}</td><td><span class=\"{class}\">{measured}</span></td><td data-of=\"{last}:\">{before}</td></tr>"
        );
    }
    out.push_str("</table>\n");
}

/// Writes the failover timeline. Each milestone has a bar that starts at the previous milestone.
fn steps(out: &mut String, milestones: &[Milestone], wording: &Wording) {
    let Some(end) = milestones.last().map(|m| m.after.as_secs_f64()) else {
        return;
    };
    let heading = wording.timeline_heading;
    let _ = writeln!(out, "<h2>{heading}</h2>\n<ol class=\"steps\">");
    let mut from = 0.0;
    for Milestone { after: time, what } in milestones {
        let to = if end > 0.0 {
            (time.as_secs_f64() / end * 1000.0).max(0.0)
        } else {
            0.0
        };
        // Enforce a minimum width, so that instantaneous steps are visible.
        let width = f64::max(to - from, 4.0);
        let begin = f64::min(from, 1000.0 - width);
        let _ = writeln!(
            out,
            "<li><b>{}</b><span>{}</span><svg viewBox=\"0 0 1000 10\" preserveAspectRatio=\"none\" aria-hidden=\"true\"><rect class=\"rail\" width=\"1000\" height=\"10\"/><rect x=\"{begin:.0}\" width=\"{width:.0}\" height=\"10\"/></svg></li>",
            after(*time),
            escape_html(what)
        );
        from = to;
    }
    out.push_str("</ol>\n");
}

/// Writes the throughput and latency charts, which share a time axis.
fn seconds(out: &mut String, course: &Course<'_>, wording: &Wording) {
    let Wording {
        charts_heading,
        throughput,
        latency,
        peak,
        failed_legend,
        ..
    } = wording;
    let length = course.length();
    let most = grouped(course.most().into());
    let slowest = story::seconds(course.slowest().into());
    let begin =
        format!("<svg viewBox=\"0 0 {length} 100\" preserveAspectRatio=\"none\" role=\"img\"");
    let fault = course
        .fault
        .map(|at| format!("<line class=\"fault\" x1=\"{at:.2}\" x2=\"{at:.2}\" y2=\"100\"/>"));
    let fault = fault.unwrap_or_default();
    let _ = write!(
        out,
        "<h2>{charts_heading}</h2>\n<figure>\n<figcaption><span><b>{throughput}</b>, {peak} {most}</span><span>{failed_legend}</span></figcaption>\n<div class=\"plot\">{begin} aria-label=\"{throughput}\"><path class=\"flow\" d=\"{}\"/><path class=\"bad\" d=\"{}\"/>{fault}</svg></div>\n</figure>\n",
        course.acknowledged_path(),
        course.failed_path()
    );
    let _ = write!(
        out,
        "<figure>\n<figcaption><span><b>{latency}</b>, {peak} {slowest}</span></figcaption>\n<div class=\"plot\">{begin} aria-label=\"{latency}\">"
    );
    let mut labels = String::new();
    let mut grid = 10;
    while grid <= course.top() {
        let down = 100.0 * (1.0 - course.height(grid));
        if grid < course.top() {
            let _ = write!(
                out,
                "<line x2=\"{length}\" y1=\"{down:.1}\" y2=\"{down:.1}\"/>"
            );
        }
        let name = if grid < 1000 {
            format!("{grid} ms")
        } else {
            format!("{} s", grid / 1000)
        };
        let _ = write!(labels, "<span style=\"top:{down:.1}%\">{name}</span>");
        grid *= 10;
    }
    let _ = write!(
        out,
        "<path class=\"slow\" d=\"{}\"/>{fault}</svg>{labels}</div>\n{}</figure>\n",
        course.slowest_path(),
        axis(course)
    );
}

fn axis(course: &Course<'_>) -> String {
    let length = course.length();
    let Some(fault) = course.fault else {
        return format!(
            "<div class=\"axis\"><span>0 s</span><span class=\"end\">{length} s</span></div>\n"
        );
    };
    let place = fault / length * 100.0;
    let mut out = String::from("<div class=\"axis\">");
    // Omit an end label that would overlap the fault label.
    if place > 20.0 {
        let _ = write!(out, "<span>−{fault:.0} s</span>");
    }
    let _ = write!(
        out,
        "<span class=\"at\" style=\"left:{:.1}%\">fault</span>",
        place.clamp(4.0, 96.0)
    );
    if place < 80.0 {
        let _ = write!(out, "<span class=\"end\">+{:.0} s</span>", length - fault);
    }
    out.push_str("</div>\n");
    out
}

fn places(out: &mut String, story: &Story<'_>) {
    let copies = &story.report.record.copies;
    if copies.is_empty() {
        return;
    }
    let _ = writeln!(
        out,
        "<section>\n<h2>{}</h2>\n<table class=\"places\">\n<tr><th>{}<th>Region<th>Zone<th>State</tr>",
        story.wording.instances_heading, story.wording.instance_column
    );
    let or = |text: &Option<String>| escape_html(text.as_deref().unwrap_or("–"));
    for copy in copies {
        let ready = if copy.ready {
            "<td class=\"yes\">ready"
        } else {
            "<td class=\"no\">not ready"
        };
        let _ = writeln!(
            out,
            "<tr><td>{}</td><td>{}</td><td>{}</td>{ready}</td></tr>",
            escape_html(&copy.instance),
            or(&copy.region),
            or(&copy.zone)
        );
    }
    out.push_str("</table>\n</section>\n");
}

fn settings(out: &mut String, story: &Story<'_>) {
    let heading = story.wording.details_heading;
    let _ = writeln!(out, "<section>\n<h2>{heading}</h2>\n<dl>");
    for (name, value) in story.settings() {
        let _ = writeln!(out, "<dt>{name}</dt><dd>{}</dd>", escape_html(&value));
    }
    out.push_str("</dl>\n</section>\n");
}

/// Writes blank sign-off lines for a reviewer to fill in on paper.
fn hand(out: &mut String, wording: &Wording) {
    let actions = wording.actions_label;
    let _ = writeln!(
        out,
        "<section class=\"hand\">\n<h2>Review</h2>\n<p>Reviewed by <i></i> on <i class=\"day\"></i></p>\n<p>{actions} <i></i></p>\n<p><i></i></p>\n</section>"
    );
}

fn signed(out: &mut String, story: &Story<'_>, file: &ReportFile) -> anyhow::Result<()> {
    // Use JSON escapes for HTML metacharacters, so that no value can close the `<pre>` element.
    let text = serde_json::to_string(file)?;
    let text = text
        .replace('&', "\\u0026")
        .replace('<', "\\u003c")
        .replace('>', "\\u003e");
    let command = "<code>kubectl domicile verify FILE --key KEY</code>".to_owned();
    let note = fill(story.wording.signed_note, &[("command", command)]);
    let _ = write!(
        out,
        "<section>\n<h2>Signed record</h2>\n<p>{note}</p>\n<dl>\n<dt>SHA-256</dt><dd><code>{}</code></dd>\n<dt>Key</dt><dd><code>{}</code></dd>\n</dl>\n<details>\n<summary>Show the record</summary>\n{}{text}{}\n</details>\n</section>\n",
        escape_html(&story.report.digest),
        escape_html(&story.report.key_id),
        RECORD.0,
        RECORD.1
    );
    Ok(())
}
