//! Checks that the value of a setting lies in its range. A setting without a value passes.

use std::ops::RangeInclusive;
use std::time::Duration;

type Range = RangeInclusive<u64>;

#[derive(Debug, thiserror::Error)]
#[error("{}{unit}: is {got}, expected {} to {}", setting.replace('_', "-"), range.start(), range.end())]
pub(crate) struct OutOfRange {
    setting: &'static str,
    unit: &'static str,
    got: String,
    range: Range,
}

/// The integer types of numeric settings.
pub(super) trait Number {
    fn get(self) -> Option<u64>;
}

impl Number for u64 {
    fn get(self) -> Option<u64> {
        Some(self)
    }
}

impl Number for usize {
    fn get(self) -> Option<u64> {
        Some(self as u64)
    }
}

impl<T: Number> Number for Option<T> {
    fn get(self) -> Option<u64> {
        self?.get()
    }
}

pub(super) fn number(
    setting: &'static str,
    value: impl Number,
    range: Range,
) -> Option<OutOfRange> {
    check(setting, "", value.get()?, range)
}

pub(super) fn seconds(setting: &'static str, time: Duration, range: Range) -> Option<OutOfRange> {
    let refused = check(setting, " (seconds)", time.as_secs(), range)?;
    let got = time.as_secs_f64().to_string();
    Some(OutOfRange { got, ..refused })
}

pub(super) fn milliseconds(
    setting: &'static str,
    time: impl Into<Option<Duration>>,
    range: Range,
) -> Option<OutOfRange> {
    let got = u64::try_from(time.into()?.as_millis()).unwrap_or(u64::MAX);
    check(setting, " (milliseconds)", got, range)
}

fn check(setting: &'static str, unit: &'static str, got: u64, range: Range) -> Option<OutOfRange> {
    (!range.contains(&got)).then(|| OutOfRange {
        setting,
        unit,
        got: got.to_string(),
        range,
    })
}
