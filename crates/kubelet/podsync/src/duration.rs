//! Formats durations as Go does, for messages that must match upstream's.

use std::time::Duration;

/// Formats like Go's `Duration.String()`: `10s`, `1m20s`, `5m0s`, `350ms`.
pub fn go(duration: Duration) -> String {
    let nanos = duration.as_nanos();
    if nanos == 0 {
        return "0s".into();
    }
    if nanos < 1_000 {
        return format!("{nanos}ns");
    }
    if nanos < 1_000_000 {
        return format!("{}µs", format_decimal(nanos, 1_000));
    }
    if nanos < 1_000_000_000 {
        return format!("{}ms", format_decimal(nanos, 1_000_000));
    }
    let seconds = duration.as_secs();
    let (hours, minutes) = (seconds / 3600, seconds / 60 % 60);
    let rest = format_decimal(nanos - u128::from(seconds / 60) * 60_000_000_000, 1_000_000_000);
    match (hours, minutes) {
        (0, 0) => format!("{rest}s"),
        (0, minutes) => format!("{minutes}m{rest}s"),
        (hours, minutes) => format!("{hours}h{minutes}m{rest}s"),
    }
}

/// Formats `value / unit` as a decimal number without trailing zeros.
fn format_decimal(value: u128, unit: u128) -> String {
    let digits = unit.ilog10() as usize;
    let text = format!("{}.{:0digits$}", value / unit, value % unit);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_as_go_does() {
        let check = |millis: u64, expected: &str| assert_eq!(go(Duration::from_millis(millis)), expected);
        check(0, "0s");
        check(10_000, "10s");
        check(80_000, "1m20s");
        check(300_000, "5m0s");
        check(350, "350ms");
        check(1_234, "1.234s");
        check(3_600_000, "1h0m0s");
    }
}
