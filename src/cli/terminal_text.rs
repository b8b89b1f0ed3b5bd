//! Builds the CLI's terminal output from untrusted text, such as spreadsheet cells and error
//! messages, by replacing the characters that could manipulate the terminal.

/// A buffer of sanitized lines. Control characters and Unicode bidirectional marks are replaced, so
/// that untrusted text cannot add lines, move the cursor or reorder characters.
#[derive(Debug, Default)]
pub struct TerminalText(String);

impl TerminalText {
    /// Sanitizes `text` and appends it as one line, without trailing spaces.
    pub fn push_line(&mut self, text: impl AsRef<str>) {
        let sanitized = text.as_ref().chars().map(|c| match c {
            '\n' | '\r' | '\t' | '\u{2028}' | '\u{2029}' => ' ',
            '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
                '\u{fffd}'
            }
            c if c.is_control() => '\u{fffd}',
            c => c,
        });
        self.0.extend(sanitized);
        self.0.truncate(self.0.trim_end_matches(' ').len());
        self.0.push('\n');
    }

    pub fn into_string(self) -> String {
        self.0
    }
}
