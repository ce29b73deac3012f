//! Checks what a process function or a stage in Python declares against its input.

use std::sync::Arc;

use arrow_schema::DataType;
use weir_core::OutputTag;

use super::{Context, TypedOperator};
use crate::join::event_time_name;
use crate::process::{Process, SECOND_INPUT};
use crate::python_process::{PythonProcess, TURN_COLUMN};

impl Context<'_> {
    pub(super) fn process(&self, process: &Process) -> Option<TypedOperator> {
        self.keys("key", &process.key, 0)?;
        if let Some(key) = process.second_key.as_ref().filter(|_| self.inputs.len() > SECOND_INPUT) {
            self.keys("second_key", key, SECOND_INPUT)?;
        }
        process.declared.as_ref()?;
        let schemas = Vec::from_iter(self.inputs.iter().map(|input| Arc::clone(&input.schema)));
        let mismatches = process.mismatches(&schemas);
        mismatches.iter().for_each(|(setting, reason)| self.settings.problem(setting, reason));
        let reads = schemas.iter().enumerate().flat_map(|(input, schema)| {
            let declared = process.read_of(input).iter().map(|field| field.name());
            process
                .key_of(input)
                .into_iter()
                .flatten()
                .chain(declared)
                .chain(event_time_name(schema))
                .cloned()
        });
        let output = process.output_schema(self.schema(), OutputTag::Main);
        mismatches.is_empty().then(|| TypedOperator::new(output).reading(reads))
    }

    /// The stage gets all columns.
    pub(super) fn python_process(&self, stage: &PythonProcess) -> Option<TypedOperator> {
        for key in self.keys("key", &stage.key, 0)? {
            if *key.data_type() != DataType::Binary {
                self.settings.problem("key", format!("'{}' must have the type BYTES", key.name()));
            }
        }
        let mut typed = TypedOperator::new(stage.output_schema(self.schema(), OutputTag::Main));
        // Unlike a key, this gives the stage no state.
        let is_dealt = stage.key.is_empty() && self.schema().index_of(TURN_COLUMN).is_ok();
        typed.partition_by = is_dealt.then(|| vec![TURN_COLUMN.to_owned()]);
        Some(typed)
    }
}
