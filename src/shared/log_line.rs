//! Formats each log event as one flat JSON object.
//!
//! Each line contains the event's own fields, the fields of its enclosing spans (`target`,
//! `request`), and the process-wide fields (`workflow`, `store`), so that a single filter finds all
//! lines on a topic. Users filter by these names, which docs/monitoring.md documents.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{PoisonError, RwLock};

use serde_json::{Map, Value};
use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::format::{Format, Json, Writer, format};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, FormattedFields};
use tracing_subscriber::registry::LookupSpan;

/// Fields that are written first.
const FIRST: [&str; 3] = ["timestamp", "level", "message"];
/// The field that names the target system of a line. If there is none, it holds the `tracing`
/// target (usually the module path).
const TARGET: &str = "target";

/// Fields that are added to every line of this process.
static PROCESS: RwLock<BTreeMap<&str, String>> = RwLock::new(BTreeMap::new());

/// Adds a field to all subsequent log lines of this process.
pub fn name_process(field: &'static str, value: &str) {
    let mut process = PROCESS.write().unwrap_or_else(PoisonError::into_inner);
    process.insert(field, value.to_owned());
}

/// The JSON event formatter. If field names collide, the event's field wins, then that of the
/// innermost span.
#[derive(Debug)]
pub struct JsonLine(Format<Json>);

impl Default for JsonLine {
    fn default() -> Self {
        let own = format().json().flatten_event(true);
        Self(own.with_current_span(false).with_span_list(false))
    }
}

impl<S, N> FormatEvent<S, N> for JsonLine
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut own = String::new();
        self.0.format_event(context, Writer::new(&mut own), event)?;
        let mut line = fields(&own)?;
        let part = line.remove(TARGET);
        for span in context.event_scope().into_iter().flatten() {
            if let Some(known) = span.extensions().get::<FormattedFields<N>>() {
                add(&mut line, fields(known)?);
            }
        }
        let process = PROCESS.read().unwrap_or_else(PoisonError::into_inner);
        let known = process.iter().map(|(name, value)| (*name, value.as_str()));
        add(
            &mut line,
            known.map(|(name, value)| (name.into(), value.into())),
        );
        add(&mut line, part.map(|part| (TARGET.into(), part)));

        let mut before = '{';
        let first = FIRST.map(|name| line.remove_entry(name));
        for (name, value) in first.into_iter().flatten().chain(line) {
            write!(writer, "{before}{}:{value}", Value::String(name))?;
            before = ',';
        }
        writeln!(writer, "}}")
    }
}

fn fields(text: &str) -> Result<Map<String, Value>, fmt::Error> {
    serde_json::from_str(text).map_err(|_| fmt::Error)
}

fn add(line: &mut Map<String, Value>, more: impl IntoIterator<Item = (String, Value)>) {
    for (name, value) in more {
        line.entry(name).or_insert(value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use std::io;
    use std::sync::{Arc, Mutex};
    use tracing::{error_span, field, info, warn};
    use tracing_subscriber::fmt::format::JsonFields;

    #[derive(Clone, Default)]
    struct Written(Arc<Mutex<Vec<u8>>>);

    impl io::Write for Written {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().extend_from_slice(bytes);
            Ok(bytes.len())
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// Runs `work` and returns the lines that it logs, without their timestamps.
    fn lines(work: impl FnOnce()) -> Vec<Value> {
        let written = Written::default();
        let to = written.clone();
        let subscriber = tracing_subscriber::fmt()
            .fmt_fields(JsonFields::new())
            .event_format(JsonLine::default())
            .with_writer(move || to.clone())
            .finish();
        tracing::subscriber::with_default(subscriber, work);
        let text = String::from_utf8(written.0.lock().unwrap().clone()).unwrap();
        let parse = |line: &str| {
            assert!(line.starts_with(r#"{"timestamp":"#), "{line}");
            let mut line: Value = serde_json::from_str(line).unwrap();
            line.as_object_mut().unwrap().remove("timestamp");
            line
        };
        text.lines().map(parse).collect()
    }

    #[test]
    fn a_line_says_what_the_spans_around_it_and_the_process_know() {
        name_process("workflow", "consumers");
        let lines = lines(|| {
            info!("begins");
            let shop = error_span!("target", target = "shop", region = "eu").entered();
            let batch = error_span!("batch", request = field::Empty).entered();
            batch.record("request", "1 2");
            info!(steps = 2, "done");
            warn!(request = "2", "a \"step\"\nfailed");
            drop((batch, shop));
            info!(target: "postgres", "ready");
        });
        let part = module_path!();
        let expected = [
            json!({"level": "INFO", "message": "begins", "target": part, "workflow": "consumers"}),
            json!({"level": "INFO", "message": "done", "steps": 2, "request": "1 2", "target": "shop", "region": "eu",
                   "workflow": "consumers"}),
            json!({"level": "WARN", "message": "a \"step\"\nfailed", "request": "2", "target": "shop", "region": "eu",
                   "workflow": "consumers"}),
            json!({"level": "INFO", "message": "ready", "target": "postgres", "workflow": "consumers"}),
        ];
        assert_eq!(lines, expected);
    }
}
