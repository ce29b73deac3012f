//! Settings and schemas of `python_process`, which runs a stage of a PyFlink program (pure). The settings of
//! the function belong to its provider.

use std::collections::BTreeMap;

use arrow_schema::{Field, Schema, SchemaRef};
use weir_core::batch::{CHANGE_COLUMN, event_time_index, event_time_type, with_event_time};
use weir_core::{OutputTag, Settings, Value, data_type};

use crate::PlannedOperator;
use crate::call::{FUNCTION, provider_of};
use crate::descriptor::columns;
use crate::process::SIDE_OUTPUTS_MAX;

/// The kind.
pub const PYTHON_PROCESS: &str = "python_process";
/// The input whose rows go to every subtask.
pub const BROADCAST_INPUT: usize = 1;
/// The column of an output that is its event time, if the first input has one.
pub const TIME_COLUMN: &str = "_time";
/// The column of a first input that counts its rows. Its hash spreads them over the subtasks.
pub const TURN_COLUMN: &str = "_turn";

/// What the versions of a key selector follow in the `outline` of a function.
pub const KEY_VERSIONS: &str = "; key versions: ";

/// Settings of `python_process`.
#[derive(Clone, Debug, PartialEq)]
pub struct PythonProcess {
    /// One column of bytes, or none for a stage without keyed state.
    pub key: Vec<String>,
    /// The settings of the function, with its `kind`.
    pub function: BTreeMap<String, Value>,
    /// The columns of the main output.
    pub output: Vec<Field>,
    /// The names and columns of the side outputs, in the order of [`OutputTag::Side`].
    pub side_outputs: Vec<(String, Vec<Field>)>,
}

impl PythonProcess {
    /// The settings of the function of a planned operator, if it is of this kind.
    pub fn function_of(operator: &PlannedOperator) -> Option<&BTreeMap<String, Value>> {
        operator.settings.get(FUNCTION).filter(|_| operator.kind == PYTHON_PROCESS)?.as_map()
    }

    /// Reads the settings, except those of the function.
    pub(crate) fn read(settings: &Settings<'_>) -> PythonProcess {
        let function = settings.get(FUNCTION).and_then(Value::as_map).cloned().unwrap_or_default();
        if provider_of(&function).is_empty() || !function.contains_key("factory") {
            settings.problem(FUNCTION, "expected a stage, like {kind: python, factory: module.create}");
        }
        let key = columns(settings, "key", false);
        if key.len() > 1 {
            settings.problem("key", "expected one column of the type BYTES");
        }
        let mut side_outputs: Vec<(String, Vec<Field>)> = Vec::new();
        for side in settings.nested_list("side_outputs") {
            let name = side.required_text("name");
            if name == "dead_letter" || side_outputs.iter().any(|(other, _)| *other == name) {
                side.problem("name", format!("there is an output '{name}' already"));
            }
            side_outputs.push((name, read_schema(&side)));
            settings.absorb(side.finish());
        }
        if side_outputs.len() > SIDE_OUTPUTS_MAX {
            let count = side_outputs.len();
            settings.problem("side_outputs", format!("has {count} items; at most {SIDE_OUTPUTS_MAX}"));
        }
        PythonProcess { key, function, output: read_schema(settings), side_outputs }
    }

    /// The version of the program's key selector, and then those that its author has declared to give the
    /// same keys. A program that 0.3 has planned has none.
    pub(crate) fn key_versions(&self) -> Vec<&str> {
        let outline = self.function.get("outline").and_then(Value::as_text).unwrap_or_default();
        let versions = outline.rsplit_once(KEY_VERSIONS).map_or("", |(_, versions)| versions);
        versions.split_whitespace().collect()
    }

    /// Finds a side output.
    ///
    /// **Errors**: the names that there are.
    pub fn side_output(&self, name: &str) -> Result<OutputTag, Vec<&str>> {
        let names = self.side_outputs.iter().map(|(name, _)| name.as_str());
        let index = names.clone().position(|own| own == name);
        index.map(|index| OutputTag::Side(index as u8)).ok_or_else(|| names.collect())
    }

    /// The main output, then the side outputs.
    pub fn outputs(&self) -> impl Iterator<Item = OutputTag> {
        let sides = (0..self.side_outputs.len()).map(|index| OutputTag::Side(index as u8));
        std::iter::once(OutputTag::Main).chain(sides)
    }

    /// The schema of an output, for this first input.
    pub fn output_schema(&self, input: &Schema, output: OutputTag) -> SchemaRef {
        let side = match output {
            OutputTag::Side(index) => self.side_outputs.get(usize::from(index)),
            _ => None,
        };
        let schema = Schema::new(side.map_or(&self.output, |(_, fields)| fields).clone());
        let has_time = event_time_index(input).is_some() && schema.index_of(TIME_COLUMN).is_ok();
        with_event_time(&schema, has_time.then_some(TIME_COLUMN))
    }
}

fn read_schema(settings: &Settings<'_>) -> Vec<Field> {
    let items = match settings.get("schema") {
        Some(Value::List(items)) if !items.is_empty() => items.as_slice(),
        _ => {
            settings.problem("schema", "expected a list of columns, like ['value BYTES']");
            &[]
        }
    };
    let mut fields: Vec<Field> = Vec::new();
    for item in items {
        match read_column(item) {
            Ok(field) if fields.iter().any(|other| other.name() == field.name()) => {
                settings.problem("schema", format!("the column '{}' is declared twice", field.name()));
            }
            Ok(field) => fields.push(field),
            Err(reason) => settings.problem("schema", reason),
        }
    }
    fields
}

fn read_column(item: &Value) -> Result<Field, String> {
    let text = |name: &str| item.as_map()?.get(name)?.as_text();
    let written = item.as_text().and_then(|text| text.trim().split_once(char::is_whitespace));
    let (name, type_text) = written
        .or(text("name").zip(text("type")))
        .ok_or_else(|| format!("expected a column as 'name TYPE' or {{name: .., type: ..}}, found {item}"))?;
    match data_type::parse(type_text)? {
        _ if name == CHANGE_COLUMN => Err(format!("the name '{name}' is reserved")),
        found if name == TIME_COLUMN && found != event_time_type() => {
            Err(format!("'{name}' must be a TIMESTAMP"))
        }
        found => Ok(Field::new(name, found, true)),
    }
}
