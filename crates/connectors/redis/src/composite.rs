//! Composite keys whose text does not tell their values: `{a}:{b}` is `eu:west:db` for two pairs (pure).
//!
//! Nothing is escaped, since keys must stay where jobs have written them and where programs read them. Such a
//! key has an owner instead, the values that came first, and other values are refused. Values are known by
//! their *split*, the lengths of their texts: `7,2` or `2,7`. Most keys can be split in one way only, and
//! need no owner.

use arrow_schema::{DataType, Schema};
use memchr::memmem;
use weir_connector_api::text::TimeStyle;

use crate::command::Command;
use crate::template::{Part, RowTexts, Word};

/// Follows a key in the name of the key that has its owner.
pub const OWNER: &str = "~owner";
/// Why a row is refused whose key has another owner.
pub const COLLISION: &str = "other values make the same key, and it belongs to them: join the columns of the \
                             key with a separator that their values do not contain";

/// A word with columns between which the boundary may be unclear.
#[derive(Clone, Debug)]
pub struct Composite {
    word: Word,
    /// The word without the parts at both ends whose types say where they end.
    unclear: Word,
}

impl Composite {
    /// `None` if different values never give the word the same text.
    pub fn of(word: &Word, input: &Schema) -> Option<Composite> {
        let is_delimited = |index: &usize, style: &TimeStyle, separator: &str| {
            let is_of_number = |mark: char| mark.is_ascii_alphanumeric() || "+-.".contains(mark);
            match input.field(*index).data_type() {
                DataType::Date32 | DataType::Boolean => true,
                DataType::Timestamp(..) => {
                    *style == TimeStyle::Rfc3339 || !separator.chars().all(is_of_number)
                }
                other => other.is_numeric() && !separator.chars().all(is_of_number),
            }
        };
        let mut parts = word.0.as_slice();
        loop {
            parts = match parts {
                [Part::Text(_), rest @ ..] | [rest @ .., Part::Text(_)] => rest,
                [Part::Column(index, style), Part::Text(text), rest @ ..]
                | [rest @ .., Part::Text(text), Part::Column(index, style)]
                    if is_delimited(index, style, text) =>
                {
                    rest
                }
                _ => break,
            };
        }
        (parts.len() > 1).then(|| Composite { word: word.clone(), unclear: Word(parts.to_vec()) })
    }

    /// The split of a row without nulls, if other values may have the same text. That takes a separator that
    /// is missing, or one that occurs more often than the template has it.
    pub fn split(&self, rows: &RowTexts, row: usize) -> Option<String> {
        let (parts, text) = (&self.unclear.0, self.unclear.to_bytes(rows, row));
        let separators = || parts.iter().filter_map(|part| part.text().map(str::as_bytes));
        let is_in_values = |separator: &[u8]| {
            count(&text, separator) > separators().map(|other| count(other, separator)).sum()
        };
        let lacks_separator = 2 * separators().count() + 1 < parts.len();
        (lacks_separator || separators().any(is_in_values)).then(|| {
            let columns = self.word.0.iter().filter(|part| part.text().is_none());
            let lengths = columns.map(|part| Word(vec![part.clone()]).to_bytes(rows, row).len().to_string());
            lengths.collect::<Vec<_>>().join(",")
        })
    }

    /// Whether the values that `stored` gives for columns are those of a row. `None` if it lacks some, or if
    /// they do not make the row's key.
    pub fn has_values(
        &self,
        (rows, row): (&RowTexts, usize),
        stored: impl Fn(usize) -> Option<Vec<u8>>,
    ) -> Option<bool> {
        let (mut text, mut is_same) = (Vec::new(), true);
        for part in &self.unclear.0 {
            let own = Word(vec![part.clone()]).to_bytes(rows, row);
            let value = if let [index] = part.columns() { stored(*index)? } else { own.clone() };
            is_same &= value == own;
            text.extend(value);
        }
        (text == self.unclear.to_bytes(rows, row)).then_some(is_same)
    }
}

