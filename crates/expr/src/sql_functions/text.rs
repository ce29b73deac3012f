//! Flink's functions of texts, which count characters from 1. The table of `sql_functions` lists them.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::Int32Type;
use arrow_array::{Array, ArrayRef, StringArray};
use arrow_schema::DataType;
use datafusion_common::Result;

use super::Takes::{List, Long, More, Text};
use super::call::{Call, Outcome};
use super::collection::{Lists, give_lists, list_of};
use super::{Gives, Kernel, Nulls};

/// Most characters that padding or repeating may make of one text.
const GROWN_CHARS_MAX: i64 = 1 << 20;

pub(super) const TEXTS: Gives = Gives::Derived(|_| Some(list_of(DataType::Utf8)));

pub(super) const KERNELS: &[Kernel] = &[
    Kernel("sql_concat", &[Text, More], Gives::Text, Nulls::Strict, |call| {
        let parts: Vec<_> = (0..call.argument_count()).map(|index| call.text(index)).collect();
        call.give_texts(|row, out| append(out, parts.iter().map(|part| part.at(row))))
    }),
    Kernel("sql_concat_ws", &[Text, More], Gives::Text, Nulls::Own, |call| {
        let parts: Vec<_> = (0..call.argument_count()).map(|index| call.text(index)).collect();
        call.give_texts(|row, out| {
            let Some(between) = parts[0].get(row) else { return Ok(None) };
            join((call, out), parts[1..].iter().filter_map(|part| part.get(row)), between)
        })
    }),
    Kernel("sql_array_join", &[List, Text, Text], Gives::Text, Nulls::Own, array_join),
    Kernel("sql_substring", &[Text, Long, Long], Gives::Text, Nulls::Also, |call| {
        let (texts, firsts, lengths) = (call.text(0), call.long(1), call.long(2));
        give_parts(call, |row| substring(texts.at(row), firsts.at(row), lengths.at(row)))
    }),
    Kernel("sql_left", &[Text, Long], Gives::Text, Nulls::Strict, |call| {
        let (texts, lengths) = (call.text(0), call.long(1));
        give_parts(call, |row| Some(split(texts.at(row), lengths.at(row)).0))
    }),
    Kernel("sql_right", &[Text, Long], Gives::Text, Nulls::Strict, |call| {
        let (texts, lengths) = (call.text(0), call.long(1));
        give_parts(call, |row| {
            Some(split(texts.at(row), length(texts.at(row)).saturating_sub(lengths.at(row))).1)
        })
    }),
    Kernel("sql_trim", &[Text, Text, Text], Gives::Text, Nulls::Strict, |call| {
        let (texts, sets, side) = (call.text(0), call.text(1), call.constant(2)?);
        let (leading, trailing) = (side != "TRAILING", side != "LEADING");
        give_parts(call, |row| {
            let (text, set) = (texts.at(row), sets.at(row));
            let text = if leading { text.trim_start_matches(|c| set.contains(c)) } else { text };
            Some(if trailing { text.trim_end_matches(|c| set.contains(c)) } else { text })
        })
    }),
    Kernel("sql_split_index", &[Text, Text, Long], Gives::Text, Nulls::Also, |call| {
        let (texts, separators, indices) = (call.text(0), call.text(1), call.long(2));
        give_parts(call, |row| {
            split_index(texts.at(row), separators.at(row), indices.at(row).try_into().ok()?)
        })
    }),
    Kernel("sql_split", &[Text, Text], TEXTS, Nulls::Strict, |call| {
        let (texts, separators) = (call.text(0), call.text(1));
        give_text_lists(call, |row, items| {
            let (text, separator) = (texts.at(row), separators.at(row));
            let is_item = |item: &&str| !item.is_empty() || !(text.is_empty() || separator.is_empty());
            items.extend(text.split(separator).filter(is_item).map(Some));
            Ok(Some(()))
        })
    }),
    Kernel("sql_locate", &[Text, Text, Long], Gives::Int, Nulls::Strict, |call| {
        let (sought, texts, firsts) = (call.text(0), call.text(1), call.long(2));
        call.give::<Int32Type>(|row| Ok(Some(locate(sought.at(row), texts.at(row), firsts.at(row)) as i32)))
    }),
    Kernel("sql_instr", &[Text, Text, Long, Long], Gives::Int, Nulls::Strict, |call| {
        let (texts, sought, firsts, counts) = (call.text(0), call.text(1), call.long(2), call.long(3));
        call.give::<Int32Type>(|row| match counts.at(row) {
            ..=0 => Err("the occurrence of INSTR is counted from 1".to_owned()),
            count => Ok(Some(occurrence(sought.at(row), texts.at(row), firsts.at(row), count) as i32)),
        })
    }),
    Kernel("sql_count_char", &[Text, Text], Gives::Long, Nulls::Own, |call| {
        let (texts, sought) = (call.text(0), call.text(1));
        call.give_longs(|row| {
            let both = texts.get(row).zip(sought.get(row).and_then(|sought| sought.bytes().next()));
            Ok(Some(both.map_or(0, |(text, byte)| memchr::memchr_iter(byte, text.as_bytes()).count() as i64)))
        })
    }),
    Kernel("sql_lpad", &[Text, Long, Text], Gives::Text, Nulls::Also, |call| pad(call, 0)),
    Kernel("sql_rpad", &[Text, Long, Text], Gives::Text, Nulls::Also, |call| pad(call, 1)),
    Kernel("sql_repeat", &[Text, Long], Gives::Text, Nulls::Strict, |call| {
        let (texts, counts) = (call.text(0), call.long(1));
        call.give_texts(|row, out| {
            let chars = bounded(length(texts.at(row)).saturating_mul(counts.at(row)))?;
            append(out, std::iter::repeat_n(texts.at(row), chars.min(counts.at(row).max(0) as usize)))
        })
    }),
    Kernel("sql_overlay", &[Text, Text, Long, Long], Gives::Text, Nulls::Strict, overlay),
    Kernel("sql_replace", &[Text, Text, Text], Gives::Text, Nulls::Strict, |call| {
        let (texts, old, new) = (call.text(0), call.text(1), call.text(2));
        call.give_texts(|row, out| match old.at(row).as_bytes() {
            [byte] => join((call, out), split_at_ascii(texts.at(row), *byte), new.at(row)),
            _ => join((call, out), texts.at(row).split(old.at(row)), new.at(row)),
        })
    }),
    Kernel("sql_translate", &[Text, Text, Text], Gives::Text, Nulls::Own, |call| {
        let (texts, old, new) = (call.text(0), call.text(1), call.text(2));
        call.give_texts(|row, out| {
            let (old, new) = (old.get(row).unwrap_or_default(), new.get(row).unwrap_or_default());
            let translate =
                |c| old.chars().position(|old| old == c).map_or(Some(c), |index| new.chars().nth(index));
            Ok(texts.get(row).map(|text| out.extend(text.chars().filter_map(translate))))
        })
    }),
    Kernel("sql_reverse", &[Text], Gives::Text, Nulls::Strict, |call| {
        rewrite(call, |text, out| out.extend(text.chars().rev()))
    }),
    Kernel("sql_initcap", &[Text], Gives::Text, Nulls::Strict, |call| {
        rewrite(call, |text, out| {
            let mut is_in_word = false;
            for letter in text.chars() {
                out.push(if is_in_word { letter.to_ascii_lowercase() } else { letter.to_ascii_uppercase() });
                is_in_word = letter.is_ascii_alphanumeric();
            }
        })
    }),
    Kernel("sql_ascii", &[Text], Gives::Int, Nulls::Strict, |call| {
        let texts = call.text(0);
        call.give::<Int32Type>(|row| {
            Ok(Some(texts.at(row).bytes().next().map_or(0, |byte| (byte as i8).into())))
        })
    }),
    Kernel("sql_chr", &[Long], Gives::Text, Nulls::Strict, |call| {
        let codes = call.long(0);
        call.give_texts(|row, out| {
            out.extend((codes.at(row) >= 0).then_some(char::from(codes.at(row) as u8)));
            Ok(Some(()))
        })
    }),
];

