//! Displays drill progress. A terminal is redrawn in place, and a pipe gets one line per change.

use std::io::Write as _;

use super::view::Fact;

/// Returns the ANSI sequence that erases the previous `lines` lines.
fn up(lines: usize) -> String {
    match lines {
        0 => String::new(),
        lines => format!("\x1b[{lines}F\x1b[J"),
    }
}

/// Disables line wrapping, which would make the number of lines to erase differ from the number
/// drawn.
const CUT: &str = "\x1b[?7l";
const WRAP: &str = "\x1b[?7h";

/// The destination of the progress output.
#[derive(Debug)]
pub(super) enum Screen {
    /// A terminal, with the number of lines in the last frame.
    Terminal(usize),
    /// A pipe or file, with the last line printed for each label.
    Pipe(Vec<Fact>),
    /// Like `Pipe`, but on standard error, because standard output is reserved for JSON.
    Stderr(Vec<Fact>),
}

impl Screen {
    pub(super) fn new(terminal: bool) -> Self {
        if terminal {
            Self::Terminal(0)
        } else {
            Self::Pipe(Vec::new())
        }
    }

    /// Displays the current status lines.
    pub(super) fn show(&mut self, facts: &[Fact]) {
        let text = self.drawn(facts);
        self.print(&text);
    }

    /// Erases the current frame and prints `text` permanently.
    pub(super) fn conclude(&mut self, text: &str) {
        if let Self::Terminal(lines) = self {
            write(&up(std::mem::take(lines)));
        }
        self.print(text);
    }

    fn print(&self, text: &str) {
        if matches!(self, Self::Stderr(_)) {
            let _ = std::io::stderr().write_all(text.as_bytes());
        } else {
            write(text);
        }
    }

    fn drawn(&mut self, facts: &[Fact]) -> String {
        let line = |fact: &Fact| format!("{}\n", fact.line());
        match self {
            Self::Terminal(lines) => {
                let before = up(std::mem::replace(lines, facts.len()));
                let text: String = facts.iter().map(line).collect();
                format!("{before}{CUT}{text}{WRAP}")
            }
            Self::Pipe(said) | Self::Stderr(said) => {
                let news = facts.iter().filter(|f| f.stays && !said.contains(f));
                let news: Vec<Fact> = news.cloned().collect();
                // Remember only the last line per label, so that a status that recurs is printed
                // again.
                said.retain(|old| news.iter().all(|new| new.label != old.label));
                said.extend(news.iter().cloned());
                news.iter().map(line).collect()
            }
        }
    }
}

/// Ignores write errors: if the reader closes the pipe, the drill continues and the exit status
/// still reports the result.
fn write(text: &str) {
    let mut out = std::io::stdout().lock();
    let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fact(label: &'static str, text: &str, stays: bool) -> Fact {
        Fact {
            label,
            text: text.into(),
            stays,
        }
    }

    #[test]
    fn a_terminal_draws_over_what_was_there() {
        let mut screen = Screen::new(true);
        let two = [fact("now", "a", true), fact("gap", "b", false)];
        assert_eq!(
            screen.drawn(&two),
            "\x1b[?7l  now       a\n  gap       b\n\x1b[?7h"
        );
        assert_eq!(
            screen.drawn(&two[..1]),
            "\x1b[2F\x1b[J\x1b[?7l  now       a\n\x1b[?7h"
        );
        assert!(screen.drawn(&[]).starts_with("\x1b[1F\x1b[J"));
    }

    #[test]
    fn a_pipe_gets_each_change_once() {
        let mut screen = Screen::new(false);
        let (waits, breaks) = (fact("now", "waits", true), fact("now", "broken", true));
        let (gap, fault) = (fact("gap", "1 s", false), fact("fault", "killed", true));
        assert_eq!(
            screen.drawn(&[waits.clone(), gap.clone()]),
            "  now       waits\n"
        );
        assert_eq!(screen.drawn(&[waits.clone(), gap]), "");
        assert_eq!(
            screen.drawn(&[breaks, fault.clone()]),
            "  now       broken\n  fault     killed\n"
        );
        assert_eq!(screen.drawn(&[waits, fault]), "  now       waits\n");
    }
}
