//! Converts log sequence numbers (LSNs) to and from PostgreSQL's text form, such as `1/3000028`.

use tokio_postgres::types::PgLsn;

#[must_use]
pub fn format_lsn(lsn: u64) -> String {
    PgLsn::from(lsn).to_string()
}

#[must_use]
pub fn parse_lsn(text: &str) -> Option<u64> {
    // `PgLsn` silently drops the excess bits of a half that has more than eight digits.
    if text.split('/').any(|half| half.len() > 8) {
        return None;
    }
    text.parse::<PgLsn>().ok().map(u64::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converts_in_both_directions() {
        for (text, lsn) in [
            ("0/0", 0),
            ("1/3000028", 0x1_0300_0028),
            ("FFFFFFFF/FFFFFFFF", u64::MAX),
        ] {
            assert_eq!(parse_lsn(text), Some(lsn));
            assert_eq!(format_lsn(lsn), text);
        }
    }

    #[test]
    fn rejects_malformed_text() {
        for text in [
            "",
            "1",
            "1/",
            "/1",
            "1/2/3",
            "G/0",
            "100000000/0",
            "0/100000000",
        ] {
            assert_eq!(parse_lsn(text), None, "{text}");
        }
    }
}
