//! Finds how a file of CSV or JSON was saved, from its beginning (pure). `blocks.rs` asks before it cuts the
//! first block of a split, and `text.rs` tells the decoder. Every split of a file, and every restored reader,
//! looks at the same bytes and finds the same, so nothing of it is in a checkpoint.

use arrow_schema::{Schema, SchemaRef};
use weir_core::Settings;
use weir_formats::csv::{self, Dialect, Guesses};
use weir_formats::json::values;
use weir_formats::notation::Notation;

use crate::blocks::CHUNK_BYTES;
use crate::settings::Format;

/// Bytes of a file that are looked at. One read gives as many.
pub const FRONT_BYTES: usize = if cfg!(test) { CHUNK_BYTES } else { CHUNK_BYTES / 16 };

/// What text editors on Windows put before UTF-8.
pub const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

const PADDED: &str = "the header has a blank after each delimiter, so blanks around fields are dropped: set \
                      'padding: keep' if they are data, or 'padding: skip' (in SQL, 'weir.padding')";

/// What a job says, and leaves open, about how its files are written.
#[derive(Clone, Debug, Default)]
pub struct LayoutSettings {
    /// How values are spelled.
    pub notation: Notation,
    /// What it leaves to the header of each CSV file.
    pub guesses: Guesses,
    /// Whether it does not say what rows of bare delimiters are.
    pub warns_of_empty_rows: bool,
}

impl LayoutSettings {
    /// Reads the settings that a format has, after recording problems.
    pub fn read(settings: &Settings<'_>, format: &Format, schema: &Schema) -> LayoutSettings {
        match format {
            Format::Csv { .. } => LayoutSettings {
                notation: Notation::read(settings, "csv", schema),
                guesses: Guesses {
                    delimiter: !settings.has("delimiter"),
                    padding: !settings.has("delimiter") && !settings.has("padding"),
                },
                warns_of_empty_rows: !settings.has("empty_rows"),
            },
            Format::Json { .. } => {
                LayoutSettings { notation: Notation::read(settings, "json", schema), ..Default::default() }
            }
            _ => LayoutSettings::default(),
        }
    }
}

/// Finds the layout of the files of a source.
#[derive(Clone, Debug)]
pub struct Sniffer {
    /// Their format.
    pub format: Format,
    /// Their declared columns.
    pub schema: SchemaRef,
    /// What the job leaves to their headers.
    pub guesses: Guesses,
}

/// How one file is written.
#[derive(Debug, Default)]
pub struct Layout {
    /// Whether its lines end with carriage returns. Its readers see newlines in their place.
    pub has_returns: bool,
    /// Whether its records of JSON are not one per line. Its first split reads all of them then.
    pub has_spread_values: bool,
    /// Whether they are the items of an array, whose end shows that the file is whole.
    pub is_array: bool,
    /// Whether that array ends with the first line. Lines of objects may follow it as well as more arrays.
    pub has_array_line: bool,
    /// That of a CSV file with a header.
    pub dialect: Option<Dialect>,
    /// Offset after the title above the header; 0 if there is none.
    pub title_end: u64,
    /// The beginning of a CSV file, from its header or first record on.
    pub sample: Vec<u8>,
    /// What its user should know.
    pub warnings: Vec<String>,
}

/// Puts newlines in the place of carriage returns, so that offsets stay as they are.
pub fn replace_returns(bytes: &mut [u8]) {
    bytes.iter_mut().filter(|byte| **byte == b'\r').for_each(|byte| *byte = b'\n');
}

impl Sniffer {
    /// The layout of a file that begins with `front`.
    pub fn layout(&self, front: &[u8]) -> Layout {
        let front = &front[..front.len().min(FRONT_BYTES)];
        let mut text = front.strip_prefix(BYTE_ORDER_MARK).unwrap_or(front).to_vec();
        let has_returns = match &self.format {
            Format::Csv { has_header, options, .. } => {
                csv::has_return_line_ends(&text, options.syntax, *has_header)
            }
            _ => !text.contains(&b'\n') && text.windows(3).any(|bytes| bytes == b"}\r{"),
        };
        if has_returns {
            replace_returns(&mut text);
        }
        let mut layout = Layout { has_returns, ..Layout::default() };
        match &self.format {
            Format::Csv { has_header: true, options, .. } => {
                let dialect = Dialect::of(&text, &self.schema, options, self.guesses);
                layout.sample = text[dialect.title_bytes..].to_vec();
                if dialect.title_bytes > 0 {
                    layout.title_end = (front.len() - layout.sample.len()) as u64;
                    let lines = memchr::memchr_iter(b'\n', &text[..dialect.title_bytes]).count();
                    let lines = if lines == 1 { "1 line".to_owned() } else { format!("{lines} lines") };
                    layout.warnings.push(format!("skipped {lines} above the header"));
                }
                if dialect.syntax.is_padded && !options.syntax.is_padded {
                    layout.warnings.push(PADDED.to_owned());
                }
                layout.dialect = Some(dialect);
            }
            Format::Csv { options, .. } => {
                layout.warnings.extend(csv::begins_with_names(&text, &self.schema, options).then(|| {
                    "the first row has the names of the columns, and is read as data: if it is a header, set \
                     'header: true' (in SQL, 'weir.header' = 'true')"
                        .to_owned()
                }));
                layout.sample = text;
            }
            _ => {
                layout.has_spread_values = values::has_spread_values(&text, &self.schema)
                    || front.len() == FRONT_BYTES && values::begins_long_object(&text, &self.schema);
                layout.is_array = layout.has_spread_values && values::is_array(&text);
                let first_line = text.trim_ascii().split(|byte| *byte == b'\n').next().unwrap_or_default();
                layout.has_array_line = serde_json::from_slice::<Vec<serde_json::Value>>(first_line).is_ok();
                layout.warnings.extend(values::wrapped_records(&text, &self.schema).map(|name| {
                    format!(
                        "the objects in '{name}' have more of the columns than the first record, and are not \
                         read: if they are the rows, save them alone, or declare '{name}' and unnest it"
                    )
                }));
                layout.warnings.extend(values::misspelled_name(&text, &self.schema).map(|(column, name)| {
                    format!(
                        "the first record has '{name}' but no '{column}', so that column is null: names in \
                         JSON may differ only in case"
                    )
                }));
            }
        }
        layout
    }
}
