//! Renders a data subject's exported records as self-contained HTML pages, for the ZIP archive that
//! answers an access request.
//!
//! The values come from a target. They are untrusted and may contain markup or scripts. They are
//! always escaped, and each page's Content Security Policy also forbids scripts and external
//! resources.

use std::io::{self, Write};

use domicile_requests::export_omissions::is_withheld_marker;
use domicile_shared::html::escape_html;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Map, Value};

/// The characters that are escaped in a link. The rest are safe in a URL and in an HTML attribute.
const PATH_ESCAPES: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'/');

/// The start of every page, including its Content Security Policy.
const PAGE_HEAD: &str = r#"<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'">
<meta name="viewport" content="width=device-width">
<style>
body { font: 16px/1.5 sans-serif; margin: 2em; color: #222 }
table { border-collapse: collapse; margin: 0.5em 0 1.5em }
th, td { border: 1px solid #bbb; padding: 0.3em 0.6em; text-align: left; vertical-align: top; white-space: pre-wrap; overflow-wrap: anywhere }
th { background: #eee }
td table, td ul { margin: 0 }
</style>
"#;

/// Writes the head and the title of a page.
pub fn start_page(out: &mut impl Write, title: &str) -> io::Result<()> {
    out.write_all(PAGE_HEAD.as_bytes())?;
    let title = escape_html(title);
    writeln!(out, "<title>{title}</title>\n<h1>{title}</h1>")
}

/// Returns a relative HTML link to a file in the archive.
#[must_use]
pub fn link(path: &str, text: &str) -> String {
    let url = utf8_percent_encode(path, PATH_ESCAPES);
    format!("<a href=\"./{url}\">{}</a>", escape_html(text))
}

/// Renders consecutive records with the same fields as one table.
#[derive(Debug, Default)]
pub struct HtmlTable {
    /// The column names of the open table, or `None` if no table is open.
    columns: Option<Vec<String>>,
}

impl HtmlTable {
    /// Writes a record as a row. Starts a new table if the record's fields differ from the current
    /// columns.
    pub fn write_record(&mut self, out: &mut impl Write, record: Value) -> io::Result<()> {
        let fields = match record {
            Value::Object(fields) => fields,
            other => Map::from_iter([("value".to_owned(), other)]),
        };
        let same_columns = self
            .columns
            .as_ref()
            .is_some_and(|columns| columns.iter().eq(fields.keys()));
        if !same_columns {
            self.close(out)?;
            write!(out, "<table>\n<tr>")?;
            for name in fields.keys() {
                write!(out, "<th>{}</th>", escape_html(name))?;
            }
            writeln!(out, "</tr>")?;
            self.columns = Some(fields.keys().cloned().collect());
        }
        write!(out, "<tr>")?;
        for value in fields.values() {
            write!(out, "<td>")?;
            write_value(out, value)?;
            write!(out, "</td>")?;
        }
        writeln!(out, "</tr>")
    }

    /// Closes the open table, if any.
    pub fn close(&mut self, out: &mut impl Write) -> io::Result<()> {
        match self.columns.take() {
            Some(_) => writeln!(out, "</table>"),
            None => Ok(()),
        }
    }
}

/// Writes a value recursively. The JSON parser has already limited the nesting depth.
fn write_value(out: &mut impl Write, value: &Value) -> io::Result<()> {
    match value {
        Value::Null => Ok(()),
        Value::String(text) => write!(out, "{}", escape_html(text)),
        Value::Bool(_) | Value::Number(_) => write!(out, "{value}"),
        Value::Array(values) => {
            write!(out, "<ul>")?;
            for value in values {
                write!(out, "<li>")?;
                write_value(out, value)?;
                write!(out, "</li>")?;
            }
            write!(out, "</ul>")
        }
        Value::Object(_) if is_withheld_marker(value) => write!(out, "<em>withheld</em>"),
        Value::Object(fields) => {
            write!(out, "<table>")?;
            for (name, value) in fields {
                write!(out, "<tr><th>{}</th><td>", escape_html(name))?;
                write_value(out, value)?;
                write!(out, "</td></tr>")?;
            }
            write!(out, "</table>")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn render(records: &[Value]) -> String {
        let (mut out, mut table) = (Vec::new(), HtmlTable::default());
        for record in records {
            table.write_record(&mut out, record.clone()).unwrap();
        }
        table.close(&mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn groups_records_with_same_fields_into_one_table() {
        let html = render(&[
            json!({"id": 1, "name": "a"}),
            json!({"id": 2, "name": null}),
            json!({"id": 3}),
            json!("alone"),
        ]);
        assert_eq!(html.matches("<table>").count(), 3, "{html}");
        assert!(html.contains("<tr><td>2</td><td></td></tr>"), "{html}");
        assert!(html.contains("<th>value</th>"), "{html}");
    }

    #[test]
    fn escapes_untrusted_values() {
        let payload = "<script>alert('x')</script>\"&\u{0}";
        let html = render(&[json!({ payload: { payload: [payload] } })]);
        assert!(
            !html.contains("<script") && !html.contains('\u{0}'),
            "{html}"
        );
        assert_eq!(html.matches("&lt;script&gt;alert(&#39;x&#39;)").count(), 3);
        let link = link("a/files/50% \"off\"#1.html", "<b>");
        assert_eq!(
            link,
            "<a href=\"./a/files/50%25%20%22off%22%231.html\">&lt;b&gt;</a>"
        );
    }
}
