//! Scans JSON text: finds values, checks their grammar and parses numbers. `decode.rs` uses it. It must not
//! know columns or schemas.
//!
//! It gets the rest of a block, not one line. A raw newline is not allowed inside a JSON value, so scanning
//! stops there by itself, and chunks of 16 bytes may be read across the end of a line. Every byte after the
//! end reads as a newline.
//!
//! **Source**: RFC 8259. Digits are read as in Lemire's `parse_eight_digits_unrolled`.

use wide::u8x16;

/// Why a line is not a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ScanError {
    /// What is wrong.
    pub(super) reason: &'static str,
    /// Offset of the error in the line.
    pub(super) at: usize,
}

/// Result of scanning.
pub(super) type ScanResult<T> = Result<T, ScanError>;

#[cold]
pub(super) fn fault<T>(reason: &'static str, at: usize) -> ScanResult<T> {
    Err(ScanError { reason, at })
}

/// Deepest nesting of a value that is skipped.
const DEPTH_MAX: u32 = 100;

const ONES: u64 = 0x0101_0101_0101_0101;
const HIGHS: u64 = 0x8080_8080_8080_8080;

/// The byte at an offset; a newline after the end.
#[inline(always)]
pub(super) fn byte(bytes: &[u8], at: usize) -> u8 {
    bytes.get(at).copied().unwrap_or(b'\n')
}

/// So many bytes from an offset on, if there are as many.
#[inline(always)]
pub(super) fn chunk<const N: usize>(bytes: &[u8], at: usize) -> Option<&[u8; N]> {
    bytes.get(at..at.wrapping_add(N))?.try_into().ok()
}

/// The offset of the next byte of the line that is not white space.
#[inline(always)]
pub(super) fn skip_space(bytes: &[u8], mut at: usize) -> usize {
    while matches!(byte(bytes, at), b' ' | b'\t' | b'\r') {
        at += 1;
    }
    at
}

/// Which bytes a text cannot hold as they are: quotes, backslashes and control characters.
#[inline(always)]
fn marks(chunk: u8x16) -> u8x16 {
    // Swaps the quote with the blank, which comes right after the control characters.
    let moved = chunk ^ u8x16::splat(2);
    moved.min(u8x16::splat(0x20)).simd_eq(moved) | chunk.simd_eq(u8x16::splat(b'\\'))
}

/// The offset of the first of the [`marks`]; at least `N` if there is none.
#[inline(always)]
pub(super) fn first_mark<const N: usize>(bytes: &[u8; N]) -> usize {
    const { assert!(N.is_multiple_of(16) && N <= 128) };
    let mut bits = 0;
    for (at, chunk) in bytes.as_chunks().0.iter().enumerate() {
        bits |= u128::from(marks(u8x16::from_array(*chunk)).to_bitmask()) << (16 * at);
    }
    bits.trailing_zeros() as usize
}

/// Whether any byte is one of the [`marks`].
pub(super) fn has_marks(bytes: &[u8]) -> bool {
    let ((chunks, rest), mut last) = (bytes.as_chunks(), [b' '; 16]);
    last[..rest.len()].copy_from_slice(rest);
    let has_any = |chunks: &[[u8; 16]]| {
        chunks.iter().fold(u8x16::ZERO, |all, chunk| all | marks(u8x16::from_array(*chunk))).to_bitmask() != 0
    };
    chunks.chunks(64).any(has_any) || has_any(&[last])
}

/// The end of a string.
#[derive(Clone, Copy, Debug)]
pub(super) struct QuotedText {
    /// Offset of the closing quote.
    pub(super) end: usize,
    /// Whether the content has escapes.
    pub(super) has_escapes: bool,
}

/// Finds the end of a string whose content starts at `at`.
///
/// **Errors**: a control character, or the line ends first. Escapes are not checked; see [`unescape`].
#[inline(always)]
pub(super) fn string_end(bytes: &[u8], mut at: usize) -> ScanResult<QuotedText> {
    let mut has_escapes = false;
    loop {
        while let Some(chunk) = chunk(bytes, at).map(|chunk| u8x16::from_array(*chunk)) {
            let is = |byte: u8| chunk.simd_eq(u8x16::splat(byte));
            let is_control = chunk.min(u8x16::splat(0x1f)).simd_eq(chunk);
            let (quotes, others) = (is(b'"').to_bitmask(), (is(b'\\') | is_control).to_bitmask());
            if quotes | others != 0 {
                at += (quotes | others).trailing_zeros() as usize;
                // All bits up to the first mark.
                if others & (quotes ^ quotes.wrapping_sub(1)) == 0 {
                    return Ok(QuotedText { end: at, has_escapes });
                }
                break;
            }
            at += size_of::<u8x16>();
        }
        match byte(bytes, at) {
            b'"' => return Ok(QuotedText { end: at, has_escapes }),
            b'\\' => {
                has_escapes = true;
                if byte(bytes, at + 1) < 0x20 {
                    return fault("the text is not closed by a quote", at);
                }
                at += 2;
            }
            b'\n' => return fault("the text is not closed by a quote", at),
            0..=0x1f => return fault("a control character inside a text", at),
            _ => at += 1,
        }
    }
}

