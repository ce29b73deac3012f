//! Decodes the blocks of one split of text, or of frames, into rows. `reader.rs` opens it and emits what
//! comes; `blocks.rs` reads and decompresses in the background.

use arrow_array::RecordBatch;
use arrow_select::filter::filter_record_batch;
use weir_connector_api::equal_items::{EqualItems, reason_with_place, with_place};
use weir_connector_api::{BadRecord, OperatorError, Result};
use weir_core::{ProvenanceBuilder, SourceRecord};
use weir_formats::csv::{CsvOptions, blank_lines, ends_with_totals};
use weir_formats::json::values::before_value;
use weir_formats::{BAD_TEXTS_MAX, BATCH_BYTES_MAX, BadText, DecodePosition, DecodedArray, too_long};

use crate::blocks::{BlockOptions, Framing, OversizedLine, TextBlock, TextBlocks};
use crate::encoding::MALFORMED;
use crate::enumerate::FilePiece;
use crate::input::Input;
use crate::layout::{BYTE_ORDER_MARK, Layout};
use crate::position::{CHECK_BYTES, ContentCheck, FilePosition, ResumePoint, file_changed};
use crate::reader::SplitOutput;
use crate::settings::{Format, SourceSettings, SplitDecoder};
use crate::signature;

/// Code of lines that are too long.
const CODE_TOO_LONG: &str = "bad-record-too-long";
/// Code of Protobuf messages that cannot be decoded.
const CODE_PROTOBUF: &str = "bad-record-protobuf";
/// The likely reason if that is the first one of a file.
const NEEDS_LENGTH: &str =
    "if the file is one bare message, put its length before it as a varint, as writeDelimitedTo does";

/// The offset of the record at `start` in a block, if it follows another on its line, which it may equal.
fn place_within_line(block: &TextBlock, start: usize, framing: Framing) -> Option<usize> {
    let offset = (framing == Framing::JsonValues).then(|| block.offset as usize + start)?;
    let mut gap = block.bytes[..start].iter().rev().take_while(|byte| before_value(&[**byte]) == 1);
    let is_first = gap.clone().count() == offset || gap.any(|byte| *byte == b'\n');
    (!is_first).then_some(offset)
}

/// A split that is being read.
pub struct TextSplit {
    piece: FilePiece,
    blocks: TextBlocks,
    decoder: SplitDecoder,
    block: TextBlock,
    in_block: DecodePosition,
    /// Offset up to which records are decoded.
    decoded_until: u64,
    /// Where the rows in the decoder begin.
    resume_point: ResumePoint,
    /// What was emitted before the job was restored.
    restored: FilePosition,
    /// How many of the rows that are decoded next an older release has emitted.
    counted_rows: u64,
    /// Whether rows of a batch are emitted at different times, so that the end of each has to be known.
    has_row_ends: bool,
    row_ends: Vec<u64>,
    /// For the first rows in the decoder: whether they were not emitted before.
    are_new: Vec<bool>,
    /// The records of the rows in the decoder that were not emitted before, if they are noted.
    provenance: Option<ProvenanceBuilder>,
    framing: Framing,
    line_bytes_max: usize,
    expects_header: bool,
    /// How to find the end of a CSV header whose names do not count.
    skipped_header: Option<CsvOptions>,
    /// Offset after the title above the header.
    title_end: u64,
    /// The first records of a CSV file, until the decoder has seen them.
    sample: Option<Vec<u8>>,
    warns_of_empty_rows: bool,
    /// Whether the last line that was decoded looks like totals.
    has_totals: bool,
    has_text: bool,
    /// Whether the records are bytes that may be anything.
    has_any_bytes: bool,
    /// No block has come yet.
    is_unread: bool,
    bad: Vec<BadRecord>,
    /// Where the records in `bad` start, and how many bytes they have.
    bad_starts: Vec<u64>,
    bad_bytes: usize,
}

