//! Reads one field of many lines while its values are usual: numbers, timestamps, and texts without escapes.
//! `alike.rs` tries it first, and reads the lines that it leaves. It must not judge a value.
//!
//! Each loop knows one type, and sees a window of a fixed size, which needs one check of bounds.

use super::super::field_order::Expected;
use super::super::scan::{ScanResult, first_mark, float, integer, short_number_len};
use super::timestamp;
use crate::column::{ColumnBuilder, TimestampBuilder};

/// The window of a number or a timestamp.
const NUMBER_BYTES: usize = 32;

/// Moves the offsets of lines over a field, and adds its values to the column, if it has one. Returns how
/// many lines in a row had a usual value.
pub(super) fn read(
    field: &Expected,
    bytes: &[u8],
    offsets: &mut [usize],
    column: Option<&mut ColumnBuilder>,
) -> usize {
    macro_rules! numbers {
        ($numbers:expr, $parse:expr) => {
            pass::<NUMBER_BYTES>(field, bytes, offsets, |window| {
                // One that fills the window may go on.
                let (number, len) = $parse(window, 0).ok().filter(|(_, len)| *len < NUMBER_BYTES)?;
                $numbers.push(number);
                Some(len)
            })
        };
    }
    match column {
        Some(ColumnBuilder::Int64(numbers)) => numbers!(numbers, integer),
        Some(ColumnBuilder::Float64(numbers)) => numbers!(numbers, float),
        Some(ColumnBuilder::Timestamp(numbers)) => {
            let mut minute = None;
            numbers!(numbers, |window, _| near_timestamp(numbers, window, &mut minute))
        }
        Some(ColumnBuilder::Text(column)) => texts(
            field,
            bytes,
            offsets,
            #[inline(always)]
            |window, len| {
                let open = column.open();
                let end = open.len() + len;
                open.extend_from_slice(window);
                open.truncate(end);
                column.close();
            },
        ),
        Some(_) => 0,
        None => match pass(field, bytes, offsets, short_number_len) {
            0 => texts(field, bytes, offsets, |_, _| {}),
            count => count,
        },
    }
}

/// The minute of the last timestamp.
struct KnownMinute {
    text: [u8; 16],
    /// That of the whole value, which shows whether it has a `Z`.
    len: usize,
    time: i64,
}

/// [`timestamp`]. Neighbours often share their minute, so `minute` keeps the last one and its text.
#[inline(always)]
fn near_timestamp(
    column: &mut TimestampBuilder,
    window: &[u8; NUMBER_BYTES],
    minute: &mut Option<KnownMinute>,
) -> ScanResult<(i64, usize)> {
    let Some([b'"', text @ .., b':', tens, ones, b'.', tenths, hundredths, millis]) =
        window.first_chunk::<24>()
    else {
        return timestamp(column, window, 0);
    };
    let digits = [tens, ones, tenths, hundredths, millis].map(|digit| i64::from(digit.wrapping_sub(b'0')));
    let len = 25 + usize::from(window[24] == b'Z');
    if window[len - 1] != b'"' || digits[0] > 5 || digits.iter().any(|digit| *digit > 9) {
        return timestamp(column, window, 0);
    }
    let micros = 1000 * digits.iter().fold(0, |number, digit| 10 * number + digit);
    match minute {
        Some(known) if known.text == *text && known.len == len => Ok((known.time + micros, len)),
        _ => timestamp(column, window, 0)
            .inspect(|(time, _)| *minute = Some(KnownMinute { text: *text, len, time: time - micros })),
    }
}

/// A search that stops at the closing quote takes a wrong branch wherever texts differ in length. So whole
/// windows are searched, and they grow when a text does not fit. `push` gets what follows the opening quote,
/// and the length of the text.
fn texts(field: &Expected, bytes: &[u8], offsets: &mut [usize], mut push: impl FnMut(&[u8], usize)) -> usize {
    let mut count = 0;
    macro_rules! windows {
        ($($size:literal),*) => {$(
            count += pass::<{ 1 + $size }>(field, bytes, &mut offsets[count..], |window| {
                let [b'"', rest @ ..] = window else { return None };
                let len = first_mark(rest);
                (rest.get(len) == Some(&b'"')).then(|| push(rest, len))?;
                Some(len + 2)
            });
        )*};
    }
    windows!(16, 32, 64, 96, 128);
    count
}

/// `read` gets the window that begins with a value, and returns the length of that.
#[inline(never)]
fn pass<const N: usize>(
    field: &Expected,
    bytes: &[u8],
    offsets: &mut [usize],
    mut read: impl FnMut(&[u8; N]) -> Option<usize>,
) -> usize {
    for (line, at) in offsets.iter_mut().enumerate() {
        let Some((value, window)) = field.window_after(bytes, *at) else { return line };
        let Some(len) = read(window) else { return line };
        *at = value + len;
    }
    offsets.len()
}
