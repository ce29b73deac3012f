//! Declares a table for each file that a statement names by its path. The session reads no file itself: its
//! owner may give it a function that does.

use std::collections::{BTreeMap, BTreeSet};

use weir_core::Value;

use super::relations::Relation;
use super::{Checked, Session};
use crate::problem::SqlProblem;
use crate::query;
use crate::scalar::Length;
use crate::sql_type::{Column, SqlType};
use crate::syntax::statement::{Shown, Statement};
use crate::syntax::table::{ColumnDeclaration, Definition, TableDeclaration};
use crate::syntax::{Name, Path};

/// The declaration that reads the files of a path.
#[derive(Clone, Debug, Default)]
pub struct FileTable {
    /// Its columns.
    pub columns: Vec<Column>,
    /// Those of them that are in the names of directories.
    pub partitioned_by: Vec<String>,
    /// Its options, the connector among them.
    pub options: BTreeMap<String, String>,
    /// The types that columns of text have instead, unless a statement uses their text.
    pub guessed_types: BTreeMap<String, SqlType>,
    /// The patterns by which the source reads some of those.
    pub date_patterns: BTreeMap<String, String>,
    /// Those whose guessed type does not keep all digits.
    pub rounded: BTreeSet<String>,
    /// For the columns that stay text though most values are numbers or dates: the cause and the fix.
    pub doubts: BTreeMap<String, String>,
    /// Whether the files may have rows beyond the sample.
    pub is_partial: bool,
}

/// Looks into the files of a path, with the configuration of the session's jobs. An error says why it cannot.
pub type InferTable = fn(&str, &BTreeMap<String, Value>) -> Result<FileTable, String>;

impl TableDeclaration {
    /// One that no script has written. All its parts have the place of its name.
    pub(super) fn found(
        name: Name,
        columns: Vec<Column>,
        partitioned_by: Vec<String>,
        options: BTreeMap<String, String>,
    ) -> TableDeclaration {
        let position = name.position;
        let named = |text: String| Name { text, position };
        let column = |Column { name, sql_type, is_nullable }| ColumnDeclaration {
            name: named(name),
            definition: Definition::Typed { sql_type, length: Length::Any, is_nullable, metadata: None },
            comment: None,
        };
        TableDeclaration {
            columns: columns.into_iter().map(column).collect(),
            partitioned_by: partitioned_by.into_iter().map(named).collect(),
            options: options.into_iter().map(|(key, value)| (named(key), value)).collect(),
            ..TableDeclaration::named(name)
        }
    }
}

impl Session {
    /// Lets statements name files in the place of tables. Whoever writes them learns what this process can
    /// read, so a server does not allow it.
    #[must_use]
    pub fn with_files(mut self, infer: InferTable) -> Session {
        self.infer_table = Some(infer);
        self
    }

    /// Declares the files of a statement anew, since they may have changed. Returns whether it has any.
    pub(super) fn declare_files(&mut self, statement: &Statement) -> Checked<bool> {
        let mut paths: Vec<Path> = statement.queries().into_iter().flat_map(query::files).collect();
        if let Statement::Describe(path) | Statement::Show(Shown::Columns(path) | Shown::Create(path), _) =
            statement
        {
            paths.extend(path.is_file.then(|| path.clone()));
        }
        let distinct: BTreeMap<&str, &Path> =
            paths.iter().rev().map(|of| (of.name.text.as_str(), of)).collect();
        distinct.values().try_for_each(|path| self.declare_file(path))?;
        Ok(!paths.is_empty())
    }

    fn declare_file(&mut self, path: &Path) -> Checked<()> {
        let position = path.name.position;
        let refused = |reason: String| vec![SqlProblem::new(position, reason)];
        let infer = self.infer_table.ok_or_else(|| {
            let reason = "only `weir sql` finds the columns of a file: run SHOW CREATE TABLE 'path' there, \
                          and declare that table here";
            refused(reason.to_owned())
        })?;
        let found = infer(&path.name.text, &self.settings.job_config()).map_err(refused)?;
        self.declare_found(path, &found, &BTreeSet::new())?;
        let key = self.address(path).map_err(|problem| vec![problem])?.key();
        self.files.insert(key, (path.clone(), found));
        Ok(())
    }

    /// Declares the table of a path. Its columns get their guessed types, unless they are among the `texts`.
    pub(super) fn declare_found(
        &mut self,
        path: &Path,
        found: &FileTable,
        texts: &BTreeSet<String>,
    ) -> Checked<()> {
        let (mut columns, mut options) = (found.columns.clone(), found.options.clone());
        for column in columns.iter_mut().filter(|column| !texts.contains(&column.name)) {
            if let Some(guessed) = found.guessed_types.get(&column.name) {
                column.sql_type = guessed.clone();
            }
        }
        // A job has this setting only if it may need it.
        if !found.is_partial && found.guessed_types.keys().all(|name| texts.contains(name)) {
            options.remove("weir.source.usual_nulls");
        }
        let mut patterns = found.date_patterns.clone();
        patterns.retain(|name, _| !texts.contains(name));
        if !patterns.is_empty() {
            options.insert("weir.source.timestamps".to_owned(), yaml_map(&patterns));
        }
        let address = self.address(path).map_err(|problem| vec![problem])?;
        let name = Name { text: address.key(), position: path.name.position };
        let declaration = TableDeclaration::found(name, columns, found.partitioned_by.clone(), options);
        let (table, _) = self.checked_table(&declaration)?;
        self.set_visible(address, Relation::Table(Box::new((table, declaration))));
        Ok(())
    }
}

/// The value of an option that is a map. A name from a header may have any character.
fn yaml_map(entries: &BTreeMap<String, String>) -> String {
    let escaped = |character: char| match character {
        '"' | '\\' => format!("\\{character}"),
        _ if character.is_control() => format!("\\u{:04x}", u32::from(character)),
        _ => character.to_string(),
    };
    let quoted = |text: &str| format!("\"{}\"", String::from_iter(text.chars().map(escaped)));
    let entries = entries.iter().map(|(name, value)| format!("{}: {}", quoted(name), quoted(value)));
    format!("{{{}}}", Vec::from_iter(entries).join(", "))
}