fn hex(bytes: &[u8], at: usize) -> Option<u32> {
    let digits = bytes.get(at..at + 4)?;
    digits.iter().try_fold(0, |value, digit| Some(value * 16 + (*digit as char).to_digit(16)?))
}

/// Passes the content of a string to `push`, piece by piece, with escapes replaced.
///
/// **Errors**: an escape that JSON does not know, or half a surrogate pair.
pub(super) fn unescape(
    bytes: &[u8],
    start: usize,
    end: usize,
    mut push: impl FnMut(&[u8]),
) -> ScanResult<()> {
    let content = &bytes[..end];
    let mut at = start;
    while at < end {
        let plain = memchr::memchr(b'\\', &content[at..]).map_or(end, |found| at + found);
        push(&content[at..plain]);
        if plain == end {
            break;
        }
        at = plain + 2;
        let simple = match content.get(plain + 1) {
            Some(b'"') => b'"',
            Some(b'\\') => b'\\',
            Some(b'/') => b'/',
            Some(b'b') => 0x08,
            Some(b'f') => 0x0c,
            Some(b'n') => b'\n',
            Some(b'r') => b'\r',
            Some(b't') => b'\t',
            Some(b'u') => {
                let Some(mut code) = hex(content, at) else {
                    return fault("an escape \\u without four digits", plain);
                };
                at += 4;
                if (0xD800..0xDC00).contains(&code)
                    && content.get(at..at + 2) == Some(b"\\u".as_slice())
                    && let Some(low @ 0xDC00..0xE000) = hex(content, at + 2)
                {
                    code = 0x10000 + ((code - 0xD800) << 10) + (low - 0xDC00);
                    at += 6;
                }
                let Some(character) = char::from_u32(code) else {
                    return fault("an escape \\u that is half of a pair", plain);
                };
                push(character.encode_utf8(&mut [0; 4]).as_bytes());
                continue;
            }
            _ => return fault("an escape that JSON does not know", plain),
        };
        push(&[simple]);
    }
    Ok(())
}

const TENS: [u64; 9] = [1, 10, 100, 1_000, 10_000, 100_000, 1_000_000, 10_000_000, 100_000_000];

/// Parses up to eight digits at the beginning of a word. Returns their number and value.
#[inline(always)]
fn digits_of_word(word: u64) -> (usize, u64) {
    let digits = word ^ (ONES * b'0' as u64);
    // Adding 0x76 sets the high bit of every byte of 10 or more.
    let others = (((digits & !HIGHS) + ONES * 0x76) | digits) & HIGHS;
    let count = (others.trailing_zeros() / 8) as usize;
    if count == 0 {
        return (0, 0);
    }
    // Adds zeros before the digits, so that there are always eight.
    let digits = digits << (64 - 8 * count);
    let pairs = digits.wrapping_mul(10).wrapping_add(digits >> 8);
    let low = (pairs & 0x0000_00FF_0000_00FF).wrapping_mul(0x000F_4240_0000_0064);
    let high = ((pairs >> 16) & 0x0000_00FF_0000_00FF).wrapping_mul(0x0000_2710_0000_0001);
    (count, (low.wrapping_add(high)) >> 32)
}

/// Appends the digits at `at` to `value`. Returns the value (wrapped after 19 digits) and the offset after
/// them.
#[inline(always)]
fn digits(bytes: &[u8], mut at: usize, mut value: u64) -> (u64, usize) {
    while let Some(word) = chunk(bytes, at) {
        let (count, digits) = digits_of_word(u64::from_le_bytes(*word));
        value = value.wrapping_mul(TENS[count]).wrapping_add(digits);
        at += count;
        if count < 8 {
            return (value, at);
        }
    }
    while let digit @ b'0'..=b'9' = byte(bytes, at) {
        value = value.wrapping_mul(10).wrapping_add(u64::from(digit - b'0'));
        at += 1;
    }
    (value, at)
}

