//! A setting of an operator or an option of a table, declared once, and the reader that the declaration
//! drives.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use weir_core::{FeatureLevel, Settings, Value};

/// Lists of settings. Connectors share some lists between their source, sink and lookup table.
pub type Groups = &'static [&'static [Setting]];

/// The values that a setting takes.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Takes {
    /// A string.
    Text,
    /// A string or a list of strings. SQL separates them by `;` or `,`.
    Texts,
    /// `true` or `false`.
    Boolean,
    /// A whole number from the first to the second.
    Integer(i64, i64),
    /// A number from the first to the second.
    Number(f64, f64),
    /// A duration with its unit. In SQL a bare number is milliseconds.
    Duration,
    /// One of these words, in any case.
    Choice(&'static [&'static str]),
    /// A map or a list whose shape the help describes. SQL writes it as YAML.
    Structure,
    /// Anything, with a warning: the option tunes a part of Flink that Weir does not have.
    Ignored,
    /// Nothing, because ignoring the option would change results. The help says what to write instead.
    Refused,
}

/// Replaces the settings that name files by the content of those. An error has a setting and its problem.
pub type EmbedFiles = fn(&mut BTreeMap<String, Value>) -> Result<(), (&'static str, String)>;

/// A setting of job files, an option of SQL tables, or both.
#[derive(Clone, Copy, PartialEq, Debug)]
#[allow(unpredictable_function_pointer_comparisons, reason = "names tell settings apart")]
pub struct Setting {
    /// Its name in a job file; empty for an option that only SQL has.
    pub name: &'static str,
    /// Its name in SQL, where a `*` stands for any text. `Some("")` is `name` with `-` for `_`.
    sql: Option<&'static str>,
    /// Its values.
    pub takes: Takes,
    /// The value that it has when it is not given, as a user would write it.
    pub default: Option<&'static str>,
    /// Whether it must be given.
    pub is_required: bool,
    /// Whether its value is hidden wherever a table is shown.
    pub is_secret: bool,
    /// Whether it names files, which `WEIR_JOB_FILES` confines.
    pub is_path: bool,
    /// Whether only Weir sets it: see [`Setting::internal`].
    pub is_internal: bool,
    /// What it does, in Markdown.
    pub help: &'static str,
    /// The feature level that a cluster needs for a job with it.
    pub since: FeatureLevel,
    pub(crate) embed: Option<EmbedFiles>,
}

/// Declares a setting of job files. SQL reaches it as `weir.<name>`, or by the name that [`Setting::sql`]
/// gives it.
pub const fn setting(name: &'static str, takes: Takes, help: &'static str) -> Setting {
    Setting {
        name,
        sql: None,
        takes,
        default: None,
        is_required: false,
        is_secret: false,
        is_path: false,
        is_internal: false,
        help,
        since: FeatureLevel::OLDEST,
        embed: None,
    }
}

/// Declares an option that only SQL has. The connector's [`TableRules`](crate::TableRules) translate it.
pub const fn option(name: &'static str, takes: Takes, help: &'static str) -> Setting {
    setting("", takes, help).sql(name)
}

/// A source that declares this setting learns the simple conditions of a query. The query checks them too,
/// so the source may ignore any of them.
pub const NEEDED_ROWS: Setting = setting(
    "needed_rows",
    Takes::Structure,
    "Set by SQL: conditions outside of which rows may be skipped. Each is `[AND, conditions...]`, \
     `[OR, conditions...]` or `[test, column, texts...]`.",
);

impl Setting {
    /// Makes this option of a table give the setting its value.
    pub const fn sql(self, name: &'static str) -> Setting {
        Setting { sql: Some(name), ..self }
    }

    /// As [`Setting::sql`], with the setting's own name and `-` for `_`.
    pub const fn in_sql(self) -> Setting {
        self.sql("")
    }

    /// Gives it a default.
    pub const fn or(self, default: &'static str) -> Setting {
        Setting { default: Some(default), ..self }
    }

    /// Makes it required.
    pub const fn required(self) -> Setting {
        Setting { is_required: true, ..self }
    }

    /// Marks it as a secret.
    pub const fn secret(self) -> Setting {
        Setting { is_secret: true, ..self }
    }

    /// Marks it as naming files.
    pub const fn path(self) -> Setting {
        Setting { is_path: true, ..self }
    }

    /// Marks a boolean as a fact that only the planner, a catalog or a stored job knows. The reference leaves
    /// it out, and SQL refuses a hint or a `weir.` option that contradicts it.
    pub const fn internal(self) -> Setting {
        Setting { is_internal: true, ..self }
    }

    /// Marks it as new in a release. A cluster below that level refuses a job that has it.
    pub const fn since(self, since: FeatureLevel) -> Setting {
        Setting { since, ..self }
    }

    /// Marks a format's setting as naming files that go with the job. `embed` is called before a job is
    /// submitted, perhaps more than once.
    pub const fn embedded_by(self, embed: EmbedFiles) -> Setting {
        Setting { embed: Some(embed), ..self }
    }

    /// Its name in SQL, if it has one.
    pub fn sql_name(&self) -> Option<Cow<'static, str>> {
        self.sql.map(|sql| if sql.is_empty() { self.name.replace('_', "-").into() } else { sql.into() })
    }
}

