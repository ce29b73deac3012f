//! What every decoder of records promises: it comes to an end, its batches are valid, and its rows and bad
//! records are the same wherever blocks and batches end.

use arrow_array::RecordBatch;
use weir_formats::changes::UNUSABLE_EVENT;
use weir_formats::{Decode, DecodePosition, Encode, json};

/// Longest record of text. Short, so that inputs get beyond it.
pub const LINE_BYTES_MAX: usize = 600;

/// What a decoder has made of an input.
#[derive(Default)]
pub struct Decoded {
    pub batches: Vec<RecordBatch>,
    /// The code of each bad record, with its line, offset and length.
    pub bad: Vec<(&'static str, u64, usize, usize)>,
}

impl Decoded {
    /// Decodes blocks that follow each other, in batches of `rows_max`.
    pub fn of(mut decoder: impl Decode, blocks: &[&[u8]], rows_max: usize) -> Decoded {
        let (mut decoded, mut position, mut before) = (Decoded::default(), DecodePosition::default(), 0);
        for block in blocks {
            position.at = 0;
            while position.at < block.len() {
                let (start, mut bad) = (position.at, Vec::new());
                let stop = decoder.decode(block, &mut position, rows_max, &mut bad).err();
                for text in bad {
                    assert!(text.position.at + text.len <= block.len(), "beyond the block: {text:?}");
                    decoded.bad.push((text.code, text.position.lines, before + text.position.at, text.len));
                }
                if let Some(error) = stop {
                    assert_eq!(error.code, UNUSABLE_EVENT, "other bad input is no error");
                    decoded.take(&mut decoder);
                    return decoded;
                }
                assert!(start < position.at && position.at <= block.len(), "from {start} to {position:?}");
                if decoder.rows() >= rows_max || decoder.is_large() {
                    decoded.take(&mut decoder);
                }
            }
            before += block.len();
        }
        decoded.take(&mut decoder);
        decoded
    }

    /// Decodes an input as one block.
    pub fn whole(decoder: impl Decode, input: &[u8]) -> Decoded {
        Decoded::of(decoder, &[input], 4_096)
    }

    /// Decodes an input as one block, and again as a reader does that gets a few bytes at a time and cuts
    /// them at `last_end`.
    pub fn however_cut<D: Decode>(
        decoder: impl Fn() -> D,
        input: &[u8],
        last_end: impl Fn(&[u8]) -> Option<usize>,
    ) -> Decoded {
        let (mut blocks, mut start) = (Vec::new(), 0);
        for read in (0..input.len()).step_by(7 + input.len() / 16) {
            let len = last_end(&input[start..read]).unwrap_or(0);
            blocks.push(&input[start..start + len]);
            start += len;
        }
        blocks.push(&input[start..]);
        let whole = Decoded::whole(decoder(), input);
        let cut = Decoded::of(decoder(), &blocks, 1 + whole.rows() / 3);
        assert_eq!(whole.text(), cut.text(), "rows depend on where blocks end");
        assert_eq!(whole.bad, cut.bad, "bad records depend on where blocks end");
        whole
    }

    fn take(&mut self, decoder: &mut impl Decode) {
        let rows = decoder.rows();
        let batch = decoder.take().expect("the columns make a batch");
        assert_eq!(batch.num_rows(), rows);
        if rows > 0 {
            batch
                .columns()
                .iter()
                .for_each(|column| column.to_data().validate_full().expect("valid columns"));
            self.batches.push(batch);
        }
    }

    pub fn rows(&self) -> usize {
        self.batches.iter().map(RecordBatch::num_rows).sum()
    }

    /// The rows in a format.
    pub fn encoded(&self, mut encoder: impl Encode) -> Vec<u8> {
        let mut bytes = Vec::new();
        encoder.header(&mut bytes);
        self.batches.iter().for_each(|batch| encoder.rows(batch, &mut bytes).expect("rows can be written"));
        bytes
    }

    /// The rows as JSON lines.
    pub fn text(&self) -> String {
        let Some(first) = self.batches.first() else { return String::new() };
        String::from_utf8(self.encoded(json::Encoder::new(first.schema_ref()))).expect("JSON is UTF-8")
    }

    /// Asserts that the rows were written and read again without a change.
    pub fn assert_round_trip(&self, again: &Decoded) {
        assert_eq!((self.text(), &[][..]), (again.text(), &again.bad[..]), "rows change on a round trip");
    }
}

/// The end of the last whole line.
pub fn last_line_end(bytes: &[u8]) -> Option<usize> {
    bytes.iter().rposition(|byte| *byte == b'\n').map(|at| at + 1)
}
