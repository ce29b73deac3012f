//! Reads Debezium's change events in Avro. [`crate::changes`] says which rows they make.
//!
//! The rows come before the `op` that says what they mean. So an event is passed over once, which finds their
//! values, and then these are read.

use std::ops::Range;
use std::sync::Arc;

use arrow_schema::{Schema, SchemaRef};

use super::decode::Input;
use super::fields;
use super::resolve::{RecordPlan, Step};
use super::schema::{AvroSchema, AvroType, TypeId};
use crate::changes::{Cell, Change, ChangeTable, Content, Operation, PLACEHOLDER_BYTES, is_placeholder};
use crate::column::ColumnBuilder;
use crate::registry::changes::WrittenFields;
use crate::registry::{ColumnPath, ID_BYTES, RegisteredSchema, SchemaKind, WriterFormat};
use crate::rows::ValueFault;
use crate::values::Read;

/// Reads events whose schemas are in a registry, or in their file.
#[derive(Clone, Debug)]
pub struct DebeziumRecords {
    /// Without the kind of change.
    columns: SchemaRef,
    table: ChangeTable,
}

/// How to read the events of one schema.
pub struct EventPlan {
    schema: Arc<AvroSchema>,
    /// How to read the row in `after`, and the one in `before`.
    rows: [RowPlan; 2],
    table: ChangeTable,
}

/// How to read one of the rows of an event.
struct RowPlan {
    record: TypeId,
    plan: RecordPlan,
    /// Per column: the step of the plan that reads it, if the row has it.
    steps: Vec<Option<usize>>,
}

/// A row of an event.
struct FoundRow {
    /// Where it is.
    place: Range<usize>,
    cells: Vec<Cell>,
}

impl DebeziumRecords {
    /// Reads rows of a changelog: the last column is the kind of change.
    pub fn new(changelog: &Schema) -> DebeziumRecords {
        let columns = &changelog.fields()[..changelog.fields().len() - 1];
        DebeziumRecords {
            columns: Arc::new(Schema::new(columns.to_vec())),
            table: ChangeTable::of(changelog),
        }
    }

    /// How to read the events of a writer's schema, or why they cannot be read.
    pub(super) fn plan_of(&self, schema: AvroSchema) -> Result<EventPlan, String> {
        let schema = Arc::new(schema);
        let plan = |name: &str| {
            let row = row_type(&schema, name).ok_or_else(|| {
                format!("it has no row in '{name}': expected the events of Debezium with their envelope")
            })?;
            let plan = RecordPlan::new(Arc::clone(&schema), row, &self.columns)?;
            let step = |column| {
                plan.steps.iter().position(|step| matches!(step, Step::Read(to, _) if *to == column))
            };
            let steps = (0..self.columns.fields().len()).map(step).collect();
            Ok::<_, String>(RowPlan { record: row, plan, steps })
        };
        Ok(EventPlan { rows: [plan("after")?, plan("before")?], schema, table: self.table.clone() })
    }
}

/// The record that a field has if it is not null.
fn row_type(schema: &AvroSchema, name: &str) -> Option<TypeId> {
    let fields = schema.fields(schema.root());
    let (_, id) = fields.iter().find(|(field, _)| field == name)?;
    let is_row = |id: &TypeId| matches!(schema.get(*id), AvroType::Record(_));
    match schema.get(*id) {
        AvroType::Union(branches) => branches.iter().copied().find(is_row),
        _ => Some(*id).filter(is_row),
    }
}

impl WriterFormat for DebeziumRecords {
    type Plan = EventPlan;
    const DAMAGED: &'static str = "bad-record-avro";

    fn header_len(_record: &[u8]) -> Option<usize> {
        Some(ID_BYTES)
    }

    fn plan(&self, schema: &RegisteredSchema, _header: &[u8]) -> Result<EventPlan, String> {
        if schema.kind != SchemaKind::Avro {
            return Err("it is no Avro schema: see 'format'".to_owned());
        }
        self.plan_of(AvroSchema::parse(&schema.text, &schema.references)?)
    }

    fn missing(plan: &EventPlan) -> &[ColumnPath] {
        &plan.rows[0].plan.missing
    }

    /// Those of the table. The envelope changes with the versions of Debezium.
    fn fields(&self, schema: &RegisteredSchema, _plan: &EventPlan) -> Option<WrittenFields> {
        let schema = AvroSchema::parse(&schema.text, &schema.references).ok()?;
        Some(fields::of_record(&schema, row_type(&schema, "after")?, self.columns.fields()))
    }