/// Occurrences may overlap: `:::` has `::` twice.
fn count(text: &[u8], separator: &[u8]) -> usize {
    let next = |from: usize| memmem::find(&text[from..], separator).map(|at| from + at + 1);
    std::iter::successors(next(0), |from| next(*from)).count()
}

/// The composite words that say where a command writes.
#[derive(Clone, Debug, Default)]
pub struct CompositePlace {
    key: Option<Composite>,
    entry: Option<Composite>,
}

/// The values that want to own a key, or one entry of it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Owner {
    /// That of the key, then that of the entry.
    pub split: String,
    /// Whether they want only a member or a field.
    pub is_of_entry: bool,
}

impl CompositePlace {
    /// Messages overwrite nothing, so their channels have no owners.
    pub fn of(command: &Command, input: &Schema) -> CompositePlace {
        CompositePlace {
            key: Composite::of(&command.key, input).filter(|_| command.is_kept()),
            entry: command.entry().and_then(|entry| Composite::of(entry, input)),
        }
    }

    /// `None` if no other values can make the place of this row.
    #[inline]
    pub fn owner(&self, rows: &RowTexts, row: usize) -> Option<Owner> {
        let split = |word: &Option<Composite>| word.as_ref().and_then(|word| word.split(rows, row));
        match (split(&self.key), split(&self.entry)) {
            (key, Some(entry)) => {
                Some(Owner { split: format!("{} {entry}", key.unwrap_or_default()), is_of_entry: true })
            }
            (key, None) => key.map(|split| Owner { split, is_of_entry: false }),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use weir_testkit::{read_rows, schema};

    use super::*;
    use crate::template::read_words;

    const COLUMNS: &str = "a STRING, b STRING, n BIGINT, t TIMESTAMP";

    fn word(template: &str) -> Word {
        read_words(template, &schema(COLUMNS)).expect("it is right").remove(0)
    }

    #[test]
    fn usual_keys_need_no_owner() {
        for template in ["k", "k:{a}", "k:{a}:{n}", "{n}:{a}:{t}", "{t:ms}_{a}:k", "{n}:{n}"] {
            assert!(Composite::of(&word(template), &schema(COLUMNS)).is_none(), "{template}");
        }
        let composite = Composite::of(&word("k:{a}:{b}:{t}"), &schema(COLUMNS)).expect("two texts");
        let rows = read_rows(&schema(COLUMNS), "eu db 1 1 | eu:west db 1 1");
        let texts = RowTexts::new(&rows, &[0, 1, 3], Vec::new()).expect("they are texts");
        assert_eq!([0, 1].map(|row| composite.split(&texts, row)), [None, Some("7,2,20".to_owned())]);
    }

    #[test]
    fn different_values_with_one_text_have_different_splits() {
        let values = ["x", ":", "::", "x:", ":x", "x:x", "x-", "x:1", "1:x", "1", "x1"];
        let pairs = values.iter().flat_map(|a| values.map(|b| format!("{a} {b}")));
        let rows: Vec<_> = pairs.flat_map(|pair| [-1, 1, 11].map(|n| format!("{pair} {n} 1"))).collect();
        let batch = read_rows(&schema(COLUMNS), &rows.join(" | "));
        let texts = RowTexts::new(&batch, &[0, 1, 2, 3], Vec::new()).expect("they are texts");
        for template in
            ["{a}:{b}:{n}", "{a}::{b}/{n}", "{a}{b}:{n}", "{b}/{a}-{n}", "{a}:{n}:{b}", "{b}/{a}{n}"]
        {
            let composite = Composite::of(&word(template), &schema(COLUMNS)).expect(template);
            let mut splits: BTreeMap<_, Vec<_>> = BTreeMap::new();
            for row in 0..rows.len() {
                let key = word(template).to_bytes(&texts, row);
                splits.entry(key).or_default().push(composite.split(&texts, row));
            }
            splits.retain(|_, splits| splits.len() > 1);
            assert!(!splits.is_empty(), "{template} has no collision");
            for (key, splits) in splits {
                let different: std::collections::BTreeSet<_> = splits.iter().flatten().collect();
                assert_eq!(different.len(), splits.len(), "{template}: {}", String::from_utf8_lossy(&key));
            }
        }
    }
}
