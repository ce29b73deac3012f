//! `CREATE`: checks declarations and writes them into the catalog of a session. The session calls
//! it. It must not know how a table is read or written.

use std::collections::{BTreeMap, BTreeSet};

use sqlparser::ast::{BinaryOperator, Expr};
use sqlparser::tokenizer::TokenWithSpan;
use weir_expr::Functions;

use super::relations::Relation;
use super::{Checked, Preparation, Session, Step, done, like};
use crate::catalog::{Origin, SqlCatalog, Table, TableColumn, View, Watermark};
use crate::problem::{Result, SqlProblem};
use crate::scalar::{self, Length, Scalar, Scope};
use crate::sql_type::{Column, SqlType};
use crate::syntax::statement::{Creation, Insert, ViewDeclaration, Work};
use crate::syntax::table::{ColumnDeclaration, Definition, Expression, TableDeclaration};
use crate::syntax::{self, Name, Path};
use crate::{query, tables};

impl Preparation<'_> {
    /// Declares a table. Returns the insert that fills it, if it has a query.
    pub(super) fn create_table(
        &mut self,
        creation: &Creation,
        mut declaration: TableDeclaration,
    ) -> Checked<Option<Work>> {
        let (session, path, one) = (&mut self.session, &creation.path, |problem| vec![problem]);
        let Some(address) = session.free_address(creation).map_err(one)? else {
            self.steps.push(Step::done(format!("'{}' exists already", path.name.text)));
            return Ok(None);
        };
        let key = address.key();
        if declaration.query.is_some() && session.temporary.contains_key(&key) {
            let reason =
                format!("a temporary '{key}' would hide the new table from its query: drop that first");
            return Err(one(SqlProblem::new(path.name.position, reason)));
        }
        declaration.name.text.clone_from(&key);
        let mut warnings = without_repeated(&mut declaration.options);
        let (declaration, insert) = session.completed(declaration, path).map_err(one)?;
        let outside = address.database.as_ref().filter(|of| !creation.is_temporary && session.is_outside(of));
        if let Some(database) = outside {
            // Of two scripts that race, only one may fill the table.
            let may_be_done = creation.may_exist && insert.is_none();
            self.create_outside_table((database, &path.name), declaration, may_be_done)?;
        } else {
            let (table, of_options) = session.checked_table(&declaration)?;
            warnings.extend(of_options.into_iter().chain(session.hiding_warning(creation, &key)));
            let table = Relation::Table(Box::new((table, declaration)));
            let table = session.admitted(&address, table, creation.is_temporary).map_err(one)?;
            session.store(address, table, creation.is_temporary);
        }
        self.steps.push(done(format!("table '{key}' is created"), warnings));
        Ok(insert.map(|insert| Work::Inserts(vec![insert])))
    }
}

/// Keeps the last of the options with one key, as Flink does. Returns a warning for each of the others.
fn without_repeated(options: &mut Vec<(Name, String)>) -> Vec<SqlProblem> {
    let last: BTreeMap<String, usize> =
        options.iter().enumerate().map(|(at, (key, _))| (key.text.clone(), at)).collect();
    let mut warnings = Vec::new();
    for (at, (key, value)) in std::mem::take(options).into_iter().enumerate() {
        if last[&key.text] == at {
            options.push((key, value));
        } else {
            let reason = format!("the option '{}' is given again, and the last value counts", key.text);
            warnings.push(SqlProblem::new(key.position, reason));
        }
    }
    warnings
}

impl Session {
    /// Writes the computed columns anew if the time zone has changed: as in Flink, that of a query counts.
    ///
    /// **Errors**: one of them cannot be computed in this zone.
    pub(super) fn follow_time_zone(&mut self) -> Checked<()> {
        let (zone, mut problems) = (self.settings.time_zone(), Vec::new());
        if zone == self.zone_of_tables {
            return Ok(());
        }
        for (name, declaration) in &self.declarations {
            let mut table = without_columns(declaration, &self.catalog);
            add_columns(declaration, zone, &self.catalog.functions, &mut table, &mut problems);
            self.catalog.tables.insert(name.clone(), table);
        }
        self.zone_of_tables = zone.to_owned();
        if problems.is_empty() { Ok(()) } else { Err(problems) }
    }

