//! Converts the user's option values to the types that etcd's configuration file needs.

use serde_json::Value;

use super::known_options_table::OptionValueType;

/// Converts the value to the option's type. The error describes the valid values.
pub(super) fn to_typed_value(kind: OptionValueType, value: &str) -> Result<Value, &'static str> {
    match kind {
        OptionValueType::Bool => match value {
            "true" => Ok(true.into()),
            "false" => Ok(false.into()),
            _ => Err("true or false"),
        },
        OptionValueType::Integer => value.parse::<u64>().map(Value::from).map_err(|_| "a whole number, 0 or more"),
        OptionValueType::Text => Ok(value.into()),
        OptionValueType::Duration => parse_go_duration_nanos(value)
            .map(Value::from)
            .ok_or("a duration with a unit, like 500ms, 30s, 5m or 1h30m"),
        OptionValueType::List => Ok(Value::Array(value.split(',').map(|entry| entry.trim().into()).collect())),
        OptionValueType::Section => Err("left to the provider"),
    }
}

/// The bytes that a size such as `8GB` probably means. etcd's documentation uses these units for powers of 1024.
pub(super) fn size_in_bytes(text: &str) -> Option<u64> {
    let in_binary_units = format!("{}iB", text.trim_end_matches(['i', 'I', 'b', 'B']));
    Some(in_binary_units.parse::<bytesize::ByteSize>().ok()?.as_u64())
}

/// Go's `time.ParseDuration` for durations that aren't negative, in nanoseconds. A fraction finer than a
/// nanosecond is cut off.
pub(super) fn parse_go_duration_nanos(text: &str) -> Option<u64> {
    if text == "0" {
        return Some(0);
    }
    let mut rest = text;
    let mut total: u64 = 0;
    while !rest.is_empty() {
        let number_end = rest.find(|c: char| !c.is_ascii_digit() && c != '.')?;
        let (number, tail) = rest.split_at(number_end);
        let unit_end = tail.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(tail.len());
        let (unit, next) = tail.split_at(unit_end);
        total = total.checked_add(to_nanos(number, unit)?)?;
        rest = next;
    }
    // Go's durations are signed.
    (!text.is_empty() && i64::try_from(total).is_ok()).then_some(total)
}

/// Converts one term of a Go duration, such as `1.5` and `h`. `None` if it is malformed or overflows.
fn to_nanos(number: &str, unit: &str) -> Option<u64> {
    let scale: u64 = match unit {
        "ns" => 1,
        "us" | "µs" | "μs" => 1_000,
        "ms" => 1_000_000,
        "s" => 1_000_000_000,
        "m" => 60_000_000_000,
        "h" => 3_600_000_000_000,
        _ => return None,
    };
    let (integer, fraction) = number.split_once('.').unwrap_or((number, ""));
    if integer.is_empty() && fraction.is_empty() {
        return None;
    }
    let integer: u64 = if integer.is_empty() { 0 } else { integer.parse().ok()? };
    let mut total = integer.checked_mul(scale)?;
    let mut digit_scale = scale;
    for digit in fraction.chars() {
        digit_scale /= 10;
        total = total.checked_add(digit_scale * u64::from(digit.to_digit(10)?))?;
    }
    Some(total)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_as_go_does() {
        for (text, desired) in [
            ("1h30m", Some(5_400_000_000_000)),
            ("1.5s", Some(1_500_000_000)),
            ("100ms", Some(100_000_000)),
            (".5us", Some(500)),
            ("0", Some(0)),
            ("", None),
            ("s", None),
            (".s", None),
            ("5 s", None),
            ("-5s", None),
            ("5d", None),
            ("1.2.3s", None),
            ("99999999999h", None),
        ] {
            assert_eq!(parse_go_duration_nanos(text), desired, "{text:?}");
        }
    }
}
