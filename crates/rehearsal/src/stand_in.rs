//! The settings of an operator that stands in for a source or sink. It keeps the user's settings, by which
//! the real connector describes it, so the plan stays the same.

use std::error::Error;

use serde::Serialize;
use serde::de::DeserializeOwned;
use weir_connector_api::{OperatorError, Result};
use weir_core::{Settings, Value};
use weir_graph::SubmittedOperator;

const REAL_KIND: &str = "rehearsal.kind";
const OWN: &str = "rehearsal.settings";

pub fn replace(operator: &mut SubmittedOperator, kind: &str, own: &impl Serialize) -> anyhow::Result<()> {
    let real = std::mem::replace(&mut operator.kind, kind.to_owned());
    operator.settings.insert(REAL_KIND.to_owned(), Value::Text(real));
    operator.settings.insert(OWN.to_owned(), Value::Text(serde_json::to_string(own)?));
    Ok(())
}

pub fn real_kind(settings: &Settings<'_>) -> String {
    settings.allow(OWN);
    settings.required_text(REAL_KIND)
}

pub fn own<T: DeserializeOwned>(settings: &Settings<'_>) -> Result<T> {
    serde_json::from_str(settings.get(OWN).and_then(Value::as_text).unwrap_or_default()).map_err(unusable)
}

pub fn unusable(error: impl Into<Box<dyn Error + Send + Sync>>) -> OperatorError {
    OperatorError::external("sink-io", "the working directory of the chaos run cannot be used").because(error)
}
