//! Displays the progress of a failover drill (a chaos test of one PostgreSQL cluster) for `kubectl
//! domicile drill`. A terminal is redrawn in place, and a pipe gets one line per change.

use std::io::Write as _;

use super::view::StatusLine;

/// Returns the ANSI sequence that erases the previous `lines` lines.
fn erase_lines(lines: usize) -> String {
    match lines {
        0 => String::new(),
        lines => format!("\x1b[{lines}F\x1b[J"),
    }
}

/// Disables line wrapping, which would make the number of lines to erase differ from the number
/// drawn.
const DISABLE_WRAP: &str = "\x1b[?7l";
const ENABLE_WRAP: &str = "\x1b[?7h";

/// The destination of the progress output.
#[derive(Debug)]
pub(super) enum Screen {
    /// A terminal, with the number of lines in the last frame.
    Terminal(usize),
    /// A pipe or file, with the last line printed for each label.
    Pipe(Vec<StatusLine>),
    /// Like `Pipe`, but on standard error, because standard output is reserved for JSON.
    Stderr(Vec<StatusLine>),
}

impl Screen {
    pub(super) fn new(is_terminal: bool) -> Self {
        if is_terminal {
            Self::Terminal(0)
        } else {
            Self::Pipe(Vec::new())
        }
    }

    /// Displays the current status lines.
    pub(super) fn update(&mut self, status_lines: &[StatusLine]) {
        let text = self.next_frame(status_lines);
        self.print(&text);
    }

    /// Erases the current frame and prints `text` permanently.
    pub(super) fn print_permanent(&mut self, text: &str) {
        if let Self::Terminal(lines) = self {
            write_stdout(&erase_lines(std::mem::take(lines)));
        }
        self.print(text);
    }

    fn print(&self, text: &str) {
        if matches!(self, Self::Stderr(_)) {
            let _ = std::io::stderr().write_all(text.as_bytes());
        } else {
            write_stdout(text);
        }
    }

    /// Returns the text that brings the output up to date: a full redraw for a terminal, and
    /// otherwise the persistent lines that have changed.
    fn next_frame(&mut self, status_lines: &[StatusLine]) -> String {
        let format_line = |status_line: &StatusLine| format!("{}\n", status_line.render());
        match self {
            Self::Terminal(lines) => {
                let erase = erase_lines(std::mem::replace(lines, status_lines.len()));
                let text: String = status_lines.iter().map(format_line).collect();
                format!("{erase}{DISABLE_WRAP}{text}{ENABLE_WRAP}")
            }
            Self::Pipe(printed) | Self::Stderr(printed) => {
                let changed = status_lines
                    .iter()
                    .filter(|f| f.persistent && !printed.contains(f));
                let changed: Vec<StatusLine> = changed.cloned().collect();
                // Remember only the last line per label, so that a status that recurs is printed
                // again.
                printed.retain(|old| changed.iter().all(|new| new.label != old.label));
                printed.extend(changed.iter().cloned());
                changed.iter().map(format_line).collect()
            }
        }
    }
}

/// Ignores write errors: if the reader closes the pipe, the drill continues and the exit status
/// still reports the result.
fn write_stdout(text: &str) {
    let mut out = std::io::stdout().lock();
    let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(label: &'static str, text: &str, persistent: bool) -> StatusLine {
        StatusLine {
            label,
            text: text.into(),
            persistent,
        }
    }

    #[test]
    fn terminal_redraws_in_place() {
        let mut screen = Screen::new(true);
        let lines = [line("now", "a", true), line("gap", "b", false)];
        assert_eq!(
            screen.next_frame(&lines),
            "\x1b[?7l  now       a\n  gap       b\n\x1b[?7h"
        );
        assert_eq!(
            screen.next_frame(&lines[..1]),
            "\x1b[2F\x1b[J\x1b[?7l  now       a\n\x1b[?7h"
        );
        assert!(screen.next_frame(&[]).starts_with("\x1b[1F\x1b[J"));
    }

    #[test]
    fn pipe_prints_each_change_once() {
        let mut screen = Screen::new(false);
        let (waiting, broken) = (line("now", "waits", true), line("now", "broken", true));
        let (gap, fault) = (line("gap", "1 s", false), line("fault", "killed", true));
        assert_eq!(
            screen.next_frame(&[waiting.clone(), gap.clone()]),
            "  now       waits\n"
        );
        assert_eq!(screen.next_frame(&[waiting.clone(), gap]), "");
        assert_eq!(
            screen.next_frame(&[broken, fault.clone()]),
            "  now       broken\n  fault     killed\n"
        );
        assert_eq!(screen.next_frame(&[waiting, fault]), "  now       waits\n");
    }
}
