//! Escapes untrusted text, which may contain markup or scripts, for use in HTML.

/// Escapes text for use in element content or in a quoted attribute value.
#[must_use]
pub fn escape_html(text: &str) -> String {
    let mut out = String::with_capacity(text.len() + 16);
    for c in text.chars() {
        match c {
            '&' => out.push_str("&amp;"),
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '"' => out.push_str("&quot;"),
            '\'' => out.push_str("&#39;"),
            '\n' | '\t' => out.push(c),
            // Browsers treat some control characters as terminators.
            c if c.is_control() => out.push('\u{fffd}'),
            c => out.push(c),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_markup_and_control_characters() {
        assert_eq!(
            escape_html("<b title='a' id=\"b\">&amp;\u{0}\u{1b}[1m\n"),
            "&lt;b title=&#39;a&#39; id=&quot;b&quot;&gt;&amp;amp;\u{fffd}\u{fffd}[1m\n"
        );
        assert_eq!(escape_html("Ünïcode 東京"), "Ünïcode 東京");
    }
}