impl TextSplit {
    /// Starts reading, from where a position says. `has_row_ends`: whether rows of a batch are emitted at
    /// different times.
    ///
    /// **Errors**: internal only.
    pub fn open(
        settings: &SourceSettings,
        input: Input,
        position: FilePosition,
        has_row_ends: bool,
    ) -> Result<TextSplit> {
        let piece = input.piece().clone();
        let framing = match &settings.format {
            Format::Csv { options, .. } if options.quoted_newlines => Framing::QuotedCsv(options.syntax),
            #[cfg(feature = "schemas")]
            Format::Protobuf(_) => Framing::Delimited,
            format if format.has_frames() => Framing::Frames,
            _ => Framing::Lines,
        };
        let resume_point = position.resume_point.clone();
        let options = BlockOptions {
            piece: piece.clone(),
            input,
            compression: settings.compression_of(piece.path.as_ref()),
            encoding: settings.encoding,
            framing,
            has_header: settings.format.has_header(),
            sniffer: settings.sniffer(),
            line_bytes_max: settings.line_bytes_max,
            resumed: (resume_point != ResumePoint::default()).then(|| resume_point.clone()),
        };
        Ok(TextSplit {
            blocks: TextBlocks::start(options),
            decoder: settings.decoder()?,
            block: TextBlock::default(),
            in_block: DecodePosition { at: 0, lines: resume_point.lines },
            decoded_until: resume_point.offset.unwrap_or_default(),
            counted_rows: resume_point.counted_rows,
            resume_point,
            restored: position,
            has_row_ends,
            row_ends: Vec::new(),
            are_new: Vec::new(),
            provenance: None,
            framing,
            line_bytes_max: settings.line_bytes_max,
            expects_header: settings.format.has_header(),
            skipped_header: match &settings.format {
                Format::Csv { skips_header: true, options, .. } => Some(options.clone()),
                _ => None,
            },
            title_end: 0,
            sample: None,
            warns_of_empty_rows: settings.layout.warns_of_empty_rows,
            has_totals: false,
            has_text: !settings.format.has_frames(),
            has_any_bytes: settings.encoding.is_none(),
            is_unread: true,
            bad: Vec::new(),
            bad_starts: Vec::new(),
            bad_bytes: 0,
            piece,
        })
    }

    /// The same, which notes the provenance of its rows or does not.
    pub fn noting_provenance(self, notes_provenance: bool) -> TextSplit {
        TextSplit { provenance: notes_provenance.then(ProvenanceBuilder::default), ..self }
    }

    /// Reads until there is something to emit.
    ///
    /// **Cancel safety**: a dropped call loses nothing, because it only waits for the next block.
    pub async fn advance(&mut self, rows_max: usize) -> Result<SplitOutput> {
        let is_finished = self.read(rows_max).await?;
        if is_finished {
            self.row_warnings().iter().for_each(|warning| self.warn(warning));
        }
        let end = self.resume_point_here();
        let begin = std::mem::replace(&mut self.resume_point, end.clone());
        self.bad_bytes = 0;
        Ok(SplitOutput {
            rows: self.take_rows()?,
            provenance: self.provenance.as_mut().map(ProvenanceBuilder::take),
            bad: std::mem::take(&mut self.bad),
            bad_starts: std::mem::take(&mut self.bad_starts),
            begin,
            end,
            is_finished,
        })
    }

    /// Decodes until a batch is full, many records are bad, or the split ends. Returns whether it has ended.
    ///
    /// **Cancel safety**: a dropped call loses nothing, because it only waits for the next block.
    async fn read(&mut self, rows_max: usize) -> Result<bool> {
        loop {
            while self.in_block.at < self.block.bytes.len() {
                let is_full = self.decode(rows_max)?;
                if is_full || self.has_many_bad() {
                    return Ok(false);
                }
            }
            if self.take_oversized() && self.has_many_bad() {
                // The text before the line is not that before the next one, so no check can be made of it.
                self.block.bytes.clear();
                self.in_block.at = 0;
                return Ok(false);
            }
            if let SplitDecoder::Csv(decoder) = &self.decoder
                && !self.block.bytes.is_empty()
            {
                self.has_totals = ends_with_totals(&self.block.bytes, decoder.syntax());
            }
            // The whole block is decoded, so a dropped call loses only its memory.
            let used = std::mem::take(&mut self.block.bytes);
            let Some(block) = self.blocks.next(used).await? else { return Ok(true) };
            self.block = block;
            self.in_block.at = 0;
            self.begin_block()?;
        }
    }

    fn warn(&self, warning: &str) {
        tracing::warn!("'{}': {warning}", self.piece.path);
    }

