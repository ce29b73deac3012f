//! What the catalog said of a table, and what a difference from that means. *Pure*.
//!
//! Some statements change rows and log none. Each leaves a trace in the catalog, but harmless statements
//! leave the same traces: `ALTER COLUMN ... TYPE` looks alike with and without `USING`. Such a trace is a
//! [`Doubt`].

use std::collections::BTreeMap;

use weir_core::Value;

use crate::stored::{field, items, list, map, of_list, of_map, optional, text};

/// The file of a table that has partitions.
pub const NO_FILE: &str = "0";
/// The doubt about a partition that is gone.
pub const LOST_PARTITION: &str = "has lost a partition";

/// A table at one time.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Identity {
    /// The identifier of the database cluster.
    pub system: String,
    /// The ids of the database and the table.
    pub table: String,
    /// The columns of the primary key, or of the unique index in its place, in their order.
    pub key: Vec<String>,
    /// The [`type_signature`] of each column that is read.
    pub types: BTreeMap<String, String>,
    /// The number of each column that is read. Another column can get its name and type without a change.
    pub numbers: BTreeMap<String, String>,
    /// The collation of each column of the key that has one. Segments are ranges in that order.
    pub collations: BTreeMap<String, String>,
    /// The id of the file of each partition, by the id of the partition.
    pub partitions: BTreeMap<String, String>,
    /// The type of each declared column in the job.
    pub declared: BTreeMap<String, String>,
    /// The time zone of each column that is converted between instants and local times.
    pub zones: BTreeMap<String, String>,
    /// The columns of the type `char(n)` that are read without their padding.
    pub trimmed: Vec<String>,
    /// Texts that statements change. Weir 0.1 stored none.
    ///
    /// | Key | Text |
    /// |---|---|
    /// | `file` | the id of the table's file |
    /// | `started` | when the server was started |
    /// | `horizon` | the oldest transaction that was open |
    /// | `publication` | the versions of the catalog's rows by which it is published |
    /// | `column NAME` | the transaction that last altered it |
    /// | `options` | the transaction that last altered the publication's options, name or owner |
    /// | `partition ID` | the transaction that attached it |
    /// | `label ID NAME` | an enum's label, or a composite's fields, within the type of a column |
    pub stamps: BTreeMap<String, String>,
}

/// Something that may have changed rows without logging them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Doubt {
    /// Completes "the table ...".
    pub what: String,
    /// The column, if it is about the values of one.
    pub column: Option<String>,
    /// Whether it looks like a truncation, which a job may ignore.
    pub is_removal: bool,
    /// Whether a truncation that the job ignores explains it. A job without a checksum then only warns.
    pub is_routine: bool,
}

/// What a reader knows of its table. It may be ahead of the position that it is stored with.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Known {
    /// The table at the last look.
    pub identity: Identity,
    /// Those that wait for a comparison with the checksum, oldest first.
    pub doubts: Vec<Doubt>,
    /// Whether the position's checksum is that of the table, apart from these doubts.
    pub is_summed: bool,
}

/// Whether it is `text` or `varchar`. A column may change between these, and between their lengths.
pub fn is_text(oid: u32) -> bool {
    const TEXT: u32 = 25;
    const VARCHAR: u32 = 1043;
    [TEXT, VARCHAR].contains(&oid)
}

/// A text that changes when a column's type does, unless its values are sure to stay as they are.
pub fn type_signature(oid: u32, modifier: i32) -> String {
    if is_text(oid) { "text".to_owned() } else { format!("{oid}/{modifier}") }
}

/// Whether two signatures differ at most in a length or precision.
pub fn is_same_type(one: &str, other: &str) -> bool {
    one.split('/').next() == other.split('/').next()
}

/// The keys that both have, with different values.
pub fn differing<'a>(
    now: &'a BTreeMap<String, String>,
    was: &BTreeMap<String, String>,
) -> impl Iterator<Item = &'a String> {
    now.iter().filter(|(name, now)| was.get(*name).is_some_and(|was| was != *now)).map(|(name, _)| name)
}

impl Doubt {
    /// One about any rows.
    pub fn of_rows(what: &str) -> Doubt {
        Doubt { what: what.to_owned(), column: None, is_removal: false, is_routine: false }
    }

    /// One about rows that may be gone.
    pub fn of_removal(what: &str) -> Doubt {
        Doubt { is_removal: true, ..Doubt::of_rows(what) }
    }

    /// The same as one that an ignored truncation explains.
    pub fn routine(self) -> Doubt {
        Doubt { is_routine: true, ..self }
    }

    /// One about a column, whose name ends the text.
    pub fn of_column(what: &str, name: &str) -> Doubt {
        let what = format!("{what} the column '{name}'");
        Doubt { what, column: Some(name.to_owned()), is_removal: false, is_routine: false }
    }
}

impl Identity {
    /// Whether both have this stamp, and it differs.
    pub fn is_restamped(&self, was: &Identity, key: &str) -> bool {
        self.stamps.get(key).zip(was.stamps.get(key)).is_some_and(|(now, was)| now != was)
    }

    /// The partitions with another file than they had, or than their first, which has the partition's id.
    pub fn rewritten_partitions(&self, was: &Identity) -> Vec<&String> {
        let files = self.partitions.iter().filter(|(_, file)| *file != NO_FILE);
        files.filter(|&(id, file)| file != was.partitions.get(id).unwrap_or(id)).map(|(id, _)| id).collect()
    }