/// The offset after a number.
///
/// **Errors**: not a number in JSON's grammar.
#[inline(always)]
pub(super) fn number_end(bytes: &[u8], start: usize) -> ScanResult<usize> {
    match chunk(bytes, start).and_then(short_number_len) {
        Some(len) => Ok(start + len),
        None => any_number_end(bytes, start),
    }
}

/// The length of a number without an exponent that ends within some bytes. No branch depends on its sign or
/// its length, which differ from line to line. `None` for all else.
#[inline(always)]
pub(super) fn short_number_len(bytes: &[u8; 16]) -> Option<usize> {
    let chunk = u8x16::from_array(*bytes);
    let (is, values) =
        (|byte: u8| chunk.simd_eq(u8x16::splat(byte)).to_bitmask(), chunk - u8x16::splat(b'0'));
    let digits = values.min(u8x16::splat(9)).simd_eq(values).to_bitmask();
    // Each has one bit, for a byte. Adding a bit to a run of digits carries it to the byte after them.
    let first = 1 + (is(b'-') & 1);
    let after_whole = (digits + first) & !digits;
    let fraction = (after_whole & is(b'.')) << 1;
    let end = if fraction == 0 { after_whole } else { (digits + fraction) & !digits };
    let leading_zeros = first & is(b'0') & digits >> 1;
    let exponents = (chunk | u8x16::splat(0x20)).simd_eq(u8x16::splat(b'e')).to_bitmask();
    let faults = (first | fraction) & !digits | leading_zeros | end & (exponents | !0xFFFF);
    (faults == 0).then_some(end.trailing_zeros() as usize)
}

#[inline(never)]
fn any_number_end(bytes: &[u8], start: usize) -> ScanResult<usize> {
    let first = start + usize::from(byte(bytes, start) == b'-');
    let (_, mut at) = digits(bytes, first, 0);
    if at == first {
        return fault("expected a number", start);
    }
    if byte(bytes, first) == b'0' && at - first > 1 {
        return fault("a number with leading zeros", start);
    }
    if byte(bytes, at) == b'.' {
        let fraction = at + 1;
        at = digits(bytes, fraction, 0).1;
        if at == fraction {
            return fault("a number without digits after the point", start);
        }
    }
    if matches!(byte(bytes, at), b'e' | b'E') {
        at += 1;
        at += usize::from(matches!(byte(bytes, at), b'+' | b'-'));
        let exponent = at;
        at = digits(bytes, exponent, 0).1;
        if at == exponent {
            return fault("a number without digits in its exponent", start);
        }
    }
    Ok(at)
}

/// Parses a whole number. Returns it and the offset after it.
#[inline(always)]
pub(super) fn integer(bytes: &[u8], start: usize) -> ScanResult<(i64, usize)> {
    let negative = byte(bytes, start) == b'-';
    let first = start + usize::from(negative);
    let (value, end) = digits(bytes, first, 0);
    let count = end - first;
    let is_plain = !matches!(byte(bytes, end), b'.' | b'e' | b'E');
    if is_plain && (count == 1 || ((2..=18).contains(&count) && byte(bytes, first) != b'0')) {
        return Ok((if negative { -(value as i64) } else { value as i64 }, end));
    }
    integer_slowly(bytes, start)
}

#[cold]
fn integer_slowly(bytes: &[u8], start: usize) -> ScanResult<(i64, usize)> {
    if !matches!(byte(bytes, start), b'-' | b'0'..=b'9') {
        return fault("expected a whole number", start);
    }
    let end = number_end(bytes, start)?;
    let text = &bytes[start..end];
    if text.iter().any(|byte| matches!(byte, b'.' | b'e' | b'E')) {
        return fault("expected a whole number, found one with a fraction or exponent", start);
    }
    match std::str::from_utf8(text).ok().and_then(|text| text.parse().ok()) {
        Some(number) => Ok((number, end)),
        None => fault("the number is too large for its type", start),
    }
}

/// Parses a number as most amounts of money are written: without an exponent, and with no more digits than
/// its type and 64 bits have room for. Returns it at `scale`, and the offset after it; `None` for all others.
#[inline(always)]
pub(super) fn plain_decimal(bytes: &[u8], start: usize, precision: u8, scale: u8) -> Option<(i128, usize)> {
    let negative = byte(bytes, start) == b'-';
    let first = start + usize::from(negative);
    let (whole, point) = digits(bytes, first, 0);
    let has_point = byte(bytes, point) == b'.';
    let (value, end) = if has_point { digits(bytes, point + 1, whole) } else { (whole, point) };
    let (whole_count, fraction_count) = (point - first, end - point - usize::from(has_point));
    let unit = TENS.get(usize::from(scale).checked_sub(fraction_count)?)?;
    let is_plain = (whole_count == 1 || (whole_count > 1 && byte(bytes, first) != b'0'))
        && has_point == (fraction_count > 0)
        && whole_count + usize::from(scale) <= usize::from(precision.min(18))
        && !matches!(byte(bytes, end), b'e' | b'E');
    is_plain.then(|| (i128::from(value * unit) * if negative { -1 } else { 1 }, end))
}

