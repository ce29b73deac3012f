//! Columns of the type `char(n)` are read without the blanks that fill them up: PostgreSQL prints those and
//! ignores them in comparisons, but a job compares texts exactly. *Pure*.

use weir_connector_api::Result;
use weir_connector_spec::Takes::Ignored;
use weir_connector_spec::{Setting, setting};
use weir_core::Settings;

use crate::refused;

const CHOICE: &str = "char_padding";
/// The coordinator leaves it, or adds it, in a job whose state Weir 0.3 has begun.
const COMPARED_COLUMNS: &str = "compared_columns";

/// What the settings say of the padding in a job's state. They change no value that is read.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Padding {
    is_demanded: bool,
    /// The only columns that the state has without padding; `None` if it has all so.
    trimmed_in_state: Option<Vec<String>>,
}

impl Padding {
    /// The name of the type in `pg_type`.
    pub const TYPE_NAME: &str = "bpchar";
    /// The settings that a kind declares for it.
    pub const SETTINGS: &[Setting] = &[
        setting(CHOICE, Ignored, "PostgreSQL's `char(n)` is always read without its padding.").in_sql(),
        setting(COMPARED_COLUMNS, Ignored, ""),
    ];

    /// Reads those settings. A stored job with `keep` must open, so only [`Padding::check`] refuses that.
    pub fn read(settings: &Settings<'_>) -> Padding {
        let choice = settings.choice(CHOICE, &["keep", "trim"]);
        let trimmed_in_state = settings.texts(COMPARED_COLUMNS).filter(|_| choice.is_none());
        Padding { is_demanded: choice == Some("keep"), trimmed_in_state }
    }

    /// Checks that a column of the type may be trimmed.
    ///
    /// **Errors**: the settings ask for its padding, or the state may have it.
    pub fn check(&self, column: &str) -> Result<()> {
        if self.is_demanded {
            return Err(refused(format!(
                "the column '{column}' is always read without its padding: remove 'char-padding' (in YAML \
                 'char_padding'), use RPAD where you need the blanks, and start the job without state"
            )));
        }
        if self.trimmed_in_state.as_ref().is_some_and(|names| names.iter().all(|name| name != column)) {
            return Err(refused(format!(
                "the column '{column}' is read without its padding, but Weir 0.3 may have left padded values \
                 in the job's state or keys: empty its outputs and start it without state (`weir apply \
                 --fresh`), or run `weir apply --rebuild` if all its sinks have keys and it has no jdbc scan"
            )));
        }
        Ok(())
    }
}
