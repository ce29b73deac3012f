//! Decodes lines that are arrays, in which devices upload several reports at once. Each item is a record of
//! its own: a row, or a bad record with only its own text, so that its replay doubles no neighbour.
//!
//! An array is bad as a whole if its items cannot be told apart, if none is an object, or if more than
//! [`BAD_TEXTS_MAX`] are bad. It gives no rows then.

use std::ops::Range;

use super::super::scan::{ScanError, ScanResult, byte, fault, skip_space};
use super::super::values::value_len;
use super::Decoder;
use crate::{BAD_TEXTS_MAX, BadText, DecodePosition, DecodedArray};

/// The items of an array so far.
#[derive(Default)]
struct Items {
    /// Where those are in the block that became rows.
    rows: Vec<Range<usize>>,
    bad: Vec<BadText>,
    has_object: bool,
}

impl Decoder {
    /// Whether the line of `len` bytes that `rest` begins with is one row or one bad record. Otherwise it is
    /// blank, or for [`Decoder::array`].
    pub(super) fn is_one_record(&self, rest: &[u8], len: usize) -> bool {
        match byte(rest, skip_space(rest, 0)) {
            b'\n' => false,
            b'[' => self.refuses_arrays || len > self.line_bytes_max,
            _ => true,
        }
    }

    /// Decodes a line that begins like an array, or is blank.
    #[inline(never)]
    pub(super) fn array(
        &mut self,
        line: &[u8],
        position: DecodePosition,
        is_ascii: bool,
        bad: &mut Vec<BadText>,
    ) {
        if skip_space(line, 0) == line.len() {
            return;
        }
        let rows_before = self.rows;
        match self.items(line, position, is_ascii) {
            Ok(items) => {
                self.bytes += items.rows.iter().map(Range::len).sum::<usize>();
                self.arrays
                    .push(DecodedArray { place: position.at..position.at + line.len(), rows: items.rows });
                bad.extend(items.bad);
            }
            Err(fault) => {
                self.rows = rows_before;
                self.current = None;
                bad.push(self.undo(fault, position, line.len()));
            }
        }
    }

    /// Adds the rows of the good items.
    ///
    /// **Errors**: the array is bad as a whole.
    fn items(&mut self, line: &[u8], position: DecodePosition, is_ascii: bool) -> ScanResult<Items> {
        let bracket = skip_space(line, 0);
        let mut items = Items::default();
        let mut at = skip_space(line, bracket + 1);
        let mut has_more = byte(line, at) != b']';
        while has_more {
            let place = DecodePosition { at: position.at + at, ..position };
            let Some(len) = self.add_item(&line[at..], place, is_ascii, &mut items) else {
                return fault("the array ends in the middle of this item, so none of its items is read", at);
            };
            if items.bad.len() > BAD_TEXTS_MAX {
                return fault("the array has too many bad items, so none of its items is read", at);
            }
            at = skip_space(line, at + len);
            match byte(line, at) {
                b',' => at = skip_space(line, at + 1),
                b']' => has_more = false,
                _ => return fault("expected a comma or the end of the array; none of its items is read", at),
            }
        }
        let end = skip_space(line, at + 1);
        if end < line.len() {
            return fault("unexpected text after the array", end);
        }
        if !items.has_object && !items.bad.is_empty() {
            return fault("expected an object", bracket);
        }
        Ok(items)
    }

    /// Adds the item that `rest` begins with. Returns its length; `None` if it has no end.
    fn add_item(
        &mut self,
        rest: &[u8],
        place: DecodePosition,
        is_ascii: bool,
        items: &mut Items,
    ) -> Option<usize> {
        items.has_object |= byte(rest, 0) == b'{';
        match self.item(rest, is_ascii) {
            Ok(len) => {
                self.rows += 1;
                items.rows.push(place.at..place.at + len);
                Some(len)
            }
            Err(fault) => {
                let len = rest[..value_len(rest)?].trim_ascii_end().len();
                let number = items.rows.len() + items.bad.len() + 1;
                let text = self.undo(fault, place, len);
                items.bad.push(BadText { message: format!("item {number}: {}", text.message), ..text });
                Some(len)
            }
        }
    }