    /// Warnings of rows that a spreadsheet may have added. They are kept, because they may be data as well.
    pub(crate) fn row_warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        let SplitDecoder::Csv(decoder) = &self.decoder else { return warnings };
        if self.warns_of_empty_rows && decoder.empty_rows() > 0 {
            warnings.push(format!(
                "rows with nothing but delimiters were read as data, {} in all: set 'empty_rows: skip' to \
                 leave them out, or 'empty_rows: keep' (in SQL, 'weir.empty_rows')",
                decoder.empty_rows()
            ));
        }
        if self.has_totals && self.piece.end.is_none() {
            let cure = "delete it, or filter it out";
            warnings.push(format!("the last row looks like totals, and was read as data: {cure}"));
        }
        warnings
    }

    fn has_many_bad(&self) -> bool {
        self.bad.len() >= BAD_TEXTS_MAX || self.bad_bytes >= BATCH_BYTES_MAX
    }

    /// Decodes records of the block. Returns whether the rows should be taken.
    fn decode(&mut self, rows_max: usize) -> Result<bool> {
        let (mut bad, from) = (Vec::new(), self.block.offset + self.in_block.at as u64);
        let decoder = self.decoder.get();
        let before = decoder.rows();
        let is_counted = self.counted_rows > 0;
        let is_known = is_counted || from < self.restored.known_until();
        let is_single = is_known || self.has_row_ends || self.provenance.is_some();
        let (wanted, began) = (if is_single { before + 1 } else { rows_max }, self.in_block);
        if let Err(error) =
            decoder.decode(&self.block.bytes, &mut self.in_block, wanted.min(rows_max), &mut bad)
        {
            return Err(self.with_file_and_line(error));
        }
        let is_full = decoder.rows() >= rows_max || decoder.is_large();
        let new_rows = decoder.rows() - before;
        let end = self.block.offset + self.in_block.at as u64;
        self.decoded_until = end;
        if self.has_row_ends {
            self.row_ends.extend(std::iter::repeat_n(end, new_rows));
        }
        // Rows are those of the last record, wherever single ones matter.
        let last_array = decoder.arrays().last().filter(|_| is_single).cloned();
        if let Some(array) = last_array.as_ref().filter(|array| !array.rows.is_empty()) {
            self.note_items(array, is_known);
        } else {
            let after_bad = bad.last().map(|text| text.position.at + text.len.max(1));
            let after_others = after_bad.max(last_array.map(|array| array.place.end));
            // Blank lines may come before the record.
            let start = after_others.map_or(from, |at| self.block.offset + at as u64);
            let is_new = !is_known || !(is_counted || self.restored.has(start.min(end), end));
            self.counted_rows = self.counted_rows.saturating_sub(new_rows as u64);
            if is_known {
                self.are_new.extend(std::iter::repeat_n(is_new, new_rows));
            }
            if is_new && new_rows > 0 {
                self.note_provenance(began, bad.last(), new_rows);
            }
        }
        for text in bad {
            let start = self.block.offset + text.position.at as u64;
            if !self.restored.has_bad(start) && !self.is_in_bad_array(&text) {
                let record = self.bad_record(&text);
                self.push_bad(record, start);
                self.bad_bytes += text.len;
            }
        }
        Ok(is_full)
    }

    /// Names the record at which the decoder has stopped.
    fn with_file_and_line(&self, mut error: OperatorError) -> OperatorError {
        let offset = self.block.offset + self.in_block.at as u64;
        let record = self.bad_at(error.code, &error.message, (self.in_block.lines, offset), String::new());
        error.message = format!("'{}', {}", self.piece.path, record.message);
        error
    }

    /// Whether a bad item is of an array that was emitted as one bad record before the job was restored.
    fn is_in_bad_array(&mut self, text: &BadText) -> bool {
        let arrays = self.decoder.get().arrays();
        let array = arrays.get(arrays.partition_point(|array| array.place.end <= text.position.at));
        let start = array.map(|array| array.place.start).filter(|start| *start <= text.position.at);
        start.is_some_and(|start| self.restored.has_bad(self.block.offset + start as u64))
    }

    /// Notes the rows of the array that was decoded last. Each has its own item as its record.
    fn note_items(&mut self, array: &DecodedArray, is_known: bool) {
        let offset_of = |at: usize| self.block.offset + at as u64;
        let was_emitted = self.restored.has_bad(offset_of(array.place.start));
        let mut items = EqualItems::default();
        for item in &array.rows {
            let is_new = !was_emitted && !self.restored.has_bad(offset_of(item.start));
            if is_known {
                self.are_new.push(is_new);
            }
            if let Some(provenance) = self.provenance.as_mut().filter(|_| is_new || !is_known) {
                let position =
                    if self.piece.start == 0 { self.in_block.lines } else { offset_of(item.start) };
                let original = Some(&self.block.bytes[item.clone()]);
                let record = SourceRecord { source: &self.piece.path, position: position as i64, original };
                items.push(provenance, record, item.start - array.place.start);
            }
        }
    }

    /// Notes the record that was decoded last, for each of its rows. Between `began` and it there are only
    /// blank lines and records without rows.
    fn note_provenance(&mut self, began: DecodePosition, last_bad: Option<&BadText>, rows: usize) {
        let Some(provenance) = &mut self.provenance else { return };
        let bytes = &self.block.bytes[..self.in_block.at];
        let mut start = last_bad.map_or(began.at, |bad| bad.position.at + bad.len).min(bytes.len());
        let (mut number, mut original) = (self.in_block.lines, None);
        if self.has_text {
            let text = bytes[start..].strip_suffix(b"\n").unwrap_or(&bytes[start..]);
            let skipped = match self.framing {
                Framing::QuotedCsv(syntax) => syntax.before_record(text),
                Framing::JsonValues => before_value(text),
                _ => memchr::memrchr(b'\n', text).map_or(0, |line_end| line_end + 1),
            };
            start += skipped;
            number =
                began.lines + 1 + bytes[began.at..start].iter().filter(|byte| **byte == b'\n').count() as u64;
            original = Some(text[skipped..].strip_suffix(b"\r").unwrap_or(&text[skipped..]));
        }
        let position = if self.piece.start == 0 { number } else { self.block.offset + start as u64 };
        let placed = place_within_line(&self.block, start, self.framing);
        let placed = placed.map(|place| with_place(&self.piece.path, place));
        let source = placed.as_deref().unwrap_or(&self.piece.path);
        let record = SourceRecord { source, position: position as i64, original };
        (0..rows).for_each(|_| provenance.push(Some(record)));
    }

    fn push_bad(&mut self, bad: BadRecord, start: u64) {
        self.bad.push(bad);
        self.bad_starts.push(start);
    }

    /// Takes the rows that were not emitted before the job was restored, and where their records end if that
    /// has to be known.
    fn take_rows(&mut self) -> Result<Option<(RecordBatch, Vec<u64>)>> {
        let decoder = self.decoder.get();
        if decoder.rows() == 0 {
            return Ok(None);
        }
        let mut rows = decoder.take()?;
        let (mut ends, mut are_new) = (std::mem::take(&mut self.row_ends), std::mem::take(&mut self.are_new));
        if are_new.contains(&false) {
            are_new.resize(rows.num_rows(), true);
            let mut each = are_new.iter();
            ends.retain(|_| each.next().is_none_or(|is_new| *is_new));
            rows = filter_record_batch(&rows, &are_new.into())?;
        }
        Ok((rows.num_rows() > 0).then_some((rows, ends)))
    }

    fn begin_block(&mut self) -> Result<()> {
        if std::mem::take(&mut self.is_unread) {
            self.check_beginning()?;
        }
        if self.block.offset == 0 && !self.has_any_bytes {
            if let Some((what, cure)) = signature::of_no_text(&self.block.bytes) {
                let message = format!("'{}' is {what}, not text in UTF-8: {cure}", self.piece.path);
                return Err(OperatorError::user("file-no-text", message));
            }
            if self.block.bytes.starts_with(BYTE_ORDER_MARK) {
                self.in_block.at = BYTE_ORDER_MARK.len();
            }
        }
        if let Some(layout) = self.block.layout.take() {
            self.set_layout(layout);
        }
        if self.expects_header {
            self.read_header()?;
        }
        if let SplitDecoder::Csv(decoder) = &mut self.decoder
            && let Some(sample) = self.sample.take_if(|_| !self.expects_header)
        {
            decoder.learn_notations(&sample);
        }
        Ok(())
    }

    fn set_layout(&mut self, layout: Layout) {
        // Only the first reader of a file says it.
        if self.block.offset == 0 {
            layout.warnings.iter().for_each(|warning| self.warn(warning));
        }
        match (&mut self.decoder, layout.dialect) {
            (SplitDecoder::Csv(decoder), Some(dialect)) => {
                decoder.set_syntax(dialect.syntax);
                if let Framing::QuotedCsv(syntax) = &mut self.framing {
                    *syntax = dialect.syntax;
                }
            }
            (SplitDecoder::Json(decoder), _) if layout.has_spread_values => {
                decoder.set_spread_values();
                self.framing = Framing::JsonValues;
            }
            _ => {}
        }
        (self.title_end, self.sample) = (layout.title_end, Some(layout.sample));
    }

    /// Finds the header after a title and blank lines, which people sometimes put before it. A file of blank
    /// lines has no header and no rows.
    fn read_header(&mut self) -> Result<()> {
        #[cfg(feature = "schemas")]
        if let SplitDecoder::Avro(decoder) = &mut self.decoder {
            let front = self.block.header.take();
            let length = decoder.set_schema(front.as_deref().unwrap_or(&self.block.bytes));
            let cure = "raise 'max_line_bytes'";
            let length = length.ok_or_else(|| {
                let message = format!("the schema of '{}' is too long: {cure}", self.piece.path);
                OperatorError::user("file-header", message)
            })?;
            self.in_block.at += if front.is_none() { length } else { 0 };
            self.expects_header = false;
            return Ok(());
        }
        let SplitDecoder::Csv(decoder) = &mut self.decoder else { return Ok(()) };
        let wrong =
            |reason: String| OperatorError::user("file-header", format!("'{}': {reason}", self.piece.path));
        let mut header_end = |text: &[u8]| match &self.skipped_header {
            Some(options) => Ok(options.record_end(text).unwrap_or(text.len())),
            None => decoder.set_header(text),
        };
        if let Some(front) = self.block.header.take() {
            let mark = if front.starts_with(BYTE_ORDER_MARK) { BYTE_ORDER_MARK.len() } else { 0 };
            let mark = mark.max(self.title_end as usize);
            let (blank, _) = blank_lines(&front[mark..]);
            if mark + blank == front.len() {
                // The beginning of the file is blank, so the header is in this split.
                return self.read_header();
            }
            let end = mark + blank + header_end(&front[mark + blank..]).map_err(wrong)?;
            // If many lines are blank, the split starts before the header.
            let left = (end as u64).saturating_sub(self.block.offset);
            self.in_block.at = self.in_block.at.max(left.min(self.block.bytes.len() as u64) as usize);
        } else {
            let title = self.title_end.saturating_sub(self.block.offset).min(self.block.bytes.len() as u64);
            self.in_block.at = self.in_block.at.max(title as usize);
            self.in_block.lines +=
                memchr::memchr_iter(b'\n', &self.block.bytes[..title as usize]).count() as u64;
            let (blank, lines) = blank_lines(&self.block.bytes[self.in_block.at..]);
            self.in_block.at += blank;
            self.in_block.lines += lines;
            if self.in_block.at == self.block.bytes.len() && self.block.oversized.is_none() {
                return Ok(());
            }
            self.in_block.at += header_end(&self.block.bytes[self.in_block.at..]).map_err(wrong)?;
            self.in_block.lines += 1;
        }
        self.expects_header = false;
        Ok(())
    }

    /// Checks the first block: a split that is read from its beginning again must begin with the same bytes.
    fn check_beginning(&mut self) -> Result<()> {
        self.resume_point.size_bytes = self.block.size_bytes;
        self.resume_point.encoding = self.block.encoding;
        if self.resume_point.offset.is_some() {
            return Ok(());
        }
        let bytes = &self.block.bytes;
        let front = |len: usize| &bytes[..len.min(bytes.len())];
        if self.resume_point.check.is_some_and(|check| !check.holds(front(check.len as usize))) {
            return Err(file_changed(&self.piece.path, "its beginning has changed"));
        }
        self.resume_point.check = self.resume_point.check.or_else(|| ContentCheck::of(front(CHECK_BYTES)));
        Ok(())
    }

    /// The resume point after the records that are decoded.
    fn resume_point_here(&self) -> ResumePoint {
        let at = self.in_block.at;
        let seen = self.block.bytes.get(at.saturating_sub(CHECK_BYTES)..at);
        ResumePoint {
            offset: Some(self.decoded_until),
            lines: self.in_block.lines,
            size_bytes: self.resume_point.size_bytes,
            encoding: self.resume_point.encoding,
            check: seen.and_then(ContentCheck::of),
            counted_rows: self.counted_rows,
        }
    }

    /// Builds a bad record. It has a line number, or an offset if the split starts in the middle of the file.
    fn bad_record(&self, text: &BadText) -> BadRecord {
        let bytes = &self.block.bytes[text.position.at..text.position.at + text.len];
        let offset = self.block.offset + text.position.at as u64;
        let original = match text.code {
            CODE_TOO_LONG => BadRecord::beginning_text(bytes, bytes.len() as u64),
            _ => BadRecord::original_text(bytes),
        };
        // The formats see only the transcoded text, and so name the wrong encoding.
        let message = match self.block.encoding.filter(|_| bytes.contains(&MALFORMED)) {
            Some(encoding) => &text.message.replace("not UTF-8", &format!("not {}", encoding.name())),
            None => &text.message,
        };
        let reason = match place_within_line(&self.block, text.position.at, self.framing) {
            Some(place) => &reason_with_place(message, place),
            None if offset == 0 && text.code == CODE_PROTOBUF => &format!("{message}: {NEEDS_LENGTH}"),
            None => message,
        };
        self.bad_at(text.code, reason, (text.position.lines, offset), original)
    }

    fn bad_at(
        &self,
        code: &'static str,
        reason: &str,
        (lines, offset): (u64, u64),
        original: String,
    ) -> BadRecord {
        let (position, message) = if self.piece.start == 0 {
            let record = if self.has_text { "line" } else { "record" };
            (lines + 1, format!("{record} {}: {reason}", lines + 1))
        } else {
            (offset, format!("line at byte offset {offset}: {reason}"))
        };
        BadRecord {
            code,
            message,
            source: Some(self.piece.path.clone()),
            position: Some(position as i64),
            original: Some(original),
            refused: None,
        }
    }

    /// Returns whether there was such a line.
    fn take_oversized(&mut self) -> bool {
        let Some(line) = self.block.oversized.take() else { return false };
        if !self.restored.has_bad(line.offset) {
            self.push_oversized(&line);
            self.bad_bytes += line.beginning.len();
        }
        self.in_block.lines += 1;
        self.decoded_until = line.end;
        true
    }

    /// Builds the same bad record as for a line that fits into a block and is too long for the decoder.
    fn push_oversized(&mut self, line: &OversizedLine) {
        let (mut beginning, mut len) = (line.beginning.as_slice(), line.len);
        if line.is_crlf && matches!(self.decoder, SplitDecoder::Csv(_) | SplitDecoder::Raw(_)) {
            len -= 1;
            beginning = &beginning[..beginning.len().min(len as usize)];
        }
        let original = BadRecord::beginning_text(beginning, len);
        let reason = too_long(len, self.line_bytes_max);
        let bad = self.bad_at(CODE_TOO_LONG, &reason, (self.in_block.lines, line.offset), original);
        self.push_bad(bad, line.offset);
    }
}

#[cfg(test)]
mod tests {
    use weir_formats::json::values::last_value_end;

    use super::*;

    /// A restored reader cuts other blocks, and a letter that it writes again must be the same.
    #[test]
    fn place_of_a_record_does_not_depend_on_where_its_block_begins() {
        for (gap, has_place) in [(",\n ", false), ("\n, ", false), (", ", true)] {
            let first = r#"[{"n":0}"#;
            let file = format!(r#"{first}{gap}{{"n":0}}]"#).into_bytes();
            let second = first.len() + gap.len();
            for read in first.len()..second + 3 {
                let cut = last_value_end(&file[..read]).unwrap();
                let block =
                    TextBlock { bytes: file[cut..].to_vec(), offset: cut as u64, ..TextBlock::default() };
                let place = place_within_line(&block, second - cut, Framing::JsonValues);
                assert_eq!(place, has_place.then_some(second), "{gap:?}, {read} bytes");
            }
        }
    }
}