    /// The table of a declaration, and warnings. Wrong options are among these: a file of declarations may
    /// have tables that a script does not use.
    pub(super) fn checked_table(&self, declaration: &TableDeclaration) -> Checked<(Table, Vec<SqlProblem>)> {
        let (mut table, mut problems) = (without_columns(declaration, &self.catalog), Vec::new());
        add_columns(
            declaration,
            self.settings.time_zone(),
            &self.catalog.functions,
            &mut table,
            &mut problems,
        );
        let (mut wrong, mut warnings) = tables::check(&table);
        // A table without options is a template for LIKE.
        wrong.retain(|_| !table.options.is_empty());
        if !problems.is_empty() {
            problems.extend(wrong);
            problems.sort_by_key(|problem| problem.position);
            return Err(problems);
        }
        for problem in wrong {
            warnings.push(SqlProblem { reason: format!("no query can use {}", problem.reason), ..problem });
        }
        Ok((table, warnings))
    }

    /// The declaration with what `LIKE`, `AS` and its connector add to it, and the insert of `AS`.
    fn completed(
        &self,
        mut declaration: TableDeclaration,
        path: &Path,
    ) -> Result<(TableDeclaration, Option<Insert>)> {
        if let Some(like) = declaration.like.take() {
            let (_, other) = self.declared("table", &like.table)?;
            declaration = like::merged(declaration, &like, other)?;
            keep_strict_booleans(&mut declaration, other, &self.catalog);
        }
        let position = declaration.name.position;
        let named = |text: &str| Name { text: text.to_owned(), position };
        let (mut more, mut insert) = (Vec::new(), None);
        if let Some(query) = declaration.query.take() {
            more = query::describe(&query, &self.catalog, &self.settings)?;
            let columns = more.iter().map(|column| named(&column.name)).collect();
            let (path, table) = (path.clone(), declaration.name.clone());
            insert = Some(Insert { path, table, options: Vec::new(), fixed: Vec::new(), columns, query });
        } else if !declaration.columns.iter().any(is_physical)
            && let Some(own) = tables::own_table(&without_columns(&declaration, &self.catalog))?
        {
            let text = format!("`{}` - INTERVAL '{}' SECOND", own.event_time, own.delay_s);
            let tokens = syntax::tokenize(&text)?;
            let expr = syntax::parser(tokens.clone()).parse_expr()?;
            declaration.watermark.get_or_insert((named(own.event_time), Expression { expr, tokens }));
            more = own.columns;
        }
        for Column { name, sql_type, is_nullable } in more {
            if declaration.columns.iter().all(|column| column.name.text != name) {
                let definition =
                    Definition::Typed { sql_type, length: Length::Any, is_nullable, metadata: None };
                declaration.columns.push(ColumnDeclaration { name: named(&name), definition, comment: None });
            }
        }
        Ok((declaration, insert))
    }

    pub(super) fn create_view(
        &mut self,
        creation: &Creation,
        view: ViewDeclaration,
        bound: &mut query::BoundViews,
    ) -> Result<Step> {
        let Some(address) = self.free_address(creation)? else {
            return Ok(Step::done(format!("'{}' exists already", creation.path.name.text)));
        };
        let key = address.key();
        let view = self.view(&key, view.query, &view.columns, bound)?;
        let warning = self.hiding_warning(creation, &key);
        let hides = creation.is_temporary && self.has_permanent(&key);
        let view = self.admitted(&address, Relation::View(Box::new(view)), creation.is_temporary)?;
        self.store(address, view, creation.is_temporary);
        if hides {
            *bound = query::BoundViews::default();
            self.check_view_ends(&key, &creation.path.name)?;
        }
        Ok(done(format!("view '{key}' is created"), warning))
    }