/// Reads settings with the types, bounds and defaults that are declared for them.
#[derive(Clone, Copy)]
pub struct Declared<'s, 'a> {
    groups: &'s [&'static [Setting]],
    settings: &'s Settings<'a>,
}

impl<'s, 'a> Declared<'s, 'a> {
    /// Reads `settings` by these declarations.
    pub fn new(groups: &'s [&'static [Setting]], settings: &'s Settings<'a>) -> Self {
        Declared { groups, settings }
    }

    /// The given value, or else the default. A wrong or missing value is recorded as a problem.
    ///
    /// **Panics**: if the setting is not declared, or not with a type that `T` can hold.
    pub fn get<T: FromSetting>(&self, name: &str) -> Option<T> {
        let declared = self.groups.iter().copied().flatten().find(|declared| declared.name == name);
        let declared = declared.unwrap_or_else(|| panic!("the setting '{name}' is not declared"));
        if declared.is_required && !self.settings.has(name) {
            self.settings.problem(name, format!("is missing: expected {}", declared.takes.expected()));
        }
        T::read(self.settings, declared).or_else(|| {
            let default = BTreeMap::from([(name.to_owned(), Value::from(declared.default?))]);
            T::read(&Settings::new("", &default), declared)
        })
    }

    /// As [`Declared::get`], for a setting that has a default or is required.
    pub fn value<T: FromSetting + Default>(&self, name: &str) -> T {
        self.get(name).unwrap_or_default()
    }
}

impl Takes {
    /// The values, in words.
    pub fn expected(&self) -> String {
        match self {
            Takes::Text | Takes::Ignored | Takes::Refused => "text".to_owned(),
            Takes::Texts => "a list of texts".to_owned(),
            Takes::Boolean => "true or false".to_owned(),
            Takes::Integer(min, i64::MAX) => format!("a whole number from {min}"),
            Takes::Integer(min, max) => format!("a whole number from {min} to {max}"),
            Takes::Number(min, max) => format!("a number from {min} to {max}"),
            Takes::Duration => "a duration".to_owned(),
            Takes::Choice(words) => format!("one of {}", words.join(", ")),
            Takes::Structure => "a map or list".to_owned(),
        }
    }
}

/// A type that [`Declared`] can read.
pub trait FromSetting: Sized {
    /// The value that is given, if it is right.
    fn read(settings: &Settings<'_>, declared: &Setting) -> Option<Self>;
}

macro_rules! from_setting {
    ($($of:ty),+: $takes:pat => |$settings:ident, $name:ident| $read:expr) => {$(
        impl FromSetting for $of {
            fn read($settings: &Settings<'_>, declared: &Setting) -> Option<Self> {
                let ($name, $takes) = (declared.name, declared.takes) else {
                    panic!("'{}' is declared as {:?}", declared.name, declared.takes);
                };
                $read
            }
        }
    )+};
}

from_setting!(String: Takes::Text => |settings, name| settings.text(name));
from_setting!(Vec<String>: Takes::Texts => |settings, name| settings.texts(name));
from_setting!(bool: Takes::Boolean => |settings, name| settings.boolean(name));
from_setting!(Duration: Takes::Duration => |settings, name| settings.duration(name));
from_setting!(f64: Takes::Number(min, max) => |settings, name| settings.number(name, min..=max));
from_setting!(&'static str: Takes::Choice(words) => |settings, name| settings.choice(name, words));
from_setting!(i64, u32, u64, usize: Takes::Integer(min, max) => |settings, name| {
    settings.integer(name, min..=max).map(|number| number as Self)
});

#[cfg(test)]
mod tests {
    use super::*;

    const SETTINGS: &[Setting] = &[
        setting("slots", Takes::Integer(1, 256), "").or("8"),
        setting("mode", Takes::Choice(&["fail", "skip"]), "").or("fail"),
        setting("give_up_after", Takes::Duration, "").in_sql(),
        setting("url", Takes::Text, "").required(),
    ];

    #[test]
    fn declaration_gives_bounds_defaults_and_what_is_missing() {
        let given = BTreeMap::from([("slots".to_owned(), 300.into()), ("mode".to_owned(), "SKIP".into())]);
        let settings = Settings::new("", &given);
        let own = Declared::new(&[SETTINGS], &settings);
        assert_eq!((own.value::<u32>("slots"), own.value::<&str>("mode")), (8, "skip"));
        assert_eq!((own.get::<Duration>("give_up_after"), own.get::<String>("url")), (None, None));
        let problems: Vec<String> = settings.finish().iter().map(ToString::to_string).collect();
        let slots = "slots: expected a whole number from 1 to 256, found a whole number: 300";
        assert_eq!(problems, [slots, "url: is missing: expected text"]);
        assert_eq!(SETTINGS[2].sql_name().as_deref(), Some("give-up-after"));
    }
}