/// Collects texts that need not be built.
#[inline(always)]
pub(super) fn give_parts<'a>(
    call: &Call,
    mut part: impl FnMut(usize) -> Option<&'a str>,
) -> Result<ArrayRef> {
    call.give_texts(|row, out| Ok(part(row).map(|part| out.push_str(part))))
}

/// Collects a text for each text of the first argument.
pub(super) fn rewrite(call: &Call, write: impl Fn(&str, &mut String)) -> Result<ArrayRef> {
    let texts = call.text(0);
    call.give_texts(|row, out| {
        write(texts.at(row), out);
        Ok(Some(()))
    })
}

/// Collects arrays of texts. `write` appends the items of a row to those before it.
pub(super) fn give_text_lists<'a>(
    call: &Call,
    mut write: impl FnMut(usize, &mut Vec<Option<&'a str>>) -> Outcome<()>,
) -> Result<ArrayRef> {
    let mut items = Vec::new();
    let (lengths, nulls) = call.collect(|row| {
        let before = items.len();
        Ok(write(row, &mut items)?.map(|()| items.len() - before))
    })?;
    give_lists(call, lengths, Arc::new(StringArray::from(items)), nulls)
}

fn append<'a>(out: &mut String, parts: impl IntoIterator<Item = &'a str>) -> Outcome<()> {
    parts.into_iter().for_each(|part| out.push_str(part));
    Ok(Some(()))
}

fn join<'a>(
    (call, out): (&Call, &mut String),
    parts: impl Iterator<Item = &'a str>,
    between: &str,
) -> Outcome<()> {
    for (at, part) in parts.enumerate() {
        out.extend([if at == 0 { "" } else { between }, part]);
        call.allow(out.len())?;
    }
    Ok(Some(()))
}