/// Powers of ten that a double can represent exactly.
const EXACT_TENS: [f64; 23] = [
    1e0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12, 1e13, 1e14, 1e15, 1e16, 1e17, 1e18,
    1e19, 1e20, 1e21, 1e22,
];

/// Parses a number as a correctly rounded double. Returns it and the offset after it.
///
/// Up to 2^53 and 22 fraction digits, the digits and the power of ten are exact doubles. Then one division
/// rounds once, and the result is correctly rounded.
///
/// **Source**: W. D. Clinger, "How to Read Floating Point Numbers Accurately", 1990.
#[inline(always)]
pub(super) fn float(bytes: &[u8], start: usize) -> ScanResult<(f64, usize)> {
    let negative = byte(bytes, start) == b'-';
    let first = start + usize::from(negative);
    let (whole, point) = digits(bytes, first, 0);
    if byte(bytes, point) == b'.' {
        let (value, end) = digits(bytes, point + 1, whole);
        let (whole_count, fraction_count) = (point - first, end - point - 1);
        let is_plain = whole_count == 1 || (whole_count > 1 && byte(bytes, first) != b'0');
        if is_plain
            && fraction_count > 0
            && whole_count + fraction_count <= 19
            && value <= 1 << 53
            && !matches!(byte(bytes, end), b'e' | b'E')
        {
            let number = value as f64 / EXACT_TENS[fraction_count];
            return Ok((if negative { -number } else { number }, end));
        }
    }
    float_slowly(bytes, start)
}

#[inline(never)]
fn float_slowly(bytes: &[u8], start: usize) -> ScanResult<(f64, usize)> {
    let end = number_end(bytes, start)?;
    match fast_float2::parse::<f64, _>(&bytes[start..end]) {
        Ok(number) if number.is_finite() => Ok((number, end)),
        _ => fault("the number is too large for its type", start),
    }
}

/// Parses a number as a single-precision float, rounded once from its text.
pub(super) fn float32(bytes: &[u8], start: usize) -> ScanResult<(f32, usize)> {
    let end = number_end(bytes, start)?;
    match fast_float2::parse::<f32, _>(&bytes[start..end]) {
        Ok(number) if number.is_finite() => Ok((number, end)),
        _ => fault("the number is too large for its type", start),
    }
}

/// The offset after a literal like `null`.
#[inline]
pub(super) fn literal(
    bytes: &[u8],
    at: usize,
    text: &'static [u8],
    reason: &'static str,
) -> ScanResult<usize> {
    if bytes.get(at..at + text.len()) == Some(text) { Ok(at + text.len()) } else { fault(reason, at) }
}

/// The offset after any value. Checks its grammar; numbers may have any size.
#[inline(always)]
pub(super) fn skip_value(bytes: &[u8], at: usize) -> ScanResult<usize> {
    match byte(bytes, at) {
        b'"' => skip_string(bytes, at),
        b'-' | b'0'..=b'9' => number_end(bytes, at),
        _ => skip_levels(bytes, at),
    }
}

/// As [`skip_value`], also for values that have others within.
fn skip_levels(bytes: &[u8], mut at: usize) -> ScanResult<usize> {
    // One bit per open level: 1 for an object, 0 for an array.
    let (mut levels, mut depth) = (0u128, 0u32);
    loop {
        let opened = match byte(bytes, at) {
            b'"' => {
                at = skip_string(bytes, at)?;
                false
            }
            b'{' | b'[' if depth == DEPTH_MAX => return fault("values nest too deep", at),
            open @ (b'{' | b'[') => {
                levels = levels << 1 | u128::from(open == b'{');
                depth += 1;
                at = skip_space(bytes, at + 1);
                true
            }
            b't' => {
                at = literal(bytes, at, b"true", "expected a value")?;
                false
            }
            b'f' => {
                at = literal(bytes, at, b"false", "expected a value")?;
                false
            }
            b'n' => {
                at = literal(bytes, at, b"null", "expected a value")?;
                false
            }
            b'-' | b'0'..=b'9' => {
                at = number_end(bytes, at)?;
                false
            }
            _ => return fault("expected a value", at),
        };
        let mut is_empty = opened;
        // After a value: closes levels, or continues with the next value of the innermost one.
        loop {
            if depth == 0 {
                return Ok(at);
            }
            let in_object = levels & 1 == 1;
            at = skip_space(bytes, at);
            match (byte(bytes, at), in_object) {
                (b'}', true) | (b']', false) => {
                    levels >>= 1;
                    depth -= 1;
                    at += 1;
                    is_empty = false;
                    continue;
                }
                (b',', _) if !is_empty => at = skip_space(bytes, at + 1),
                _ if is_empty => {}
                _ => return fault("expected a comma or the end of an object or array", at),
            }
            if in_object {
                at = skip_key(bytes, at)?;
            }
            break;
        }
    }
}