    /// Whether a partition may have been created by a transaction, or by one of its subtransactions.
    pub fn may_have_created(&self, transaction: u32, partition: &str) -> bool {
        /// Subtransactions have later ids. A bound keeps out those from before the ids wrapped around.
        const LATER_MAX: u32 = 1 << 24;
        let creator =
            self.stamps.get(&format!("partition {partition}")).and_then(|id| id.parse::<u32>().ok());
        creator.is_some_and(|creator| creator.wrapping_sub(transaction) < LATER_MAX)
    }

    /// The doubts that follow from the two alone. `is_rewritten` says whether a table without partitions may
    /// have got new rows with a new file.
    pub fn doubts_since(&self, was: &Identity, is_rewritten: bool) -> Vec<Doubt> {
        let (mut doubts, has_rewritten_partition) = (Vec::new(), !self.rewritten_partitions(was).is_empty());
        // A new type rewrites every partition.
        let is_kept =
            |(id, file): (&String, &String)| file != NO_FILE && was.partitions.get(id) == Some(file);
        let is_rewritten = is_rewritten || has_rewritten_partition && !self.partitions.iter().any(is_kept);
        for (name, now) in &self.types {
            let Some(before) = was.types.get(name) else { continue };
            if !is_same_type(now, before) || now != before && was.stamps.is_empty() {
                doubts.push(Doubt::of_column("has another type for", name));
            } else if is_rewritten && self.is_restamped(was, &format!("column {name}")) {
                doubts.push(Doubt::of_column("was rewritten with a change of", name));
            }
        }
        // The doubt about a column explains the new files, and its comparison covers all rows.
        if has_rewritten_partition && doubts.is_empty() {
            doubts.push(Doubt::of_removal("has a partition that was truncated or rewritten"));
        }
        if !was.partitions.keys().all(|id| self.partitions.contains_key(id)) {
            doubts.push(Doubt::of_removal(LOST_PARTITION));
        }
        for key in differing(&self.stamps, &was.stamps) {
            doubts.push(match key.splitn(3, ' ').collect::<Vec<_>>()[..] {
                ["publication"] => Doubt::of_rows("may have been outside its publication, which was altered"),
                // Options that leave changes out stop the job at any look while they hold.
                ["options"] => Doubt::of_rows("is in an altered publication"),
                ["partition", _] => Doubt::of_rows("has a partition that was detached and attached again"),
                ["label", _, name] => Doubt::of_column("has other labels or fields in the type of", name),
                _ => continue,
            });
        }
        doubts.dedup();
        doubts
    }

    /// The stored form, with more fields beside its own.
    pub fn to_value<const N: usize>(&self, more: [(&str, Value); N]) -> Value {
        let own = [
            ("system", self.system.as_str().into()),
            ("table", self.table.as_str().into()),
            ("key", list(&self.key)),
            ("types", map(&self.types)),
            ("numbers", map(&self.numbers)),
            ("collations", map(&self.collations)),
            ("partitions", map(&self.partitions)),
            ("declared", map(&self.declared)),
            ("zones", map(&self.zones)),
            ("trimmed", list(&self.trimmed)),
            ("stamps", map(&self.stamps)),
        ];
        Value::Map(own.into_iter().chain(more).map(|(name, value)| (name.to_owned(), value)).collect())
    }

    /// Reads the stored form; `None` if it is damaged.
    pub fn of_value(value: &Value) -> Option<Identity> {
        Some(Identity {
            system: text(field(value, "system")?)?,
            table: text(field(value, "table")?)?,
            key: of_list(field(value, "key")?)?,
            types: of_map(field(value, "types")?)?,
            numbers: of_map(field(value, "numbers")?)?,
            collations: of_map(field(value, "collations")?)?,
            partitions: of_map(field(value, "partitions")?)?,
            declared: optional(value, "declared", of_map)?.unwrap_or_default(),
            zones: optional(value, "zones", of_map)?.unwrap_or_default(),
            trimmed: optional(value, "trimmed", of_list)?.unwrap_or_default(),
            stamps: optional(value, "stamps", of_map)?.unwrap_or_default(),
        })
    }
}

impl Known {
    /// The stored form.
    pub fn to_value(&self) -> Value {
        let doubt = |of: &Doubt| {
            Value::from([
                ("what", of.what.as_str().into()),
                ("column", of.column.as_deref().map_or(Value::Null, Value::from)),
                ("is_removal", Value::Bool(of.is_removal)),
                ("is_routine", Value::Bool(of.is_routine)),
            ])
        };
        let doubts = Value::List(self.doubts.iter().map(doubt).collect());
        self.identity.to_value([("doubts", doubts), ("is_summed", Value::Bool(self.is_summed))])
    }

    /// Reads the stored form; `None` if it is damaged.
    pub fn of_value(value: &Value) -> Option<Known> {
        let doubt = |of: &Value| {
            Some(Doubt {
                what: text(field(of, "what")?)?,
                column: optional(of, "column", text)?,
                is_removal: *field(of, "is_removal")? == Value::Bool(true),
                is_routine: *field(of, "is_routine")? == Value::Bool(true),
            })
        };
        Some(Known {
            identity: Identity::of_value(value)?,
            doubts: items(field(value, "doubts")?, doubt)?,
            is_summed: *field(value, "is_summed")? == Value::Bool(true),
        })
    }
}
