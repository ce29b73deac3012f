//! Flink's functions that read and write JSON. The table of `sql_functions` lists them. What a query wants
//! `ON EMPTY` and `ON ERROR` is the business of the caller, which asks `sql_json_outcome`.

use std::borrow::Cow;
use std::sync::Arc;

use arrow_array::builder::StringBuilder;
use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef};
use arrow_schema::DataType;
use base64::Engine;
use datafusion_common::{Result, exec_err};

use super::Takes::{Any, List, Moment, More, Text};
use super::call::{Call, Texts};
use super::collection::{Lists, give_lists, list_of};
use super::compiled::Compiled;
use super::json_path::{self, Path};
use super::text::rewrite;
use super::{Gives, Kernel, Nulls, collection, text_of};

pub(super) const KERNELS: &[Kernel] = &[
    // Both take a text, a path, and what is sought: VALUE, QUERY, EXISTS, or QUERY with a wrapper.
    Kernel("sql_json_find", &[Text, Text, Text], Gives::Text, Nulls::Also, |call| {
        let mut search = Search::of(call)?;
        call.give_texts(|row, out| Ok((search.run(row, out)? == FOUND).then_some(())))
    }),
    Kernel("sql_json_outcome", &[Text, Text, Text], Gives::Text, Nulls::Strict, |call| {
        let (mut search, mut unused) = (Search::of(call)?, String::new());
        call.give_texts(|row, out| {
            unused.clear();
            out.push_str(search.run(row, &mut unused)?);
            Ok(Some(()))
        })
    }),
    // Fails for a text that is no path.
    Kernel("sql_json_path", &[Text], Gives::Boolean, Nulls::Strict, |call| {
        call.give_booleans(|row| Path::parse(call.text(0).at(row)).map(|_| Some(true)))
    }),
    Kernel("sql_json_time", &[Moment], Gives::Text, Nulls::Strict, |call| {
        let texts = text_of::texts(&call.column(0)?, 6)?;
        call.give_texts(|row, out| {
            out.push_str(&iso(shown(&texts, row), ""));
            Ok(Some(()))
        })
    }),
    Kernel("sql_fail", &[Text], Gives::Text, Nulls::Strict, |call| exec_err!("{}", call.text(0).at(0))),
    Kernel("sql_is_json", &[Text, Text], Gives::Boolean, Nulls::Strict, |call| {
        let (texts, sought) = (call.text(0), call.constant(1)?);
        call.give_booleans(|row| {
            Ok(Some(json_path::whole(texts.at(row)).is_some_and(|value| match value.as_bytes()[0] {
                _ if sought == "VALUE" => true,
                b'{' => sought == "OBJECT",
                b'[' => sought == "ARRAY",
                _ => sought == "SCALAR",
            })))
        })
    }),
    Kernel("sql_json_unquote", &[Text], Gives::Text, Nulls::Strict, |call| {
        rewrite(call, |text, out| {
            out.push_str(json_path::whole(text).and_then(json_path::unquoted).as_deref().unwrap_or(text));
        })
    }),
    Kernel("sql_json_parse", &[Text], Gives::Text, Nulls::Also, |call| {
        let texts = call.text(0);
        call.give_texts(|row, out| match json_path::whole(texts.at(row)) {
            None if !texts.at(row).trim().is_empty() => Err("the text is no JSON".to_owned()),
            value => Ok(value.map(|value| compact(value, out))),
        })
    }),
    // The second argument is what follows a timestamp: Z or nothing.
    Kernel("sql_json_text", &[Any, Text], Gives::Text, Nulls::Strict, |call| {
        json(&call.column(0)?, call.constant(1)?)
    }),
    // The first argument says what becomes of nulls: NULL or ABSENT. Values are texts of JSON.
    Kernel("sql_json_array", &[Text, More], Gives::Text, Nulls::Own, |call| {
        let for_null = (call.constant(0)? == "NULL").then_some("null");
        let items: Vec<_> = (1..call.argument_count()).map(|index| call.text(index)).collect();
        call.give_texts(|row, out| {
            array(items.iter().filter_map(|item| item.get(row).or(for_null)), out);
            Ok(Some(()))
        })
    }),
    Kernel("sql_json_object", &[Text, More], Gives::Text, Nulls::Own, |call| {
        let for_null = (call.constant(0)? == "NULL").then_some("null");
        let parts: Vec<_> = (1..call.argument_count()).map(|index| call.text(index)).collect();
        let mut members = Vec::new();
        call.give_texts(|row, out| {
            for pair in parts.as_chunks::<2>().0 {
                let key = pair[0].get(row).ok_or("a key of an object is null")?;
                members.extend(pair[1].get(row).or(for_null).map(|value| (key, value)));
            }
            object(&mut members, out);
            Ok(Some(()))
        })
    }),
    Kernel("sql_json_split", &[Text], Gives::Derived(|_| Some(list_of(DataType::Utf8))), Nulls::Also, split),
    Kernel("sql_json_items", &[List], Gives::Text, Nulls::Own, of_items),
    Kernel("sql_json_members", &[List], Gives::Text, Nulls::Own, of_members),
];

