//! Sizes in bytes, as messages show them.

pub(in crate::blocks::action) fn size(bytes: u64) -> String {
    const UNITS: [&str; 4] = ["KiB", "MiB", "GiB", "TiB"];
    let (mut integer, mut unit, mut rest) = (bytes, "B", 0);
    for next in UNITS {
        if integer < 1024 {
            break;
        }
        (rest, integer, unit) = (integer % 1024 * 10 / 1024, integer / 1024, next);
    }
    if unit == "B" || integer >= 100 {
        format!("{integer} {unit}")
    } else {
        format!("{integer}.{rest} {unit}")
    }
}

#[cfg(test)]
mod tests {
    use super::size;

    #[test]
    fn sizes_are_short() {
        assert_eq!(size(0), "0 B");
        assert_eq!(size(1023), "1023 B");
        assert_eq!(size(1536), "1.5 KiB");
        assert_eq!(size(300 << 20), "300 MiB");
        assert_eq!(size(2 << 30), "2.0 GiB");
    }
}
