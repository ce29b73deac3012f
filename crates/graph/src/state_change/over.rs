//! Which changes of an over operator its state allows: calls that come or go, and another TTL (pure).

use std::collections::BTreeMap;

use arrow_schema::Schema;
use weir_core::data_type;

use super::meaning::call_text;
use super::{Changes, normalized};
use crate::catalog::Catalog;
use crate::notation::Notation;
use crate::over::{Frame, Over, OverCall};

impl Changes<'_> {
    pub(super) fn over(
        &mut self,
        (was, is): (&Over, &Over),
        (old, new): (&Schema, &Schema),
        catalog: &dyn Catalog,
    ) {
        let emit = |over: &Over| match over.order_by {
            Some(_) => "at_end",
            None if over.is_on_arrival => "on_arrival",
            None => "final",
        };
        self.same("emit", &emit(was), &emit(is), |word| (*word).to_owned());
        self.keys("partition", (&was.partition, &is.partition), (old, new));
        if !was.is_on_arrival {
            self.rows((old, new));
        }
        // Until the end it has only kept rows.
        if was.order_by.is_some() {
            return;
        }
        let calls = described_calls(is, new, self.notation, catalog);
        let before = described_calls(was, old, self.notation, catalog);
        for (name, (old_sql, old_frame)) in &before {
            let Some((sql, frame)) = calls.get(name) else { continue };
            if normalized(sql) != normalized(old_sql) || frame != old_frame {
                let (was, is) = (call_text(old_sql), call_text(sql));
                self.add(
                    "calls",
                    format!("the call '{name}' was '{was}, {old_frame}' and is '{is}, {frame}'"),
                );
            }
        }
        let [was, is] = [before, calls].map(|calls| Vec::from_iter(calls.into_keys()));
        self.none_replaced("calls", "call", (&was, &is));
    }
}

/// Everything that the state of each call depends on, by its name: its text, and its frame with its type.
fn described_calls(
    over: &Over,
    schema: &Schema,
    notation: Notation,
    catalog: &dyn Catalog,
) -> BTreeMap<String, (String, String)> {
    let describe = |call: &OverCall| {
        let typed = catalog.aggregate(&call.aggregate, schema).ok()?;
        let frame = match call.frame {
            Frame::Rows(Some(count)) => format!("rows {count}"),
            Frame::Range(Some(length)) => format!("range {}", notation.interval(length)),
            Frame::Rows(None) => "rows unbounded".to_owned(),
            Frame::Range(None) => "range unbounded".to_owned(),
            Frame::Between(_) => "between two ends".to_owned(),
        };
        let gap = match call.frame {
            _ if call.gap == 0 => String::new(),
            Frame::Rows(_) => format!(" to {} before the row", call.gap),
            _ => format!(" to {} before the row", notation.interval(call.gap)),
        };
        let argument =
            typed.argument.map(|argument| format!(", of {}", data_type::name(&argument.data_type)));
        Some((typed.name, (call.sql.clone(), frame + &gap + &argument.unwrap_or_default())))
    };
    over.calls.iter().filter_map(describe).collect()
}
