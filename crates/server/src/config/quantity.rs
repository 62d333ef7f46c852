//! Quantities as people write them: `250ms`, `64MiB`.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::Deserialize;

/// A length of time: `100us`, `250ms`, `10s`, `1m 30s`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize, derive_more::Into)]
#[serde(try_from = "String")]
#[into(Duration, Option<Duration>)]
pub struct Period(pub Duration);

/// A number of bytes: `512`, `64KiB`, `32MiB`, `1GiB`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize, derive_more::Into)]
#[serde(try_from = "String")]
#[into(u64, Option<u64>)]
pub struct Size(pub u64);

/// The text is not a length of time.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("'{text}' is not a length of time such as 250ms, 10s or 2m: {reason}")]
pub struct PeriodError {
    text: String,
    reason: String,
}

/// The text is not a number of bytes.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("'{0}' is not a number of bytes such as 4096, 64KiB, 32MiB or 1GiB")]
pub struct SizeError(String);

/// The size units, largest first, so that formatting picks the largest unit that divides the value.
const UNITS: [(&str, u64); 3] = [("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];

impl FromStr for Period {
    type Err = PeriodError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        humantime::parse_duration(text)
            .map(Self)
            .map_err(|error| PeriodError {
                text: text.to_owned(),
                reason: error.to_string(),
            })
    }
}

impl FromStr for Size {
    type Err = SizeError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (digits, unit) = UNITS
            .iter()
            .find_map(|(suffix, unit)| Some((text.strip_suffix(suffix)?, *unit)))
            .unwrap_or((text, 1));
        digits
            .trim_end()
            .parse::<u64>()
            .ok()
            .and_then(|number| number.checked_mul(unit))
            .map(Self)
            .ok_or_else(|| SizeError(text.to_owned()))
    }
}

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fitting = UNITS
            .iter()
            .find(|(_, unit)| self.0 > 0 && self.0.is_multiple_of(*unit));
        match fitting {
            Some((suffix, unit)) => write!(f, "{}{suffix}", self.0 / unit),
            None => write!(f, "{}", self.0),
        }
    }
}

tidemark_protocol::string_conversions!(Period);
tidemark_protocol::string_conversions!(Size);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_read_as_people_write_them_and_print_the_same() {
        for (text, bytes) in [
            ("0", 0),
            ("4096", 4096),
            ("64KiB", 65_536),
            ("32 MiB", 32 << 20),
            ("1GiB", 1 << 30),
        ] {
            assert_eq!(text.parse(), Ok(Size(bytes)), "{text}");
            assert_eq!(Size(bytes).to_string().parse(), Ok(Size(bytes)));
        }
        assert_eq!(Size(3 << 20).to_string(), "3MiB");
        assert_eq!(Size(1025).to_string(), "1025");
    }

    #[test]
    fn an_invalid_size_is_named_in_the_error() {
        for text in [
            "",
            "MiB",
            "-1",
            "1.5MiB",
            "64MB",
            "99999999999999999999",
            "18446744073709551615KiB",
        ] {
            let error = text.parse::<Size>().expect_err(text);
            assert!(error.to_string().contains(&format!("'{text}'")), "{error}");
        }
    }

    #[test]
    fn periods_read_as_people_write_them() {
        assert_eq!("250ms".parse(), Ok(Period(Duration::from_millis(250))));
        assert_eq!("100us".parse(), Ok(Period(Duration::from_micros(100))));
        let error = "250".parse::<Period>().expect_err("no unit");
        assert!(
            error
                .to_string()
                .starts_with("'250' is not a length of time"),
            "{error}"
        );
    }
}