#[inline(always)]
fn skip_string(bytes: &[u8], at: usize) -> ScanResult<usize> {
    let quoted = string_end(bytes, at + 1)?;
    if quoted.has_escapes {
        unescape(bytes, at + 1, quoted.end, |_| {})?;
    }
    Ok(quoted.end + 1)
}

/// The offset of the value after a key that is skipped.
fn skip_key(bytes: &[u8], at: usize) -> ScanResult<usize> {
    if byte(bytes, at) != b'"' {
        return fault("expected a field name in quotes", at);
    }
    colon(bytes, skip_string(bytes, at)?)
}

/// The offset of the value after the colon that must follow a key.
#[inline]
pub(super) fn colon(bytes: &[u8], at: usize) -> ScanResult<usize> {
    let at = skip_space(bytes, at);
    if byte(bytes, at) != b':' {
        return fault("expected a colon after the field name", at);
    }
    Ok(skip_space(bytes, at + 1))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn integers_agree_with_std(number in any::<i64>(), shift in 0u32..63, tail in "[,} ]{0,9}") {
            let number = number >> shift;
            let text = format!("{number}{tail}");
            prop_assert_eq!(integer(text.as_bytes(), 0), Ok((number, number.to_string().len())));
        }

        #[test]
        fn floats_agree_with_std(text in "-?(0|[1-9][0-9]{0,20})(\\.[0-9]{1,25})?([eE][+-]?[0-9]{1,3})?") {
            let expected: f64 = text.parse().expect("a number");
            let line = format!("{text},");
            match float(line.as_bytes(), 0) {
                Ok((number, end)) => {
                    prop_assert_eq!((number.to_bits(), end), (expected.to_bits(), text.len()))
                }
                Err(_) => prop_assert!(expected.is_infinite()),
            }
        }

        #[test]
        fn short_numbers_end_where_any_number_does(
            text in "-?(0|[0-9]{0,16})(\\.[0-9]{0,9})?[-+.eE0-9/:,}]{0,2}",
        ) {
            let line = format!("{text:<16}");
            let end = any_number_end(line.as_bytes(), 0).ok();
            let is_short = |end: &usize| *end < 16 && !line[..*end].contains(['e', 'E']);
            prop_assert_eq!(chunk(line.as_bytes(), 0).and_then(short_number_len), end.filter(is_short));
        }

        #[test]
        fn first_quote_without_a_backslash_ends_a_string(text in r#"([a-z]{0,9}(\\["n\\])?){0,5}"#) {
            let line = format!("{text}\",\"\\n{:16}\n", "");
            let found = string_end(line.as_bytes(), 0).map(|quoted| (quoted.end, quoted.has_escapes));
            prop_assert_eq!(found, Ok((text.len(), text.contains('\\'))));
        }

        #[test]
        fn plain_decimals_agree_with_the_reader_of_all(
            text in "-?[0-9]{0,4}([0-9]{13})?(\\.[0-9]{0,4})?(e1)?[,} ]{0,9}",
            (precision, scale) in (1u8..24).prop_flat_map(|digits| (Just(digits), 0..=digits.min(9))),
        ) {
            if let Some((number, end)) = plain_decimal(text.as_bytes(), 0, precision, scale) {
                prop_assert_eq!(number_end(text.as_bytes(), 0), Ok(end));
                let read = crate::text::read_decimal(&text.as_bytes()[..end], precision, scale);
                prop_assert_eq!(read, Ok(number));
            }
        }

        #[test]
        fn string_ends_agree_with_a_plain_search(text in "[a-z\\PC]{0,30}", tail in "[ -~]{0,12}") {
            let clean: String = text.chars().filter(|c| !matches!(c, '"' | '\\')).collect();
            let line = format!("{clean}\"{tail}");
            prop_assert_eq!(string_end(line.as_bytes(), 0).map(|quoted| quoted.end), Ok(clean.len()));
        }
    }
}
