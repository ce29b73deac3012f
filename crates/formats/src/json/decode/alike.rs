//! Decodes lines that have the fields of the one before, field by field instead of line by line. The decoder
//! calls it after a good line.
//!
//! Within a line, each field has to wait until the end of the one before is found. The same field of many
//! lines waits for nothing, and its loop always does the same.
//!
//! It must not judge a line. It stops before the first one that differs in any way, and leaves that to the
//! decoder. So results and messages do not depend on which lines were read here.

use wide::u8x16;

use super::super::field_order::Expected;
use super::super::scan::{byte, chunk, skip_space, skip_value};
use super::{Decoder, usual, value};
use crate::{Decode, DecodePosition};

/// Lines that are tried first. Each group that is read whole is followed by one of twice the size.
const LINES_MIN: usize = if cfg!(test) { 2 } else { 4 };
const LINES_MAX: usize = 64;
/// The lines of a group stay in the fastest cache.
const GROUP_BYTES: usize = 16 << 10;
/// Most lines between two tries.
const PAUSE_MAX: usize = if cfg!(test) { 1 } else { 1024 };

/// When to try. What was read of the lines after one that differs is lost, so tries are rare where many do.
#[derive(Default)]
pub(super) struct Tries {
    pause: usize,
    waited: usize,
}

impl Tries {
    /// A line was read by itself. Whether to try those after it.
    #[inline]
    pub(super) fn is_due(&mut self) -> bool {
        self.waited += 1;
        self.waited > self.pause
    }

    fn note(&mut self, taken: usize, lost: usize) {
        let has_paid = taken > 3 * lost;
        *self = Tries { pause: if has_paid { 0 } else { (2 * self.pause + 1).min(PAUSE_MAX) }, waited: 0 };
    }
}

/// Moves the offsets of lines over a field. Returns how many lines in a row had it, with a value that `read`
/// takes.
#[inline(never)]
fn pass(
    field: &Expected,
    bytes: &[u8],
    offsets: &mut [usize],
    mut read: impl FnMut(usize) -> Option<usize>,
) -> usize {
    for (line, at) in offsets.iter_mut().enumerate() {
        let Some(value) = field.value_after(bytes, *at) else { return line };
        let Some(end) = read(value) else { return line };
        *at = end;
    }
    offsets.len()
}

impl Decoder {
    /// Decodes the next lines, as long as they are like the one that was decoded last.
    pub(super) fn alike_lines(&mut self, block: &[u8], position: &mut DecodePosition, rows_max: usize) {
        let (rows_before, mut most, mut lost) = (self.rows, LINES_MIN, 0);
        let filled = self.stamps.iter().filter(|stamp| **stamp == self.stamp).count();
        let is_each_once = |fields: &[Expected]| fields.iter().filter_map(|of| of.column).count() == filled;
        // A name in another case would be skipped here.
        let mut goes_on = self.other_case_stamp != self.stamp
            && self.order.first(self.field_count).is_some_and(is_each_once);
        while goes_on && !self.is_large() {
            let (rest, mut starts) = (&block[position.at..], [0; _]);
            let found = self.find_lines(rest, most.min(rows_max - self.rows), &mut starts);
            let count = self.read_lines(rest, &starts[..found]);
            self.rows += count;
            self.bytes += starts[count] - count;
            position.at += starts[count];
            position.lines += count as u64;
            lost = found - count;
            (goes_on, most) = (lost == 0 && count > 0, (2 * most).min(LINES_MAX));
        }
        self.tries.note(self.rows - rows_before, lost);
    }

    /// Notes where the lines after the first begin. Returns how many whole lines may be objects, up to
    /// `most`. The last 64 bytes that it looks at may add as many starts.
    fn find_lines(&self, bytes: &[u8], most: usize, starts: &mut [usize; LINES_MAX + 64]) -> usize {
        let (mut count, mut all) = (0, u8x16::ZERO);
        // One pass finds line ends and bytes that are not ASCII. Lines that end in the last few bytes are
        // left to the decoder.
        let (blocks, _) = bytes[..bytes.len().min(GROUP_BYTES)].as_chunks::<64>();
        for (number, block) in blocks.iter().enumerate() {
            if count >= most {
                break;
            }
            let mut ends = 0;
            for (at, chunk) in block.as_chunks().0.iter().enumerate() {
                let chunk = u8x16::from_array(*chunk);
                ends |= u64::from(chunk.simd_eq(u8x16::splat(b'\n')).to_bitmask()) << (16 * at);
                all |= chunk;
            }
            // Whether a block has a line end is hard to predict. So one is noted, and counted if it is.
            loop {
                starts[count + 1] = 64 * number + ends.trailing_zeros() as usize + 1;
                count += usize::from(ends != 0);
                ends &= ends.wrapping_sub(1);
                if ends == 0 {
                    break;
                }
            }
        }
        let fits = |line: &&[usize]| bytes[line[0]] == b'{' && line[1] - line[0] - 1 <= self.line_bytes_max;
        let count = starts[..=count.min(most)].windows(2).take_while(fits).count();
        let is_ascii = all.to_bitmask() == 0;
        if is_ascii || std::str::from_utf8(&bytes[..starts[count]]).is_ok() { count } else { 0 }
    }

    /// Adds the values of the first lines to the columns. Returns of how many.
    fn read_lines(&mut self, bytes: &[u8], starts: &[usize]) -> usize {
        let (mut offsets, mut count, conversion) = ([0; LINES_MAX], starts.len(), self.conversion);
        offsets.iter_mut().zip(starts).for_each(|(at, start)| *at = start + 1);
        for field in self.order.first(self.field_count).unwrap_or_default() {
            let column = field.column.map(|index| &mut self.columns[index]);
            let done = usual::read(field, bytes, &mut offsets[..count], column);
            let offsets = &mut offsets[done..count];
            let Some(index) = field.column else {
                count = done + pass(field, bytes, offsets, |at| skip_value(bytes, at).ok());
                continue;
            };
            let (column, may_be_null) = (&mut self.columns[index], !self.required[index]);
            count = done
                + pass(field, bytes, offsets, |at| {
                    if byte(bytes, at) != b'n' {
                        return value(column, bytes, at, conversion).ok();
                    }
                    column.push_null();
                    (may_be_null && chunk(bytes, at) == Some(b"null")).then_some(at + 4)
                });
        }
        let is_end = |at: usize| byte(bytes, at) == b'}' && byte(bytes, skip_space(bytes, at + 1)) == b'\n';
        count = offsets[..count].iter().take_while(|at| is_end(skip_space(bytes, **at))).count();
        for (column, stamp) in self.columns.iter_mut().zip(&self.stamps) {
            if *stamp != self.stamp {
                (0..count).for_each(|_| column.push_null());
            } else if count < starts.len() {
                column.truncate(self.rows + count);
            }
        }
        count
    }
}
