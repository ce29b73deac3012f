//! Words of command templates: `truck:{truck_id}` is text with columns in it. `command` gives them a meaning,
//! `render` fills them in.
//!
//! ```text
//! PUBLISH late "truck {truck_id} is late"     quotes hold words together
//! SET truck:{truck_id} {*}                    {*} is the whole row as JSON
//! ZADD seen {event_time:ms} {truck_id}        :ms is a time as milliseconds since 1970
//! SET {id:java} {*:java}                      :java is the text that Flink's connectors store
//! SET a {{not a column}}                      doubled braces are braces
//! ```

use arrow_array::RecordBatch;
use arrow_schema::{DataType, Schema};
use weir_connector_api::text::{TextColumn, TimeStyle, can_write};
use weir_core::batch::CHANGE_COLUMN;
use weir_core::settings::nearest;

use crate::java;

/// What is wrong with a template: a sentence, and the name that was probably meant.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TemplateError(pub String, pub Option<String>);

impl From<&str> for TemplateError {
    fn from(reason: &str) -> Self {
        TemplateError(reason.to_owned(), None)
    }
}

impl From<String> for TemplateError {
    fn from(reason: String) -> Self {
        TemplateError(reason, None)
    }
}

/// A part of a word.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Part {
    /// Text as it is.
    Text(String),
    /// The value of a column, by its index in the input.
    Column(usize, TimeStyle),
    /// The whole row as JSON.
    Row,
    /// The value of a column as Flink's connectors store it. A null is the empty text.
    Java(usize),
    /// The same for these columns, with separators between them. A null is `null`.
    JavaRow(Vec<usize>),
}

impl Part {
    /// The columns that it names.
    pub fn columns(&self) -> &[usize] {
        match self {
            Part::Column(index, _) | Part::Java(index) => std::slice::from_ref(index),
            Part::JavaRow(indexes) => indexes,
            Part::Text(_) | Part::Row => &[],
        }
    }

    /// Its text, unless that depends on the row.
    pub fn text(&self) -> Option<&str> {
        if let Part::Text(text) = self { Some(text) } else { None }
    }
}

/// One word of a command: its parts, one after the other.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Word(pub Vec<Part>);

impl Word {
    /// The text of a word without columns.
    pub fn text(&self) -> Option<&str> {
        match self.0.as_slice() {
            [] => Some(""),
            [Part::Text(text)] => Some(text),
            _ => None,
        }
    }

    /// The columns of the word.
    pub fn columns(&self) -> impl Iterator<Item = usize> {
        self.0.iter().flat_map(Part::columns).copied()
    }

    /// Whether every value is a number that Redis reads.
    pub fn is_number(&self, input: &Schema) -> bool {
        match self.0.as_slice() {
            [Part::Text(text)] => text.parse::<f64>().is_ok_and(f64::is_finite),
            [Part::Column(index, style)] => match input.field(*index).data_type() {
                DataType::Timestamp(_, _) => *style == TimeStyle::EpochMillis,
                other => other.is_numeric(),
            },
            _ => false,
        }
    }

    /// Whether a null in a row leaves the word without a text.
    pub fn is_null(&self, rows: &RowTexts, row: usize) -> bool {
        self.0.iter().any(|part| matches!(part, Part::Column(index, _) if rows.filled(*index, row).is_none()))
    }

    /// The word for one row in which it is not null.
    pub fn to_bytes(&self, rows: &RowTexts, row: usize) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.write(rows, row, &mut bytes);
        bytes
    }

    /// Appends the word for one row in which it is not null.
    pub fn write(&self, rows: &RowTexts, row: usize, out: &mut Vec<u8>) {
        for part in &self.0 {
            match part {
                Part::Text(text) => out.extend_from_slice(text.as_bytes()),
                Part::Column(index, style) => match &rows.columns[*index] {
                    Some(TextColumn::Bytes(bytes)) => out.extend_from_slice(bytes.value(row)),
                    Some(column) => column.write(row, *style, out),
                    None => {}
                },
                Part::Row => out.extend_from_slice(rows.json_of(row)),
                Part::Java(index) => {
                    if let Some(column) = rows.filled(*index, row) {
                        java::write(column, row, out);
                    }
                }
                Part::JavaRow(indexes) => {
                    for (at, column) in indexes.iter().flat_map(|index| &rows.columns[*index]).enumerate() {
                        out.extend((at > 0).then_some(java::SEPARATOR as u8));
                        java::write(column, row, out);
                    }
                }
            }
        }
    }
}

/// A batch whose values can be written as text.
pub struct RowTexts {
    /// By their index in the input; only those that templates name.
    columns: Vec<Option<TextColumn>>,
    /// Rows as JSON lines, with the end of each.
    json: (Vec<u8>, Vec<usize>),
}

impl RowTexts {
    /// Prepares the columns in `used`. `json` has the rows as JSON lines; empty if no template names `{*}`.
    ///
    /// **Errors**: internal; types were checked when the job was submitted.
    pub fn new(rows: &RecordBatch, used: &[usize], json: Vec<u8>) -> weir_connector_api::Result<RowTexts> {
        let mut columns: Vec<Option<TextColumn>> = (0..rows.num_columns()).map(|_| None).collect();
        for index in used {
            columns[*index] = Some(TextColumn::new(rows.column(*index))?);
        }
        let ends = memchr::memchr_iter(b'\n', &json).collect();
        Ok(RowTexts { columns, json: (json, ends) })
    }

    /// A column, unless it is null in this row.
    fn filled(&self, index: usize, row: usize) -> Option<&TextColumn> {
        self.columns[index].as_ref().filter(|column| !column.is_null(row))
    }