    /// The view of a query. Its columns get the `names`, if there are any.
    pub(super) fn view(
        &self,
        key: &str,
        tokens: Vec<TokenWithSpan>,
        names: &[Name],
        bound: &mut query::BoundViews,
    ) -> Result<View> {
        let mut columns = query::describe_view(&tokens, &self.catalog, &self.settings, bound)?;
        if let Some(first) = names.first().filter(|_| names.len() != columns.len()) {
            let reason = format!("{} columns are named, and the query has {}", names.len(), columns.len());
            return Err(SqlProblem::new(first.position, reason));
        }
        once_each(names)?;
        columns.iter_mut().zip(names).for_each(|(column, name)| column.name.clone_from(&name.text));
        let database = self.catalog.namespace.current.clone();
        Ok(View {
            name: key.to_owned(),
            database,
            seen: BTreeMap::new(),
            columns,
            tokens,
            is_in_cluster: false,
        })
    }

    /// Refuses a view that reads what it has just taken the place of.
    pub(super) fn check_view_ends(&mut self, key: &str, name: &Name) -> Result<()> {
        let Some(view) = self.catalog.views.get(key) else { return Ok(()) };
        if query::describe(&view.tokens, &self.catalog, &self.settings).is_ok() {
            return Ok(());
        }
        self.forget(key);
        Err(SqlProblem::new(
            name.position,
            format!("the view '{key}' would read itself: give it another name"),
        ))
    }
}

/// Refuses a list that has the name of a column twice.
pub(super) fn once_each<'a>(names: impl IntoIterator<Item = &'a Name>) -> Result<()> {
    let mut seen = BTreeSet::new();
    match names.into_iter().find(|name| !seen.insert(&name.text)) {
        Some(name) => {
            Err(SqlProblem::new(name.position, format!("the column '{}' is named twice", name.text)))
        }
        None => Ok(()),
    }
}

/// Finds a column by a name of the script. `what` says which columns these are.
pub(super) fn find<'a>(columns: &'a [Column], name: &Name, what: &str) -> Result<&'a Column> {
    columns.iter().find(|column| column.name == name.text).ok_or_else(|| {
        let names = columns.iter().map(|column| column.name.as_str());
        SqlProblem::new(name.position, format!("there is no {what} '{}'", name.text)).near(&name.text, names)
    })
}

fn is_physical(column: &ColumnDeclaration) -> bool {
    matches!(column.definition, Definition::Typed { metadata: None, .. })
}

fn without_columns(declaration: &TableDeclaration, catalog: &SqlCatalog) -> Table {
    let options = declaration.options.iter();
    let lengths = declaration.columns.iter().filter_map(|column| match column.definition {
        Definition::Typed { length, metadata: None, .. } if length != Length::Any => {
            Some((column.name.text.clone(), length))
        }
        _ => None,
    });
    tables::in_usual_spelling(Table {
        name: declaration.name.text.clone(),
        own_name: declaration.own_name.clone(),
        position: declaration.name.position,
        columns: Vec::new(),
        lengths: lengths.collect(),
        primary_key: declaration.primary_key.iter().map(|name| name.text.clone()).collect(),
        partitioned_by: declaration.partitioned_by.iter().map(|name| name.text.clone()).collect(),
        watermark: None,
        options: options.map(|(key, value)| (key.text.clone(), (value.clone(), key.position))).collect(),
        connectors: catalog.connectors.clone(),
    })
}

/// A catalog calls MySQL's `TINYINT(1)` a `BOOLEAN`, and makes its table refuse other numbers than 0 and 1.
/// The user has not chosen that type, so the check goes with the column, also without the other options.
fn keep_strict_booleans(own: &mut TableDeclaration, other: &TableDeclaration, catalog: &SqlCatalog) {
    const OPTION: &str = "strict-booleans-by-default";
    let is_strict =
        |(key, value): &(Name, String)| key.text == "strict-types" && value.eq_ignore_ascii_case("true");
    let is_boolean = |column: &ColumnDeclaration| {
        matches!(column.definition, Definition::Typed { sql_type: SqlType::Boolean, .. })
    };
    let table = without_columns(own, catalog);
    if other.options.iter().any(is_strict)
        && other.columns.iter().any(is_boolean)
        && tables::source_takes(&table, "strict_booleans_by_default")
    {
        own.options.retain(|(key, _)| key.text != OPTION);
        own.options.push((Name { text: OPTION.to_owned(), position: own.name.position }, "true".to_owned()));
    }
}

