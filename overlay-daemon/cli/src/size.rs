//! Reads options that are numbers of bytes.

use std::num::NonZeroU64;

use overlay_process::quantity;

/// Reads a size as a manifest has it, rounded down to bytes. It may also end with `B`, and have `K` for `k`.
pub(super) fn parse(text: &str) -> Result<u64, &'static str> {
    const RULE: &str = "must be a size such as 65536, 512Ki, 200M or 1.5Gi";
    let text = text.strip_suffix('B').unwrap_or(text);
    // Whoever writes 200m means megabytes, and would get a fifth of a byte.
    if text.ends_with(['m', 'u', 'n']) {
        return Err(RULE);
    }
    let text = text.strip_suffix('K').map_or_else(|| text.to_owned(), |number| format!("{number}k"));
    quantity::units(&text).ok_or(RULE)
}

/// Reads a limit of memory. A tiny one means that its unit was forgotten.
pub(super) fn parse_memory_limit(text: &str) -> Result<NonZeroU64, &'static str> {
    let bytes = NonZeroU64::new(parse(text)?).filter(|bytes| bytes.get() >= 1 << 20);
    bytes.ok_or("must be at least 1Mi: give it a unit, such as 64Mi")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_numbers_are_read_with_each_unit_and_with_or_without_a_b() {
        for (text, bytes) in [
            ("0", 0),
            ("7", 7),
            ("007", 7),
            ("18446744073709551615", u64::MAX),
            ("3k", 3_000),
            ("3K", 3_000),
            ("200M", 200_000_000),
            ("3G", 3_000_000_000),
            ("3T", 3_000_000_000_000),
            ("18446744T", 18_446_744_000_000_000_000),
            ("512Ki", 512 << 10),
            ("3Mi", 3 << 20),
            ("2Gi", 2 << 30),
            ("3Ti", 3 << 40),
            ("16777215Ti", 16_777_215 << 40),
        ] {
            assert_eq!(parse(text), Ok(bytes), "{text}");
            assert_eq!(parse(&format!("{text}B")), Ok(bytes), "{text}B");
        }
    }

    #[test]
    fn the_forms_of_a_manifest_are_read() {
        for (text, bytes) in [("1.5Gi", 3 << 29), ("1.5GB", 1_500_000_000), ("1.1Ki", 1_126), ("1e6", 1_000_000)] {
            assert_eq!(parse(text), Ok(bytes), "{text}");
        }
    }

    #[test]
    fn parts_of_a_byte_and_malformed_sizes_are_refused() {
        for text in
            ["200m", "200mB", "2000m", "5u", "5n", "", "B", "Mi", "-1", "1 Mi", "1mi", "1ki", "1BB", "16777216Ti"]
        {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_memory_limit_without_its_unit_is_refused() {
        assert_eq!(parse_memory_limit("16Mi").map(NonZeroU64::get), Ok(16 << 20));
        assert!(parse_memory_limit("16").is_err());
    }
}