    fn json_of(&self, row: usize) -> &[u8] {
        let (lines, ends) = &self.json;
        let start = if row == 0 { 0 } else { ends[row - 1] + 1 };
        &lines[start..ends[row]]
    }
}

/// Splits a template into words and finds their columns.
///
/// **Errors**: what is wrong, with the nearest right name.
pub fn read_words(template: &str, input: &Schema) -> Result<Vec<Word>, TemplateError> {
    let (mut words, mut word, mut text) = (Vec::new(), None::<Word>, String::new());
    let (mut quote, mut chars) = (None, template.chars().peekable());
    let end_text = |word: &mut Word, text: &mut String| {
        if !text.is_empty() {
            word.0.push(Part::Text(std::mem::take(text)));
        }
    };
    while let Some(mark) = chars.next() {
        match mark {
            mark if quote == Some(mark) => quote = None,
            '"' | '\'' if quote.is_none() => {
                quote = Some(mark);
                word.get_or_insert_default();
            }
            mark if mark.is_whitespace() && quote.is_none() => {
                if let Some(mut ended) = word.take() {
                    end_text(&mut ended, &mut text);
                    words.push(ended);
                }
            }
            '{' | '}' if chars.peek() == Some(&mark) => {
                chars.next();
                word.get_or_insert_default();
                text.push(mark);
            }
            '{' => {
                let mut name = String::new();
                loop {
                    match chars.next() {
                        Some('}') => break,
                        Some(mark) => name.push(mark),
                        None => return Err(format!("the column '{{{name}' has no '}}' after it").into()),
                    }
                }
                let word = word.get_or_insert_default();
                end_text(word, &mut text);
                word.0.push(read_column(&name, input)?);
            }
            '}' => return Err("a '}' has no '{' before it: '}}' stands for a brace".into()),
            mark => {
                word.get_or_insert_default();
                text.push(mark);
            }
        }
    }
    if let Some(quote) = quote {
        return Err(format!("the quote {quote} has no end").into());
    }
    if let Some(mut ended) = word {
        end_text(&mut ended, &mut text);
        words.push(ended);
    }
    Ok(words)
}

fn read_column(text: &str, input: &Schema) -> Result<Part, TemplateError> {
    if text == "*" {
        return Ok(Part::Row);
    }
    if let Some(name) = text.strip_suffix(":java") {
        return read_java(name, input);
    }
    let (name, style) = match text.strip_suffix(":ms") {
        Some(name) => (name, TimeStyle::EpochMillis),
        None => (text, TimeStyle::Rfc3339),
    };
    let Some((index, field)) =
        input.column_with_name(name).filter(|(_, field)| field.name() != CHANGE_COLUMN)
    else {
        let names = input.fields().iter().map(|field| field.name().as_str());
        let near = nearest(name, names.filter(|name| *name != CHANGE_COLUMN));
        return Err(TemplateError(format!("there is no column '{name}'"), near));
    };
    if !can_write(field.data_type()) {
        let type_name = weir_core::data_type::name(field.data_type());
        return Err(format!("column '{name}' of type {type_name} cannot be written as text").into());
    }
    if style == TimeStyle::EpochMillis && !matches!(field.data_type(), DataType::Timestamp(_, _)) {
        return Err(format!("':ms' is for times, and '{name}' is none").into());
    }
    Ok(Part::Column(index, style))
}

fn read_java(name: &str, input: &Schema) -> Result<Part, TemplateError> {
    let is_visible = |index: &usize| input.field(*index).name() != CHANGE_COLUMN;
    let part = match read_column(name, input)? {
        Part::Column(index, _) => Part::Java(index),
        _ => Part::JavaRow((0..input.fields().len()).filter(is_visible).collect()),
    };
    let mut fields = part.columns().iter().map(|index| input.field(*index));
    if let Some(field) = fields.find(|field| !java::has_text(field.data_type())) {
        let type_name = weir_core::data_type::name(field.data_type());
        return Err(format!("column '{}' of type {type_name} has no text for ':java'", field.name()).into());
    }
    Ok(part)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn input() -> std::sync::Arc<Schema> {
        weir_testkit::schema("truck_id STRING, lat DOUBLE, event_time TIMESTAMP")
    }

    #[test]
    fn templates_become_words() {
        let text = |text: &str| Part::Text(text.to_owned());
        let column = |index| Part::Column(index, TimeStyle::Rfc3339);
        for (template, expected) in [
            ("HSET truck:{truck_id}", vec![vec![text("HSET")], vec![text("truck:"), column(0)]]),
            (
                "  a  \"b {lat} c\" '' ",
                vec![vec![text("a")], vec![text("b "), column(1), text(" c")], vec![]],
            ),
            ("{{x}} {*}", vec![vec![text("{x}")], vec![Part::Row]]),
            ("{event_time:ms}", vec![vec![Part::Column(2, TimeStyle::EpochMillis)]]),
        ] {
            let words = read_words(template, &input()).expect("it is right");
            assert_eq!(words.into_iter().map(|word| word.0).collect::<Vec<_>>(), expected, "{template}");
        }
    }

    #[test]
    fn mistakes_are_named_with_the_nearest_column() {
        for (template, reason, near) in [
            ("a {truk_id}", "there is no column 'truk_id'", Some("truck_id")),
            ("a {lat:ms}", "':ms' is for times, and 'lat' is none", None),
            ("a \"b", "the quote \" has no end", None),
            ("a {lat", "the column '{lat' has no '}' after it", None),
            ("a b}", "a '}' has no '{' before it: '}}' stands for a brace", None),
        ] {
            let found = read_words(template, &input()).expect_err("it is wrong");
            assert_eq!(found, TemplateError(reason.to_owned(), near.map(str::to_owned)), "{template}");
        }
    }
}
