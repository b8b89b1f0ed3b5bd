//! Defines the `-o text|json` flag that the CLI's reporting commands share, and writes their output
//! to standard output.

use std::io::{ErrorKind, Write as _};

use anyhow::Context as _;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

/// The format in which a command prints its result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum OutputFormat {
    // No doc comments on the variants: clap would print them, and switch every command to its long help layout.
    #[default]
    Text,
    Json,
}

impl OutputFormat {
    /// Renders a result with the function for this format.
    #[must_use]
    pub fn render(
        self,
        text: impl FnOnce() -> String,
        json: impl FnOnce() -> serde_json::Value,
    ) -> String {
        match self {
            Self::Text => text(),
            Self::Json => json_text(&json()),
        }
    }
}

/// The `--output` flag.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
#[group(id = "output-options")]
pub struct OutputArgs {
    /// Output format.
    #[arg(
        id = "output",
        short = 'o',
        long = "output",
        value_name = "FORMAT",
        value_enum,
        default_value = "text"
    )]
    pub format: OutputFormat,
}

/// Formats `value` as an indented JSON document that ends in a newline.
pub(super) fn json_text(value: &serde_json::Value) -> String {
    format!("{value:#}\n")
}

/// Returns the fields of a status condition that commands report.
pub(super) fn condition_json(condition: &Condition) -> serde_json::Value {
    serde_json::json!({ "type": condition.type_, "status": condition.status, "reason": condition.reason, "message": condition.message })
}

/// Writes `text` to standard output. A closed pipe (`| head`) is not an error.
pub fn print_text(text: &str) -> anyhow::Result<()> {
    let mut out = std::io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(error).context("failed to write to standard output")
        }
        _ => Ok(()),
    }
}

/// Writes `value` to standard output as one indented JSON document.
pub fn print_json(value: &impl serde::Serialize) -> anyhow::Result<()> {
    let json =
        serde_json::to_string_pretty(value).context("failed to serialize the output as JSON")?;
    print_text(&(json + "\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renders_only_selected_format() {
        let render = |format: OutputFormat| {
            format.render(|| "text\n".to_owned(), || serde_json::json!({ "count": 1 }))
        };
        assert_eq!(render(OutputFormat::default()), "text\n");
        assert_eq!(render(OutputFormat::Json), "{\n  \"count\": 1\n}\n");
    }
}
