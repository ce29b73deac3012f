//! Decides which columns of the type `char(n)` are read without the blanks that fill them up. *Pure*.
//!
//! PostgreSQL prints those blanks, and ignores them in comparisons. A job compares texts exactly, and its
//! planner does not know the table's types. So the planner names the columns that a query compares with a
//! literal, and the reader trims those that turn out to be `char(n)`. All others stay as they are printed.

use weir_connector_spec::Takes::{Choice, Texts};
use weir_connector_spec::{Declared, Setting, setting};
use weir_core::Settings;

/// What the settings of a reader say of the padding.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Padding {
    /// Whether all columns are trimmed, or none; `None` if the user has not chosen.
    trims_all: Option<bool>,
    compared_columns: Vec<String>,
}

impl Padding {
    /// The name of the type in `pg_type`.
    pub const TYPE_NAME: &str = "bpchar";
    /// The name of the setting that SQL fills in.
    pub const COMPARED_COLUMNS: &str = "compared_columns";
    /// The settings that a kind declares for it.
    pub const SETTINGS: &[Setting] = &[
        setting(
            "char_padding",
            Choice(&["keep", "trim"]),
            "The trailing blanks of PostgreSQL's `char(n)`; by default trimmed only in `compared_columns`.",
        )
        .in_sql(),
        setting(Self::COMPARED_COLUMNS, Texts, "Set by SQL: the columns that are compared with a literal."),
    ];

    /// Reads those settings.
    pub fn read(settings: &Settings<'_>) -> Padding {
        let own = Declared::new(&[Self::SETTINGS], settings);
        Padding {
            trims_all: own.get::<&str>("char_padding").map(|choice| choice == "trim"),
            compared_columns: own.value(Self::COMPARED_COLUMNS),
        }
    }

    /// Whether the user has chosen for all columns.
    pub fn is_chosen(&self) -> bool {
        self.trims_all.is_some()
    }

    /// Whether a column of the job is trimmed. `type_name` is as for [`crate::values::fits`].
    pub fn trims(&self, column: &str, type_name: &str) -> bool {
        let is_compared = || self.compared_columns.iter().any(|name| name == column);
        type_name == Self::TYPE_NAME && self.trims_all.unwrap_or_else(is_compared)
    }
}