/// The items of an array of JSON: strings without their quotes, others as JSON. Null if it is no array.
fn split(call: &Call) -> Result<ArrayRef> {
    let texts = call.text(0);
    let (mut items, mut found) = (StringBuilder::new(), Vec::new());
    let (mut lengths, mut is_valid) = (Vec::new(), Vec::new());
    for row in 0..call.rows {
        let array = texts.get(row).and_then(json_path::whole).filter(|value| value.starts_with('['));
        json_path::parts(array.unwrap_or_default(), 0, &mut |_, item| found.push(item));
        lengths.push(found.len());
        is_valid.push(array.is_some());
        for item in found.drain(..) {
            items.append_option((item != "null").then(|| json_path::unquoted(item).unwrap_or(item.into())));
        }
    }
    give_lists(call, lengths, Arc::new(items.finish()), Some(is_valid.into()))
}

/// The array of JSON with the texts of JSON that an array has. Null has none.
fn of_items(call: &Call) -> Result<ArrayRef> {
    let lists = Lists::of(call, 0);
    let Some(items) = lists.items().as_string_opt::<i32>() else { return exec_err!("expected texts") };
    call.give_texts(|row, out| {
        array(lists.at(row).filter(|_| !lists.is_null(row)).map(|item| items.value(item)), out);
        Ok(Some(()))
    })
}

/// The object of the rows of an array, each a key and a text of JSON. One whose text is null is left out.
fn of_members(call: &Call) -> Result<ArrayRef> {
    let (lists, mut members) = (Lists::of(call, 0), Vec::new());
    let part = |index: usize| lists.items().as_struct_opt()?.columns().get(index)?.as_string_opt::<i32>();
    let (Some(keys), Some(values)) = (part(0), part(1)) else { return exec_err!("expected pairs of texts") };
    call.give_texts(|row, out| {
        for at in lists.at(row).filter(|at| !lists.is_null(row) && values.is_valid(*at)) {
            let key = keys.is_valid(at).then(|| keys.value(at)).ok_or("a key of an object is null")?;
            members.push((key, values.value(at)));
        }
        members.sort_unstable();
        if let Some(pair) = members.windows(2).find(|pair| pair[0].0 == pair[1].0) {
            return Err(format!("an object cannot have the key '{}' twice", pair[0].0));
        }
        object(&mut members, out);
        Ok(Some(()))
    })
}

const FOUND: &str = "FOUND";
const EMPTY: &str = "EMPTY";
const ERROR: &str = "ERROR";

struct Search<'a> {
    texts: Texts<'a>,
    /// As in Flink, a text that is no path is a case for `ON ERROR`.
    paths: Compiled<'a, Option<Path>>,
    sought: &'a str,
    found: Vec<Cow<'a, str>>,
}

impl<'a> Search<'a> {
    fn of(call: &'a Call) -> Result<Self> {
        let paths = Compiled::of(call, 1, |text| Ok(Path::parse(text).ok()));
        Ok(Search { texts: call.text(0), paths, sought: call.constant(2)?, found: Vec::new() })
    }

    /// Appends what it finds, and says how it went. As in Flink, a null is as good as not there.
    fn run(&mut self, row: usize, out: &mut String) -> Result<&'static str, String> {
        let (Some(whole), Some(path)) = (json_path::whole(self.texts.at(row)), self.paths.at(row)?) else {
            return Ok(ERROR);
        };
        let missed = if path.is_strict { ERROR } else { EMPTY };
        self.found.clear();
        let is_there = path.find(whole, &mut self.found)?;
        let mut several = String::new();
        let value: &str = match &self.found[..] {
            _ if path.is_plural() && (is_there || !path.is_strict) => {
                array(self.found.iter().map(|value| &**value), &mut several);
                &several
            }
            [value] if value != "null" => value,
            _ => return Ok(missed),
        };
        let is_scalar = !value.starts_with(['{', '[']);
        match self.sought {
            "EXISTS" => {}
            "VALUE" if is_scalar => out.push_str(json_path::unquoted(value).as_deref().unwrap_or(value)),
            "VALUE" => return Ok(missed),
            "QUERY" if is_scalar => return Ok(missed),
            "QUERY" => compact(value, out),
            "CONDITIONAL" if value.starts_with('[') => compact(value, out),
            _ => compact(&format!("[{value}]"), out),
        }
        Ok(FOUND)
    }
}

