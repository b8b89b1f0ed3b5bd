//! Parses and compares Kubernetes quantities such as `512Mi`, `0.5`, `250m` and `1e3`.
//!
//! The API server normalizes quantities (`0.5` becomes `500m`), so they must be compared by value
//! and not as strings.

use std::str::FromStr;

/// A Kubernetes quantity in nano units, the finest precision that the API server supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Quantity(i128);

/// Error for a string that is not a valid quantity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid Kubernetes quantity: expected a value such as 512Mi or 250m")]
pub struct NotAQuantity;

const NANOS_PER_UNIT: i128 = 1_000_000_000;

impl Quantity {
    /// The zero quantity.
    pub const ZERO: Self = Self(0);

    /// Returns 1 divided by this quantity, rounded up. Returns `None` unless it is positive.
    #[must_use]
    pub fn reciprocal(self) -> Option<u32> {
        let nanos = u128::try_from(self.0).ok().filter(|nanos| *nanos > 0)?;
        NANOS_PER_UNIT
            .unsigned_abs()
            .div_ceil(nanos)
            .try_into()
            .ok()
    }

    /// Returns the value without its fraction, for example in bytes. A negative value becomes zero.
    #[must_use]
    pub fn whole_units(self) -> u64 {
        u64::try_from(self.0.max(0) / NANOS_PER_UNIT).unwrap_or(u64::MAX)
    }

    /// Returns this quantity increased by `percent`.
    #[must_use]
    pub fn increased_by_percent(self, percent: u8) -> Self {
        Self(
            self.0
                .saturating_add((self.0 / 100).saturating_mul(i128::from(percent))),
        )
    }
}

impl FromStr for Quantity {
    type Err = NotAQuantity;

    fn from_str(text: &str) -> Result<Self, NotAQuantity> {
        let end = text
            .find(|c: char| !c.is_ascii_digit() && !['.', '+', '-'].contains(&c))
            .unwrap_or(text.len());
        let (number, unit) = text.split_at(end);
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let digits: i128 = format!("{whole}{fraction}")
            .parse()
            .map_err(|_| NotAQuantity)?;
        let decimal_places = u32::try_from(fraction.len()).map_err(|_| NotAQuantity)?;
        let scale = 10_i128.checked_pow(decimal_places).ok_or(NotAQuantity)?;
        let nanos = digits.checked_mul(unit_in_nanos(unit).ok_or(NotAQuantity)?);
        Ok(Self(nanos.ok_or(NotAQuantity)? / scale))
    }
}

/// Returns the multiplier of a unit suffix in nano units, or `None` if the suffix is invalid or
/// overflows.
fn unit_in_nanos(unit: &str) -> Option<i128> {
    let binary = |power: u32| 1024_i128.checked_pow(power)?.checked_mul(NANOS_PER_UNIT);
    let decimal = |power: u32| 10_i128.checked_pow(power)?.checked_mul(NANOS_PER_UNIT);
    match unit {
        "" => Some(NANOS_PER_UNIT),
        "n" => Some(1),
        "u" => Some(1_000),
        "m" => Some(1_000_000),
        "k" => decimal(3),
        "M" => decimal(6),
        "G" => decimal(9),
        "T" => decimal(12),
        "P" => decimal(15),
        "E" => decimal(18),
        "Ki" => binary(1),
        "Mi" => binary(2),
        "Gi" => binary(3),
        "Ti" => binary(4),
        "Pi" => binary(5),
        "Ei" => binary(6),
        _ => decimal(unit.strip_prefix(['e', 'E'])?.parse().ok()?),
    }
}

/// Returns whether two strings are identical or parse to equal quantities.
#[must_use]
pub fn same(a: &str, b: &str) -> bool {
    let parse = |text: &str| text.parse::<Quantity>().ok();
    a == b || parse(a).is_some_and(|a| Some(a) == parse(b))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compares_quantities_by_value() {
        for (a, b) in [
            ("0.5", "500m"),
            ("1", "1000m"),
            ("1Gi", "1024Mi"),
            ("1.5Gi", "1536Mi"),
            ("1e3", "1k"),
            ("2E", "2000P"),
            ("0", "0Mi"),
            ("1073741824", "1Gi"),
        ] {
            assert!(same(a, b), "{a} {b}");
        }
        for (a, b) in [("1G", "1Gi"), ("512m", "512Mi"), ("1", "one"), ("", "0")] {
            assert!(!same(a, b), "{a} {b}");
        }
    }

    #[test]
    fn orders_quantities_by_value() {
        let parse = |text: &str| text.parse::<Quantity>().unwrap();
        assert!(
            parse("9Gi") < parse("10Gi")
                && parse("1000Mi") < parse("1Gi")
                && parse("16Ei") > parse("16E")
        );
    }

    #[test]
    fn rejects_invalid_quantities() {
        for text in [
            "", "Gi", "10GB", "10 Gi", "1.2.3", "1e", "ten", "10gi", "9e99",
        ] {
            assert!(text.parse::<Quantity>().is_err(), "{text}");
        }
    }
}