    fn read(plan: &EventPlan, payload: &[u8], columns: &mut [ColumnBuilder]) -> Result<(), ValueFault> {
        let (op, [mut after, mut before]) = plan.event(payload).map_err(ValueFault::new)?;
        let of_before = before.as_ref().map_or(0..0, |row| row.place.clone());
        let change = Change {
            operation: Operation::of_debezium(op)?,
            before: before.as_mut().map(|row| row.cells.as_mut_slice()),
            after: after.as_mut().map(|row| row.cells.as_mut_slice()),
        };
        plan.table.add((payload, change), columns, |index, cell, column| {
            // The new row may have a value of the old one.
            let row = &plan.rows[usize::from(of_before.contains(&cell.start))];
            let Some(Step::Read(_, reading)) = row.steps[index].map(|step| &row.plan.steps[step]) else {
                return Err("the row has no such field".to_owned());
            };
            row.plan.value(reading, &mut Input::new(&payload[cell.start..]), column).map(drop)
        })
    }
}

impl EventPlan {
    /// Finds the `op` of an event, and the rows after and before the change.
    fn event<'b>(&self, payload: &'b [u8]) -> Read<(&'b [u8], [Option<FoundRow>; 2])> {
        let (mut input, mut op, mut rows) = (Input::new(payload), &payload[..0], [None, None]);
        for (name, id) in self.schema.fields(self.schema.root()) {
            let side = ["after", "before"].iter().position(|side| side == name);
            let id = self.branch(*id, &mut input)?;
            match side.filter(|side| self.rows[*side].record == id) {
                Some(side) => rows[side] = Some(self.row(&self.rows[side], &mut input, payload.len())?),
                None if name == "op" && *self.schema.get(id) == AvroType::Text => op = input.bytes()?,
                None => input.skip(&self.schema, id, 0)?,
            }
        }
        match input.len() {
            0 => Ok((op, rows)),
            left => Err(format!("{left} bytes are left after the record")),
        }
    }

    /// The type that the next value has. Of a union it reads which one that is.
    fn branch(&self, id: TypeId, input: &mut Input<'_>) -> Read<TypeId> {
        match self.schema.get(id) {
            AvroType::Union(branches) => Ok(branches[input.choice(branches.len())?]),
            _ => Ok(id),
        }
    }

    /// Passes over a row of an event with `len` bytes, and finds its values.
    fn row(&self, row: &RowPlan, input: &mut Input<'_>, len: usize) -> Read<FoundRow> {
        let (first, mut cells) = (len - input.len(), vec![Cell::default(); row.steps.len()]);
        for ((_, id), step) in self.schema.fields(row.record).iter().zip(&row.plan.steps) {
            let start = len - input.len();
            let id = self.branch(*id, input)?;
            let value = *input;
            input.skip(&self.schema, id, 0)?;
            if let Step::Read(column, _) = step {
                let content = self.content(id, value, value.len() - input.len());
                cells[*column] = Cell { content, start, end: len - input.len() };
            }
        }
        Ok(FoundRow { place: first..len - input.len(), cells })
    }

    /// What kind of value these `len` bytes are.
    fn content(&self, id: TypeId, mut value: Input<'_>, len: usize) -> Content {
        match self.schema.get(id) {
            AvroType::Null => Content::Null,
            AvroType::Text | AvroType::Bytes | AvroType::Array(_) | AvroType::Map(_) if len == 1 => {
                Content::Empty
            }
            _ if !PLACEHOLDER_BYTES.contains(&len) => Content::Other,
            AvroType::Text | AvroType::Bytes if value.bytes().is_ok_and(is_placeholder) => {
                Content::Unavailable
            }
            AvroType::Array(item) | AvroType::Map(item) => {
                let is_map = matches!(self.schema.get(id), AvroType::Map(_));
                let content = self.joined(*item, is_map, value);
                if content.is_some_and(|all| is_placeholder(&all)) {
                    Content::Unavailable
                } else {
                    Content::Other
                }
            }
            _ => Content::Other,
        }
    }

    /// The content of an array or a map as [`is_placeholder`] takes it; `None` if no placeholder has such.
    fn joined(&self, item: TypeId, is_map: bool, mut input: Input<'_>) -> Option<Vec<u8>> {
        let mut content = Vec::new();
        while let count @ 1.. = input.block().ok()? {
            for _ in 0..count {
                if is_map {
                    content.extend_from_slice(input.bytes().ok()?);
                }
                match self.schema.get(self.branch(item, &mut input).ok()?) {
                    AvroType::Text | AvroType::Bytes => content.extend_from_slice(input.bytes().ok()?),
                    AvroType::Int | AvroType::Long => content.push(input.whole().ok()?.try_into().ok()?),
                    _ => return None,
                }
            }
        }
        Some(content)
    }
}

#[cfg(test)]
mod tests;
