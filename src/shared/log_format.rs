//! Formats each log event as one flat JSON object.
//!
//! Each line contains the event's own fields, the fields of its enclosing spans (`target`,
//! `request`), and the process-wide fields (`workflow`, `store`). One filter can thus find all
//! lines about a request or a store. Users depend on these field names, which are listed in
//! docs/operations/monitoring.md.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{PoisonError, RwLock};

use serde_json::{Map, Value};
use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::format::{Format, Json, Writer, format};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, FormattedFields};
use tracing_subscriber::registry::LookupSpan;

/// Fields that are written first.
const LEADING_FIELDS: [&str; 3] = ["timestamp", "level", "message"];
/// This field has two meanings. On a line about an external system with personal data, it holds
/// that system's name. On any other line, it holds the `tracing` target, which is usually the
/// module path.
const TARGET_FIELD: &str = "target";

/// Fields that are added to every line of this process.
static PROCESS_FIELDS: RwLock<BTreeMap<&str, String>> = RwLock::new(BTreeMap::new());

/// Adds a field to all subsequent log lines of this process.
pub fn set_process_field(field: &'static str, value: &str) {
    let mut process_fields = PROCESS_FIELDS
        .write()
        .unwrap_or_else(PoisonError::into_inner);
    process_fields.insert(field, value.to_owned());
}

/// The JSON event formatter. If field names collide, the event's field wins, then that of the
/// innermost span.
#[derive(Debug)]
pub struct JsonLogFormat(Format<Json>);

impl Default for JsonLogFormat {
    fn default() -> Self {
        let inner = format().json().flatten_event(true);
        Self(inner.with_current_span(false).with_span_list(false))
    }
}

impl<S, N> FormatEvent<S, N> for JsonLogFormat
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
        let mut event_json = String::new();
        self.0
            .format_event(context, Writer::new(&mut event_json), event)?;
        let mut line = parse_fields(&event_json)?;
        let module_target = line.remove(TARGET_FIELD);
        for span in context.event_scope().into_iter().flatten() {
            if let Some(extra_fields) = span.extensions().get::<FormattedFields<N>>() {
                insert_missing(&mut line, parse_fields(extra_fields)?);
            }
        }
        let process_fields = PROCESS_FIELDS
            .read()
            .unwrap_or_else(PoisonError::into_inner);
        let extra_fields = process_fields
            .iter()
            .map(|(name, value)| (*name, value.as_str()));
        insert_missing(
            &mut line,
            extra_fields.map(|(name, value)| (name.into(), value.into())),
        );
        insert_missing(
            &mut line,
            module_target.map(|module_target| (TARGET_FIELD.into(), module_target)),
        );

        let mut separator = '{';
        let leading = LEADING_FIELDS.map(|name| line.remove_entry(name));
        for (name, value) in leading.into_iter().flatten().chain(line) {
            write!(writer, "{separator}{}:{value}", Value::String(name))?;
            separator = ',';
        }
        writeln!(writer, "}}")
    }
}

fn parse_fields(text: &str) -> Result<Map<String, Value>, fmt::Error> {
    serde_json::from_str(text).map_err(|_| fmt::Error)
}

fn insert_missing(
    line: &mut Map<String, Value>,
    fields: impl IntoIterator<Item = (String, Value)>,
) {
    for (name, value) in fields {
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
    struct LogBuffer(Arc<Mutex<Vec<u8>>>);

    impl io::Write for LogBuffer {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().extend_from_slice(bytes);
            Ok(bytes.len())
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// Runs `work` and returns the lines that it logs, without their timestamps.
    fn capture_lines(work: impl FnOnce()) -> Vec<Value> {
        let buffer = LogBuffer::default();
        let writer = buffer.clone();
        let subscriber = tracing_subscriber::fmt()
            .fmt_fields(JsonFields::new())
            .event_format(JsonLogFormat::default())
            .with_writer(move || writer.clone())
            .finish();
        tracing::subscriber::with_default(subscriber, work);
        let text = String::from_utf8(buffer.0.lock().unwrap().clone()).unwrap();
        let parse = |line: &str| {
            assert!(line.starts_with(r#"{"timestamp":"#), "{line}");
            let mut line: Value = serde_json::from_str(line).unwrap();
            line.as_object_mut().unwrap().remove("timestamp");
            line
        };
        text.lines().map(parse).collect()
    }

    #[test]
    fn line_includes_span_and_process_fields() {
        set_process_field("workflow", "consumers");
        let lines = capture_lines(|| {
            info!("begins");
            let shop = error_span!("target", target = "shop", region = "eu").entered();
            let batch = error_span!("batch", request = field::Empty).entered();
            batch.record("request", "1 2");
            info!(steps = 2, "done");
            warn!(request = "2", "a \"step\"\nfailed");
            drop((batch, shop));
            info!(target: "postgres", "ready");
        });
        let module_target = module_path!();
        let expected = [
            json!({"level": "INFO", "message": "begins", "target": module_target, "workflow": "consumers"}),
            json!({"level": "INFO", "message": "done", "steps": 2, "request": "1 2", "target": "shop", "region": "eu",
                   "workflow": "consumers"}),
            json!({"level": "WARN", "message": "a \"step\"\nfailed", "request": "2", "target": "shop", "region": "eu",
                   "workflow": "consumers"}),
            json!({"level": "INFO", "message": "ready", "target": "postgres", "workflow": "consumers"}),
        ];
        assert_eq!(lines, expected);
    }
}