/// Gives a table its columns and its watermark, and checks what names them.
fn add_columns(
    declaration: &TableDeclaration,
    zone: &str,
    functions: &Functions,
    table: &mut Table,
    problems: &mut Vec<SqlProblem>,
) {
    let typed = |declared: &ColumnDeclaration| {
        let Definition::Typed { sql_type, is_nullable, metadata, .. } = &declared.definition else {
            return None;
        };
        let name = declared.name.text.clone();
        let is_nullable = *is_nullable && !table.primary_key.contains(&name);
        let origin = metadata
            .clone()
            .map_or(Origin::Physical, |(key, is_virtual)| Origin::Metadata { key, is_virtual });
        Some(TableColumn { column: Column { name, sql_type: sql_type.clone(), is_nullable }, origin })
    };
    let read: Vec<Column> = declaration.columns.iter().filter_map(typed).map(|of| of.column).collect();
    let physical = declaration.columns.iter().filter(|column| is_physical(column));
    let physical: Vec<Column> = physical.filter_map(typed).map(|of| of.column).collect();
    let mut columns = Vec::new();
    for declared in &declaration.columns {
        match &declared.definition {
            Definition::Typed { .. } => columns.extend(typed(declared)),
            Definition::Computed(expr) => {
                match computed(&declared.name, expr, &mut Row { columns: &read, zone, functions }) {
                    Ok(column) => columns.push(column),
                    Err(problem) => problems.push(problem.or_at(declared.name.position)),
                }
            }
        }
    }
    table.columns = columns;
    if physical.is_empty() {
        problems.push(SqlProblem::new(table.position, "a table needs at least one column with a type"));
    }
    if let Some(of) = table.columns.iter().find(|of| of.column.sql_type == SqlType::Null) {
        let reason = format!("the column '{}' is a bare NULL: CAST it to a type", of.column.name);
        problems.push(SqlProblem::new(table.position, reason));
    }
    problems.extend(once_each(declaration.columns.iter().map(|column| &column.name)).err());
    problems.extend(once_each(&declaration.primary_key).err());
    let partitions = Vec::from_iter(declaration.partitioned_by.iter().map(|item| {
        let column = declaration.transform(item).map_or(item.text.as_str(), |of| of.column);
        Name { text: column.to_owned(), position: item.position }
    }));
    let named = declaration.primary_key.iter().chain(&partitions);
    problems.extend(named.filter_map(|name| find(&physical, name, "physical column").err()));
    if let Some((name, expr)) = &declaration.watermark
        && table.columns.len() == declaration.columns.len()
    {
        match watermark(table, (name, &expr.expr), zone, functions) {
            Ok(watermark) => table.watermark = Some(watermark),
            Err(problem) => problems.push(problem.or_at(name.position)),
        }
    }
}

fn computed(name: &Name, expr: &Expr, row: &mut Row<'_>) -> Result<TableColumn> {
    let column = |sql_type, is_nullable| Column { name: name.text.clone(), sql_type, is_nullable };
    if expr.to_string().eq_ignore_ascii_case("PROCTIME()") {
        return Ok(TableColumn {
            column: column(SqlType::TimestampLtz(3), false),
            origin: Origin::ProcessingTime,
        });
    }
    let value = scalar::lower(expr, row)?;
    Ok(TableColumn {
        column: column(value.sql_type.clone(), value.is_nullable),
        origin: Origin::Computed(value),
    })
}

