//! The aggregates for variances and percentiles.

use tidemark_protocol::Value;

use super::{Answer, Call, Class, Failure, Function, NULL, Outcome, failure};
use crate::ffi::FunctionMemory;

pub(super) const FUNCTIONS: &[Function] = &[
    Function::aggregate(c"variance", 1, add_to_spread, |call| {
        spread(call, SAMPLE, |it| it)
    }),
    Function::aggregate(c"var_samp", 1, add_to_spread, |call| {
        spread(call, SAMPLE, |it| it)
    }),
    Function::aggregate(c"var_pop", 1, add_to_spread, |call| {
        spread(call, POPULATION, |it| it)
    }),
    Function::aggregate(c"stddev", 1, add_to_spread, |call| {
        spread(call, SAMPLE, f64::sqrt)
    }),
    Function::aggregate(c"stddev_samp", 1, add_to_spread, |call| {
        spread(call, SAMPLE, f64::sqrt)
    }),
    Function::aggregate(c"stddev_pop", 1, add_to_spread, |call| {
        spread(call, POPULATION, f64::sqrt)
    }),
    Function::aggregate(c"median", 1, |call| collect(call, 50.0), percentile),
    Function::aggregate(c"percentile_25", 1, |call| collect(call, 25.0), percentile),
    Function::aggregate(c"percentile_75", 1, |call| collect(call, 75.0), percentile),
    Function::aggregate(c"percentile_90", 1, |call| collect(call, 90.0), percentile),
    Function::aggregate(c"percentile_95", 1, |call| collect(call, 95.0), percentile),
    Function::aggregate(c"percentile_99", 1, |call| collect(call, 99.0), percentile),
    Function::aggregate(
        c"percentile",
        2,
        |call| collect(call, percent(call)?),
        percentile,
    ),
];

/// The degrees of freedom that a variance loses.
const SAMPLE: f64 = 1.0;
const POPULATION: f64 = 0.0;
/// Percentages that differ by no more than this count as the same.
const PERCENT_TOLERANCE: f64 = 0.001;

/// The sums of Welford's algorithm, which loses no precision if the values are large and close to each other.
#[derive(Default)]
struct Spread {
    count: f64,
    mean: f64,
    squares: f64,
}

#[derive(Default)]
struct Collected {
    percent: Option<f64>,
    values: Vec<f64>,
    memory: FunctionMemory,
}

fn add_to_spread(call: &Call<'_>) -> Answer {
    if call.class(0) != Class::Null {
        let value = numeric(call, 0)?.ok_or_else(|| {
            failure("a variance or standard deviation takes only numbers and NULL: use CAST, or leave the others out")
        })?;
        call.with_state(|it: &mut Spread| {
            let distance = value - it.mean;
            it.count += 1.0;
            it.mean += distance / it.count;
            it.squares += distance * (value - it.mean);
        })?;
    }
    NULL
}

fn spread(call: &Call<'_>, lost: f64, of_variance: fn(f64) -> f64) -> Answer {
    call.with_state(|it: &mut Spread| match it.count > lost {
        true => Outcome::Value(Value::Real(of_variance(it.squares / (it.count - lost)))),
        false => Outcome::Value(Value::Null),
    })
}

/// Returns an argument that is a number, or the text of one.
fn numeric(call: &Call<'_>, index: usize) -> Result<Option<f64>, Failure> {
    let parse = |text| str::from_utf8(text).ok()?.trim_ascii().parse().ok();
    Ok(match call.class(index) {
        Class::Integer(_) | Class::Real => Some(call.real(index)),
        Class::Text => (call.text(index)?.and_then(parse)).filter(|it: &f64| it.is_finite()),
        Class::Null | Class::Blob => None,
    })
}

fn percent(call: &Call<'_>) -> Result<f64, Failure> {
    let percent = numeric(call, 1)?.filter(|it| (0.0..=100.0).contains(it));
    percent.ok_or_else(|| {
        failure("2nd argument to percentile() should be a number between 0.0 and 100.0")
    })
}

fn collect(call: &Call<'_>, percent: f64) -> Answer {
    call.with_state(|it: &mut Collected| {
        if (*it.percent.get_or_insert(percent) - percent).abs() > PERCENT_TOLERANCE {
            return Err(failure("2nd argument to percentile() is not the same for all input rows"));
        }
        let value = match call.class(0) {
            Class::Null => return NULL,
            Class::Integer(_) | Class::Real => Some(call.real(0)).filter(|it| it.is_finite()),
            Class::Text | Class::Blob => None,
        };
        let value = value.ok_or_else(|| failure("a median or percentile takes only finite numbers and NULL: use CAST, or leave the others out"))?;
        if it.values.len() == it.values.capacity() {
            let more = it.values.len().max(16);
            if !it.memory.grow_to((it.values.len() + more) * size_of::<f64>()) {
                return Err(Failure::NoMemory);
            }
            it.values.reserve_exact(more);
        }
        it.values.push(value);
        NULL
    })?
}

/// Interpolates between the two nearest values.
#[expect(
    clippy::cast_possible_truncation,
    reason = "the rank is below the number of values"
)]
fn percentile(call: &Call<'_>) -> Answer {
    call.with_state(|it: &mut Collected| {
        let (Some(percent), Some(last)) = (it.percent, it.values.len().checked_sub(1)) else {
            return NULL;
        };
        let rank = percent * last as f64 * 0.01;
        let (_, &mut low, higher) = it
            .values
            .select_nth_unstable_by(last.min(rank as usize), f64::total_cmp);
        let high = higher
            .iter()
            .copied()
            .min_by(f64::total_cmp)
            .filter(|_| rank.fract() > 0.0);
        Ok(Outcome::Value(Value::Real(
            low + (high.unwrap_or(low) - low) * rank.fract(),
        )))
    })?
}
