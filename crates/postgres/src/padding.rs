//! Columns of the type `char(n)` are read without the blanks that fill them up: PostgreSQL prints those and
//! ignores them in comparisons, but a job compares texts exactly. *Pure*.

use weir_connector_spec::Takes::{Choice, Ignored};
use weir_connector_spec::{Setting, setting};
use weir_core::Settings;

/// What the settings of a stored job say of the padding in its state. They change no value that is read.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Padding {
    /// Whether all columns were trimmed, or none; `None` if only the compared ones were.
    trimmed_all: Option<bool>,
    compared_columns: Vec<String>,
}

impl Padding {
    /// The name of the type in `pg_type`.
    pub const TYPE_NAME: &str = "bpchar";
    /// The settings that a kind declares for it.
    pub const SETTINGS: &[Setting] = &[
        setting(
            "char_padding",
            Choice(&["trim"]),
            "Has no effect: PostgreSQL's `char(n)` is always trimmed.",
        )
        .in_sql(),
        setting("compared_columns", Ignored, ""),
    ];

    /// Reads those settings. A stored job with `keep` must open, so only [`Padding::check`] refuses that.
    pub fn read(settings: &Settings<'_>) -> Padding {
        Padding {
            trimmed_all: settings.choice("char_padding", &["keep", "trim"]).map(|choice| choice == "trim"),
            compared_columns: settings.texts("compared_columns").unwrap_or_default(),
        }
    }

    /// Checks that a column of the type may be trimmed.
    ///
    /// **Errors**: the settings ask for its padding.
    pub fn check(&self, column: &str) -> Result<(), String> {
        if self.trimmed_all != Some(false) {
            return Ok(());
        }
        Err(format!(
            "the column '{column}' is always read without its padding: remove 'char-padding' (in YAML \
             'char_padding'), use RPAD where you need the blanks, and rebuild the job if it has state"
        ))
    }

    /// Whether Weir 0.3 trimmed a column of the type under these settings.
    pub fn was_trimmed(&self, column: &str) -> bool {
        self.trimmed_all.unwrap_or_else(|| self.compared_columns.iter().any(|name| name == column))
    }
}