fn watermark(
    table: &Table,
    (name, expr): (&Name, &Expr),
    zone: &str,
    functions: &Functions,
) -> Result<Watermark> {
    let candidates = table.columns.iter().filter(|of| !matches!(of.origin, Origin::ProcessingTime));
    let candidates: Vec<Column> = candidates.map(|of| of.column.clone()).collect();
    let column = find(&candidates, name, "column of event time")?;
    if !matches!(column.sql_type, SqlType::Timestamp(_) | SqlType::TimestampLtz(_)) {
        let reason = format!(
            "an event time is TIMESTAMP or TIMESTAMP_LTZ, and '{}' is {}: compute one by TO_TIMESTAMP_LTZ",
            column.name, column.sql_type
        );
        return Err(SqlProblem::new(name.position, reason));
    }
    if let Some(delay_us) = delay_us(&column.name, expr).ok().flatten().filter(|us| *us >= 0) {
        return Ok(Watermark { column: column.name.clone(), delay_us, progress: None });
    }
    let value = scalar::lower(expr, &mut Row { columns: &candidates, zone, functions })?;
    let sql_type = match (&value.sql_type, &column.sql_type) {
        (SqlType::Timestamp(_) | SqlType::TimestampLtz(_), SqlType::Timestamp(_)) => SqlType::Timestamp(6),
        (SqlType::Timestamp(_) | SqlType::TimestampLtz(_), _) => SqlType::TimestampLtz(6),
        (other, _) => {
            let example = format!("AS {} - INTERVAL '5' SECOND", column.name);
            let reason =
                format!("a watermark is a timestamp, and this is {other}: write, for example, {example}");
            return Err(SqlProblem::new(name.position, reason));
        }
    };
    let computed = |name: &str| match &table.columns.iter().find(|of| of.column.name == name)?.origin {
        Origin::Computed(value) => Some(value.clone()),
        _ => None,
    };
    let progress = scalar::cast(value.substitute(computed), &sql_type, zone)?;
    Ok(Watermark { column: column.name.clone(), delay_us: 0, progress: Some(progress) })
}

/// How far an expression is behind a column, if it is that column less intervals.
fn delay_us(column: &str, expr: &Expr) -> Result<Option<i64>> {
    Ok(match expr {
        Expr::Identifier(name) if name.value == column => Some(0),
        Expr::Nested(inner) => delay_us(column, inner)?,
        Expr::BinaryOp { left, op: BinaryOperator::Minus, right } => {
            delay_us(column, left)?.zip(scalar::interval_us(right)?).map(|(one, two)| one.saturating_add(two))
        }
        Expr::Function(_) => match query::shifted(expr) {
            Some((time, by_us)) => delay_us(column, time)?.map(|us| us.saturating_sub(by_us)),
            None => None,
        },
        _ => None,
    })
}

/// An expression that names no column.
pub(super) fn constant(expr: &Expr, zone: &str, functions: &Functions) -> Result<Scalar> {
    scalar::lower(expr, &mut Row { columns: &[], zone, functions })
}

/// What the expression of a computed column can name: columns that are not computed, the wall clock, and
/// random values.
struct Row<'a> {
    columns: &'a [Column],
    zone: &'a str,
    functions: &'a Functions,
}

impl Scope for Row<'_> {
    fn resolve(&mut self, expr: &Expr) -> Result<Option<Scalar>> {
        let path = match expr {
            Expr::Identifier(name) => std::slice::from_ref(name),
            Expr::CompoundIdentifier(path) => path.as_slice(),
            Expr::Function(_) => {
                let sql_type = SqlType::TimestampLtz(3);
                let clock =
                    Scalar::column(&Column { name: tables::CLOCK.to_owned(), sql_type, is_nullable: false });
                return match expr.to_string().to_uppercase().as_str() {
                    "NOW()" | "CURRENT_TIMESTAMP" | "CURRENT_ROW_TIMESTAMP()" | "PROCTIME()" => {
                        Ok(Some(clock))
                    }
                    "LOCALTIMESTAMP" => scalar::cast(clock, &SqlType::Timestamp(3), self.zone).map(Some),
                    "CURRENT_DATE" => scalar::cast(clock, &SqlType::Date, self.zone).map(Some),
                    "CURRENT_TIME" | "LOCALTIME" => {
                        scalar::cast(clock, &SqlType::Time(0), self.zone).map(Some)
                    }
                    _ => Ok(None),
                };
            }
            _ => return Ok(None),
        };
        let Some((first, fields)) = path.split_first() else { return Ok(None) };
        let name = Name { text: first.value.clone(), position: first.span.into() };
        let column = find(self.columns, &name, "physical or metadata column").map(Scalar::column);
        let column = column.or_else(|problem| scalar::named_constant(first).ok_or(problem))?;
        fields.iter().try_fold(column, scalar::field).map(Some)
    }

    fn time_zone(&self) -> &str {
        self.zone
    }

    fn functions(&self) -> &Functions {
        self.functions
    }

    fn random_bytes(&self) -> Option<Scalar> {
        let name = tables::RANDOM.to_owned();
        Some(Scalar::column(&Column { name, sql_type: SqlType::Bytes, is_nullable: false }))
    }
}