    /// Decodes the object that `rest` begins with. Returns its length.
    fn item(&mut self, rest: &[u8], is_ascii: bool) -> ScanResult<usize> {
        let (filled, len) = self.object(rest, 0)?;
        if !is_ascii && let Err(error) = std::str::from_utf8(&rest[..len]) {
            return Err(ScanError { reason: "not UTF-8", at: error.valid_up_to() });
        }
        if filled < self.columns.len() {
            self.fill_missing(len)?;
        }
        Ok(len)
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use proptest::prelude::*;

    use super::*;
    use crate::json::Encoder;
    use crate::schema::columns;
    use crate::{Decode, Encode};

    fn decoder() -> Decoder {
        Decoder::new(columns(&["n INT NOT NULL", "s STRING"]), 10_000).expect("types fit")
    }

    /// The rows as lines, and the bad records.
    fn decode(decoder: &mut Decoder, text: &[u8]) -> (String, Vec<BadText>) {
        let (mut bad, mut out) = (Vec::new(), Vec::new());
        decoder.decode(text, &mut DecodePosition::default(), usize::MAX, &mut bad).expect("decodes");
        let rows = decoder.take().expect("a batch");
        Encoder::new(rows.schema_ref()).rows(&rows, &mut out).expect("encodes");
        (String::from_utf8(out).expect("JSON is UTF-8"), bad)
    }

    fn outcome(mut decoder: Decoder, text: &[u8]) -> String {
        let (rows, bad) = decode(&mut decoder, text);
        let shown = |bad: &BadText| {
            let original = String::from_utf8_lossy(&text[bad.position.at..][..bad.len]);
            format!("line {}: {}: {original}\n", bad.position.lines + 1, bad.message)
        };
        rows + &bad.iter().map(shown).collect::<String>()
    }

    #[test]
    fn each_item_is_a_row_or_a_bad_record() {
        let lines: [&[u8]; 5] = [
            br#" [ {"n":1} , {"s":"],[","n":2} ] "#,
            b"[ ]\r",
            br#"[{"n":"x"},{"n":3},null ,{"s":"a"},[{"n":9}],{"n":9,"s":NaN},{"n":4}]"#,
            b"[{\"n\":9,\"s\":\"\xff\"},{\"n\":5,\"s\":\"\xc3\xa9\"}]",
            br#"{"n":6}"#,
        ];
        expect![[r#"
            {"n":1,"s":null}
            {"n":2,"s":"],["}
            {"n":3,"s":null}
            {"n":4,"s":null}
            {"n":5,"s":"é"}
            {"n":6,"s":null}
            line 3: item 1: column 'n' (INT), byte 6: expected a whole number: {"n":"x"}
            line 3: item 3: byte 1: expected an object: null
            line 3: item 4: column 'n' (INT), byte 10: the field is missing and the column is NOT NULL: {"s":"a"}
            line 3: item 5: byte 1: expected an object: [{"n":9}]
            line 3: item 6: column 's' (STRING), byte 12: expected a text: {"n":9,"s":NaN}
            line 4: item 1: byte 13: not UTF-8: {"n":9,"s":"�"}
        "#]]
        .assert_eq(&outcome(decoder(), &lines.join(&b'\n')));
    }

    #[test]
    fn array_whose_items_cannot_be_told_apart_is_one_bad_record() {
        let many_bad = format!(r#"[{{"n":1}}{}]"#, ",7".repeat(BAD_TEXTS_MAX + 1));
        let too_long = format!(r#"[{{"n":1}}{}]"#, " ".repeat(10_000));
        let damaged = ["[", r#"[{"n":1},{"n""#, r#"[{"n":1}"#, r#"[{"n":1},]"#, r#"[{"n":1}{"n":2}]"#];
        for line in damaged.into_iter().chain([r#"[{"n":1}] 7"#, "[1,2]", &many_bad, &too_long]) {
            let mut decoder = decoder();
            let (rows, bad) = decode(&mut decoder, format!("{line}\n{{\"n\":3}}").as_bytes());
            let places = Vec::from_iter(bad.iter().map(|bad| (bad.position.at, bad.len)));
            assert_eq!((rows.as_str(), places), ("{\"n\":3,\"s\":null}\n", vec![(0, line.len())]), "{line}");
            assert_eq!(decoder.arrays(), []);
        }
    }

    #[test]
    fn caller_may_refuse_arrays() {
        let mut decoder = decoder();
        decoder.refuse_arrays();
        assert_eq!(outcome(decoder, br#"[{"n":1}]"#), "line 1: byte 1: expected an object: [{\"n\":1}]\n");
    }

    proptest! {
        #[test]
        fn items_are_read_as_lines_are(
            items in prop::collection::vec(
                r#"\{("n": ?(1|22|null|"x"),)?"[su]":("[a\]{,]{0,3}"|\[1,\{\}\])\}"#,
                0..9,
            ),
            comma in " ?, ?",
        ) {
            let (array, lines) = (format!("[{}]", items.join(&comma)), items.join("\n"));
            let mut of_array = decoder();
            let (rows, bad) = decode(&mut of_array, array.as_bytes());
            let (expected_rows, expected_bad) = decode(&mut decoder(), lines.as_bytes());
            prop_assert_eq!(rows, expected_rows);
            let is_bad = |number: usize| expected_bad.iter().any(|bad| bad.position.lines == number as u64);
            let texts = |wanted: bool| {
                let chosen = items.iter().enumerate().filter(|(number, _)| is_bad(*number) == wanted);
                Vec::from_iter(chosen.map(|(_, item)| item.as_str()))
            };
            let found_bad = Vec::from_iter(bad.iter().map(|bad| &array[bad.position.at..][..bad.len]));
            let found_good = Vec::from_iter(of_array.arrays()[0].rows.iter().map(|row| &array[row.clone()]));
            prop_assert_eq!((found_good, found_bad), (texts(false), texts(true)));
        }
    }
}
