//! The body of a request: JSON by a template (pure). The setting `body` is any tree of values; `{column}`
//! in its texts stands for a value of the row. A text that is only `{column}` becomes the value with its
//! type, and inside a longer text the value is text. `{{` is a brace, and `{idempotency_key}` the key of
//! the request.
//!
//! Without the setting, the body is the row as one object.

use arrow_array::RecordBatch;
use arrow_schema::{ArrowError, Schema};
use weir_connector_api::json_rows::{write_quoted, write_value};
use weir_connector_api::text::{TextColumn, TimeStyle, write_float};
use weir_core::Value;
use weir_core::batch::CHANGE_COLUMN;
use weir_core::settings::nearest;

use crate::secrets::{MARK, TextPart, parts};

/// Stands for the idempotency key, unless the input has a column of this name.
const KEY: &str = "idempotency_key";

/// A problem of a template: where it is, and what is wrong.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TemplateProblem {
    /// The path below `body`, like `.payload.summary`.
    pub path: String,
    /// What is wrong.
    pub reason: String,
    /// A column that was probably meant.
    pub nearest: Option<String>,
}

/// A piece of a body.
#[derive(Clone, Debug, PartialEq)]
enum BodyPart {
    /// JSON that is the same in each.
    Fixed(Vec<u8>),
    /// The value of a column.
    Column(usize),
    /// The value of a column as a part of a text.
    InText(usize),
    /// The idempotency key as a part of a text.
    Key,
}

/// A template that fits the input.
#[derive(Clone, Debug, PartialEq)]
pub struct Template(Vec<BodyPart>);

/// Puts a template together.
struct Reader<'s> {
    input: &'s Schema,
    path: String,
    parts: Vec<BodyPart>,
    problems: Vec<TemplateProblem>,
}

impl Template {
    /// Reads the setting `body`.
    ///
    /// **Errors**: all problems.
    pub fn read(body: Option<&Value>, input: &Schema) -> Result<Template, Vec<TemplateProblem>> {
        let (parts, problems) = (Vec::new(), Vec::new());
        let mut reader = Reader { input, path: String::new(), parts, problems };
        match body {
            Some(body) => reader.value(body),
            None => reader.row(),
        }
        if reader.problems.is_empty() { Ok(Template(reader.parts)) } else { Err(reader.problems) }
    }

    /// The parts that are the same in each body. Every reference to a secret is in one of them.
    pub fn fixed(&self) -> impl Iterator<Item = &[u8]> {
        self.0.iter().filter_map(|part| match part {
            BodyPart::Fixed(json) => Some(json.as_slice()),
            _ => None,
        })
    }

    /// Prepares the columns of a batch.
    ///
    /// **Errors**: a type that cannot be written, which was checked before.
    pub fn columns(rows: &RecordBatch) -> Result<Vec<TextColumn>, ArrowError> {
        rows.columns().iter().map(TextColumn::new).collect()
    }

    /// The body for one row. References to secrets stand between marks.
    pub fn body(&self, columns: &[TextColumn], row: usize, key: &str) -> Vec<u8> {
        let (mut body, mut text) = (Vec::new(), Vec::new());
        for part in &self.0 {
            match part {
                BodyPart::Fixed(json) => body.extend_from_slice(json),
                BodyPart::Column(column) => write_value(&columns[*column], row, &mut body),
                BodyPart::InText(column) => {
                    text.clear();
                    columns[*column].write(row, TimeStyle::Rfc3339, &mut text);
                    write_in_text(&String::from_utf8_lossy(&text), &mut body);
                }
                BodyPart::Key => write_in_text(key, &mut body),
            }
        }
        body
    }
}

/// Appends a part of a JSON string.
fn write_in_text(text: &str, out: &mut Vec<u8>) {
    let mut quoted = Vec::with_capacity(text.len() + 2);
    write_quoted(text, &mut quoted);
    out.extend_from_slice(&quoted[1..quoted.len() - 1]);
}