pub(super) fn length(text: &str) -> i64 {
    text.chars().count() as i64
}

/// The first characters of a text, and the others.
fn split(text: &str, count: i64) -> (&str, &str) {
    let count = count.clamp(0, text.len() as i64) as usize;
    if text.as_bytes()[..count].is_ascii() {
        return text.split_at(count);
    }
    text.split_at(text.char_indices().nth(count).map_or(text.len(), |(at, _)| at))
}

/// A negative beginning counts from the end.
fn substring(text: &str, first: i64, count: i64) -> Option<&str> {
    let skipped = if first < 0 { length(text) + first } else { (first - 1).max(0) };
    (count >= 0).then(|| if skipped < 0 { "" } else { split(split(text, skipped).1, count).0 })
}

fn split_index<'a>(text: &'a str, separator: &str, index: usize) -> Option<&'a str> {
    match separator.as_bytes() {
        _ if text.is_empty() => None,
        [] => text.split(char::is_whitespace).nth(index),
        [byte] => split_at_ascii(text, *byte).nth(index),
        _ => text.split(separator).nth(index),
    }
}

/// `str::split`, with vector instructions.
fn split_at_ascii(text: &str, separator: u8) -> impl Iterator<Item = &str> {
    let mut start = 0;
    let ends = memchr::memchr_iter(separator, text.as_bytes()).chain([text.len()]);
    ends.map(move |end| &text[std::mem::replace(&mut start, end + 1)..end])
}

fn locate(sought: &str, text: &str, first: i64) -> i64 {
    let rest = split(text, first.saturating_sub(1)).1;
    match rest.find(sought) {
        _ if sought.is_empty() => 1,
        Some(at) => first.max(1) + length(&rest[..at]),
        None => 0,
    }
}

/// Where a text stands for the `count`th time; finds may overlap. A negative beginning searches backwards.
fn occurrence(sought: &str, text: &str, first: i64, count: i64) -> i64 {
    if first < 0 {
        let [sought, text] = [sought, text].map(|text| text.chars().rev().collect::<String>());
        let found = occurrence(&sought, &text, first.saturating_neg(), count);
        return if found == 0 { 0 } else { length(&text) + 2 - found - length(&sought) };
    }
    if first == 0 || sought.is_empty() {
        return first.min(1);
    }
    let (mut rest, mut place) = (split(text, first - 1).1, first - 1);
    for _ in 0..count {
        let Some(at) = rest.find(sought) else { return 0 };
        place += length(&rest[..at]) + 1;
        rest = split(&rest[at..], 1).1;
    }
    place
}

fn bounded(chars: i64) -> std::result::Result<usize, String> {
    if chars > GROWN_CHARS_MAX {
        return Err(format!("the text would have more than {GROWN_CHARS_MAX} characters"));
    }
    Ok(chars.max(0) as usize)
}

/// Pads before the text if `side` is 0, else after it.
fn pad(call: &Call, side: u8) -> Result<ArrayRef> {
    let (texts, lengths, pads) = (call.text(0), call.long(1), call.text(2));
    call.give_texts(|row, out| {
        if lengths.at(row) < 0 || pads.at(row).is_empty() {
            return Ok(None);
        }
        let text = split(texts.at(row), lengths.at(row)).0;
        let (before, after) = if side == 0 { ("", text) } else { (text, "") };
        out.push_str(before);
        out.extend(pads.at(row).chars().cycle().take(bounded(lengths.at(row) - length(text))?));
        append(out, [after])
    })
}

/// As in Flink, a place outside the text changes nothing, and a length of 0 drops the rest of the text.
fn overlay(call: &Call) -> Result<ArrayRef> {
    let (texts, new, firsts, counts) = (call.text(0), call.text(1), call.long(2), call.long(3));
    call.give_texts(|row, out| {
        let (before, rest) = split(texts.at(row), firsts.at(row).saturating_sub(1));
        if firsts.at(row) < 1 || rest.is_empty() {
            return append(out, [texts.at(row)]);
        }
        append(
            out,
            [before, new.at(row), if counts.at(row) > 0 { split(rest, counts.at(row)).1 } else { "" }],
        )
    })
}

/// `sql_array_join(texts, separator, the text for null items or NULL to leave them out)`.
fn array_join(call: &Call) -> Result<ArrayRef> {
    let (lists, separators, for_null) = (Lists::of(call, 0), call.text(1), call.text(2));
    let items = super::text_of::texts(lists.items(), 3)?;
    let items = items.as_string::<i32>();
    call.give_texts(|row, out| {
        let item = |index| if items.is_null(index) { for_null.get(row) } else { Some(items.value(index)) };
        let Some(separator) = separators.get(row).filter(|_| !lists.is_null(row)) else { return Ok(None) };
        join((call, out), lists.at(row).filter_map(item), separator)
    })
}