fn array<'a>(items: impl Iterator<Item = &'a str>, out: &mut String) {
    out.push('[');
    items.enumerate().for_each(|(at, item)| out.extend([if at == 0 { "" } else { "," }, item]));
    out.push(']');
}

/// Writes the members in the order of their keys, as Flink does, and takes them out of the list.
fn object(members: &mut Vec<(&str, &str)>, out: &mut String) {
    members.reverse();
    members.sort_by_key(|(key, _)| *key);
    members.dedup_by_key(|(key, _)| *key);
    out.push('{');
    for (index, (key, value)) in members.drain(..).enumerate() {
        out.push_str(if index == 0 { "" } else { "," });
        quote(key, out);
        out.extend([":", value]);
    }
    out.push('}');
}

/// Appends a checked value as Flink writes it: without blanks, with the members of objects in the order of
/// their keys, and with no more escapes than are needed.
fn compact(value: &str, out: &mut String) {
    let mut parts = Vec::new();
    json_path::parts(value, 0, &mut |key, part| parts.push((key.and_then(json_path::unquoted), part)));
    let marks = match value.as_bytes().first() {
        Some(b'[') => ['[', ']'],
        Some(b'{') => {
            // Of equal keys the last one counts.
            parts.reverse();
            parts.sort_by(|one, other| one.0.cmp(&other.0));
            parts.dedup_by(|one, other| one.0 == other.0);
            ['{', '}']
        }
        _ => {
            return match json_path::unquoted(value) {
                Some(text) => quote(&text, out),
                None => out.push_str(value),
            };
        }
    };
    out.push(marks[0]);
    for (index, (key, part)) in parts.into_iter().enumerate() {
        out.push_str(if index == 0 { "" } else { "," });
        if marks[0] == '{' {
            quote(&key.unwrap_or_default(), out);
            out.push(':');
        }
        compact(part, out);
    }
    out.push(marks[1]);
}

fn quote(text: &str, out: &mut String) {
    if text.bytes().any(|byte| byte < b' ' || matches!(byte, b'"' | b'\\')) {
        text_of::put(out, serde_json::Value::from(text));
    } else {
        out.extend(["\"", text, "\""]);
    }
}

fn shown(texts: &ArrayRef, index: usize) -> &str {
    if texts.is_null(index) { "null" } else { texts.as_string::<i32>().value(index) }
}

/// Each value as a text of JSON.
fn json(values: &ArrayRef, zone: &str) -> Result<ArrayRef> {
    let call = Call::over(values, &DataType::Utf8);
    let each = |write: &dyn Fn(usize, &mut String)| {
        call.give_texts(|row, out| {
            write(row, out);
            Ok(Some(()))
        })
    };
    match values.data_type() {
        DataType::Struct(fields) => {
            let parts = values.as_struct().columns().iter().map(|part| json(part, zone));
            let parts = parts.collect::<Result<Vec<_>>>()?;
            each(&|row, out| {
                let members =
                    fields.iter().zip(&parts).map(|(field, part)| (field.name().as_str(), shown(part, row)));
                object(&mut members.collect(), out);
            })
        }
        DataType::List(_) => {
            let lists = collection::compact(values.as_list())?;
            if weir_core::data_type::map_value(values.data_type()).is_none() {
                let items = json(lists.values(), zone)?;
                return each(&|row, out| {
                    array(collection::items(&lists, row).map(|item| shown(&items, item)), out)
                });
            }
            let entries = lists.values().as_struct();
            let items = json(entries.column(1), zone)?;
            each(&|row, out| {
                let members = collection::items(&lists, row)
                    .map(|at| (shown(entries.column(0), at), shown(&items, at)));
                object(&mut members.collect(), out);
            })
        }
        DataType::Boolean => each(&|row, out| text_of::put(out, values.as_boolean().value(row))),
        DataType::Binary => each(&|row, out| {
            quote(
                &base64::engine::general_purpose::STANDARD.encode(values.as_binary::<i32>().value(row)),
                out,
            );
        }),
        number if number.is_numeric() => text_of::texts(values, 0),
        other => {
            let texts = text_of::texts(values, 6)?;
            each(&|row, out| match other {
                DataType::Timestamp(..) => quote(&iso(shown(&texts, row), zone), out),
                DataType::Time64(_) => quote(&iso(shown(&texts, row), ""), out),
                _ => quote(shown(&texts, row), out),
            })
        }
    }
}

/// A time that has a fraction, as Java's `ISO_LOCAL_DATE_TIME` writes it: always with its seconds, and
/// without zeros at the end of the fraction.
fn iso(text: &str, zone: &str) -> String {
    let text = text.trim_end_matches('0').trim_end_matches('.');
    text.replace(' ', "T") + zone
}