impl Reader<'_> {
    fn fixed(&mut self, json: &[u8]) {
        match self.parts.last_mut() {
            Some(BodyPart::Fixed(before)) => before.extend_from_slice(json),
            _ => self.parts.push(BodyPart::Fixed(json.to_vec())),
        }
    }

    fn problem(&mut self, reason: String, nearest: Option<String>) {
        self.problems.push(TemplateProblem { path: self.path.clone(), reason, nearest });
    }

    fn value(&mut self, value: &Value) {
        match value {
            Value::Null => self.fixed(b"null"),
            Value::Bool(truth) => self.fixed(truth.to_string().as_bytes()),
            Value::Integer(number) => self.fixed(number.to_string().as_bytes()),
            Value::Float(number) => {
                let mut json = Vec::new();
                write_float(*number, &mut json);
                self.fixed(&json);
            }
            Value::Text(text) => self.text(text),
            Value::List(items) => {
                self.fixed(b"[");
                for (index, item) in items.iter().enumerate() {
                    if index > 0 {
                        self.fixed(b",");
                    }
                    self.below(&format!("[{index}]"), item);
                }
                self.fixed(b"]");
            }
            Value::Map(fields) => {
                self.fixed(b"{");
                for (index, (name, field)) in fields.iter().enumerate() {
                    if index > 0 {
                        self.fixed(b",");
                    }
                    self.name(name);
                    self.below(&format!(".{name}"), field);
                }
                self.fixed(b"}");
            }
        }
    }

    fn name(&mut self, name: &str) {
        let mut quoted = Vec::new();
        write_quoted(name, &mut quoted);
        quoted.push(b':');
        self.fixed(&quoted);
    }

    fn below(&mut self, step: &str, value: &Value) {
        let length = self.path.len();
        self.path.push_str(step);
        self.value(value);
        self.path.truncate(length);
    }

    fn row(&mut self) {
        let fields = self.input.fields().iter().enumerate();
        let visible = fields.filter(|(_, field)| field.name() != CHANGE_COLUMN);
        for (index, (column, field)) in visible.enumerate() {
            self.fixed(if index == 0 { b"{" } else { b"," });
            self.name(field.name());
            self.parts.push(BodyPart::Column(column));
        }
        self.fixed(b"}");
    }

    fn text(&mut self, text: &str) {
        let whole = text.strip_prefix('{').and_then(|rest| rest.strip_suffix('}'));
        if let Some(name) = whole.filter(|name| !name.contains(['{', '}'])) {
            match self.column(name) {
                Some(BodyPart::InText(column)) => self.parts.push(BodyPart::Column(column)),
                Some(key) => {
                    self.fixed(b"\"");
                    self.parts.push(key);
                    self.fixed(b"\"");
                }
                None => {}
            }
            return;
        }
        let parts = match parts(text) {
            Ok(parts) => parts,
            Err(reason) => return self.problem(reason, None),
        };
        self.fixed(b"\"");
        for part in parts {
            match part {
                TextPart::Plain(text) => self.plain(text),
                TextPart::Secret(reference) => self.fixed(&[&[MARK], reference.as_bytes(), &[MARK]].concat()),
            }
        }
        self.fixed(b"\"");
    }

    /// A text without references.
    fn plain(&mut self, text: &str) {
        let mut rest = text;
        while let Some((before, after)) = rest.split_once('{') {
            self.literal(before);
            if let Some(after) = after.strip_prefix('{') {
                self.literal("{");
                rest = after;
                continue;
            }
            let Some((name, after)) = after.split_once('}') else {
                return self.problem("a brace is not closed: write '{{' for a brace".to_owned(), None);
            };
            let column = self.column(name);
            self.parts.extend(column);
            rest = after;
        }
        self.literal(rest);
    }

    fn literal(&mut self, text: &str) {
        let mut json = Vec::new();
        write_in_text(text, &mut json);
        self.fixed(&json);
    }

    fn column(&mut self, name: &str) -> Option<BodyPart> {
        if let Ok(column) = self.input.index_of(name) {
            return Some(BodyPart::InText(column));
        }
        if name == KEY {
            return Some(BodyPart::Key);
        }
        let known = self.input.fields().iter().map(|field| field.name().as_str()).chain([KEY]);
        let near = nearest(name, known);
        self.problem(format!("there is no column '{name}'; write '{{{{' for a brace"), near);
        None
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow_array::{ArrayRef, Float64Array, Int64Array, StringArray};
    use arrow_schema::{DataType, Field};

    use super::*;
    use crate::secrets::shown;

    fn input() -> RecordBatch {
        let schema = Schema::new(vec![
            Field::new("id", DataType::Utf8, true),
            Field::new("late", DataType::Int64, true),
            Field::new("km", DataType::Float64, true),
        ]);
        let columns: Vec<ArrayRef> = vec![
            Arc::new(StringArray::from(vec![Some("a\"b"), Some("${env:HOME}"), None])),
            Arc::new(Int64Array::from(vec![Some(42), None, Some(0)])),
            Arc::new(Float64Array::from(vec![1.5, f64::NAN, 1e300])),
        ];
        RecordBatch::try_new(Arc::new(schema), columns).expect("fits")
    }

    fn bodies(template: Option<&Value>) -> Vec<String> {
        let (rows, key) = (input(), "k-1");
        let template = Template::read(template, &rows.schema()).expect("fits the input");
        let columns = Template::columns(&rows).expect("have texts");
        let body = |row| String::from_utf8(shown(&template.body(&columns, row, key))).expect("text");
        let bodies: Vec<String> = (0..rows.num_rows()).map(body).collect();
        for body in &bodies {
            serde_json::from_str::<serde_json::Value>(body).expect(body);
        }
        bodies
    }

    #[test]
    fn columns_are_values_alone_and_text_within_texts() {
        let template = Value::from([
            ("routing_key", "${file:/run/pd}".into()),
            ("dedup", "{idempotency_key}".into()),
            ("number", "{late}".into()),
            ("text", "{id} is {late} min late {{x}".into()),
            ("list", Value::List(vec!["{km}".into(), true.into(), Value::Float(0.5), Value::Null])),
        ]);
        expect_test::expect![[r#"
            {"dedup":"k-1","list":[1.5,true,0.5,null],"number":42,"routing_key":"${file:/run/pd}","text":"a\"b is 42 min late {x}"}
            {"dedup":"k-1","list":["NaN",true,0.5,null],"number":null,"routing_key":"${file:/run/pd}","text":"${env:HOME} is null min late {x}"}
            {"dedup":"k-1","list":[1e300,true,0.5,null],"number":0,"routing_key":"${file:/run/pd}","text":"null is 0 min late {x}"}"#]]
        .assert_eq(&bodies(Some(&template)).join("\n"));
    }

    #[test]
    fn without_a_template_the_body_is_the_row() {
        assert_eq!(bodies(None)[0], r#"{"id":"a\"b","late":42,"km":1.5}"#);
        assert_eq!(bodies(Some(&"{id}".into()))[2], "null");
    }

    #[test]
    fn all_problems_come_out_with_their_places() {
        let inner = Value::from([("b", "{lat}".into()), ("c", "x {".into())]);
        let template = Value::from([("a", Value::List(vec![inner])), ("d", "${secret}".into())]);
        let problems = Template::read(Some(&template), &input().schema()).expect_err("it does not fit");
        let problems = problems.iter().map(|TemplateProblem { path, reason, nearest }| {
            format!("{path}: {reason} {}", nearest.as_deref().unwrap_or(""))
        });
        expect_test::expect![[r#"
            .a[0].b: there is no column 'lat'; write '{{' for a brace late
            .a[0].c: a brace is not closed: write '{{' for a brace 
            .d: '${secret}' is no secret: write ${env:NAME} or ${file:PATH} "#]]
        .assert_eq(&problems.collect::<Vec<_>>().join("\n"));
    }
}
