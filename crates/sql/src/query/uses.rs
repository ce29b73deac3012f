//! Finds what queries do with columns, by their names alone. The session asks before it gives the columns of
//! a file their types. It must not know tables, so two columns of one name are one.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use sqlparser::ast::{
    BinaryOperator, CastKind, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, WindowType,
    visit_expressions,
};
use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::ast::{Body, Constraint, From, Item, Select};
use super::{on_large_stack, parse};
use crate::syntax::script::is_word;

/// The functions that take any type, and work on its text.
const TEXT_FUNCTIONS: [&str; 5] = ["CONCAT", "CONCAT_WS", "IS_ALPHA", "IS_DECIMAL", "IS_DIGIT"];

/// Names of columns.
pub type Names = BTreeSet<String>;

/// What some queries do with columns. An operand counts only if it is a bare column.
#[derive(Debug, Default)]
pub struct ColumnUses {
    /// All words of the queries.
    pub words: Names,
    /// Whether one reads columns without naming them, as `*` does.
    reads_unnamed: bool,
    /// Those that become text, whatever their type is.
    pub spelled: Names,
    /// The operands of `CAST` and `TRY_CAST`.
    pub cast: Names,
    /// The operands of `TRY_CAST`.
    pub tried: Names,
    /// The operands of any cast, and of the functions that read or clean a text.
    pub parsed: Names,
    /// Those that are sorted, or whose order decides a result.
    ordered: Names,
    /// The aliases of casts and of parsed times.
    computed: Names,
    /// Columns that are compared with each other.
    pub compared: Vec<[String; 2]>,
    /// Columns and their aliases.
    renamed: Vec<[String; 2]>,
}

impl ColumnUses {
    /// Counts a query. Nothing but its words if it cannot be read, which binding it reports.
    pub fn add(&mut self, tokens: &[TokenWithSpan]) {
        for TokenWithSpan { token, .. } in tokens {
            if let Token::Word(word) = token {
                self.words.insert(word.value.clone());
            }
            self.reads_unnamed |= is_word(token, "TABLE") || is_word(token, "NATURAL");
        }
        let _ = on_large_stack(|| {
            for query in &parse::parse(tokens)?.all {
                self.add_body(&query.body);
                self.ordered.extend(query.order_by.iter().filter_map(|by| name_of(&by.expr)));
                query.order_by.iter().for_each(|by| self.add_expression(&by.expr));
                self.reads_unnamed |= query.with.iter().any(|(alias, _)| !alias.columns.is_empty());
            }
            Ok(())
        });
    }

    /// Whether a column may be read.
    pub fn reads(&self, name: &str) -> bool {
        self.reads_unnamed || self.words.contains(name)
    }

    /// The columns whose order matters, under all their names.
    pub fn ordered(&self) -> Names {
        self.with_aliases(&self.ordered.difference(&self.computed).cloned().collect())
    }

    /// These columns under all their names.
    pub fn with_aliases(&self, names: &Names) -> Names {
        spread(names, &Vec::from_iter(&self.renamed))
    }

    /// The same with the columns that they are compared with.
    pub fn with_compared(&self, names: &Names) -> Names {
        spread(names, &Vec::from_iter(self.renamed.iter().chain(&self.compared)))
    }

    fn add_body(&mut self, body: &Body) {
        match body {
            Body::Select(select) => self.add_select(select),
            Body::Set(first, steps) => {
                self.add_body(first);
                steps.iter().for_each(|step| self.add_body(&step.right));
            }
            Body::Table(_) | Body::Values(_) | Body::Nested(_) => {}
        }
    }

    fn add_select(&mut self, select: &Select) {
        for item in &select.items {
            let Item::One(expr, alias) = item else {
                self.reads_unnamed = true;
                continue;
            };
            self.add_expression(expr);
            match (name_of(expr), alias) {
                (Some(name), Some(alias)) => self.renamed.push([name, alias.value.clone()]),
                (None, Some(alias)) if is_conversion(expr) => _ = self.computed.insert(alias.value.clone()),
                _ => {}
            }
        }
        select.from.iter().for_each(|from| self.add_from(from));
        let conditions = select.filter.iter().chain(&select.having).chain(&select.qualify);
        conditions.chain(select.group_by.iter().flatten().flatten()).for_each(|of| self.add_expression(of));
    }

    fn add_from(&mut self, from: &From) {
        let factors = std::iter::once(&from.first).chain(from.joins.iter().map(|join| &join.right));
        self.reads_unnamed |= factors.filter_map(|of| of.alias.as_ref()).any(|of| !of.columns.is_empty());
        for join in &from.joins {
            match &join.constraint {
                Constraint::On(condition) => self.add_expression(condition),
                Constraint::Using(names) => {
                    self.compared.extend(names.iter().map(|name| [name.value.clone(), name.value.clone()]));
                }
                Constraint::None | Constraint::Natural => {}
            }
        }
    }

    fn add_expression(&mut self, whole: &Expr) {
        let _: ControlFlow<()> = visit_expressions(whole, |expr| {
            match expr {
                Expr::Cast { kind, expr: operand, data_type, .. } => {
                    let to = data_type.to_string();
                    let is_to_text = ["STRING", "VARCHAR", "CHAR"].iter().any(|text| to.starts_with(text));
                    let name = name_of(operand);
                    self.spelled.extend(name.clone().filter(|_| is_to_text));
                    self.tried.extend(name.clone().filter(|_| *kind == CastKind::TryCast));
                    self.cast.extend(name.clone());
                    self.parsed.extend(name);
                }
                Expr::BinaryOp { left, op, right } => self.add_operation([name_of(left), name_of(right)], op),
                Expr::Between { expr: operand, .. } => self.ordered.extend(name_of(operand)),
                Expr::Function(call) => self.add_call(call),
                _ => {}
            }
            ControlFlow::Continue(())
        });
    }

    fn add_operation(&mut self, operands: [Option<String>; 2], operator: &BinaryOperator) {
        use BinaryOperator::{Eq, Gt, GtEq, Lt, LtEq, NotEq, StringConcat};
        let names = operands.iter().flatten().cloned();
        match operator {
            StringConcat => self.spelled.extend(names),
            Lt | LtEq | Gt | GtEq => self.ordered.extend(names),
            _ => {}
        }
        if let ([Some(left), Some(right)], Eq | NotEq | Lt | LtEq | Gt | GtEq) = (operands, operator) {
            self.compared.push([left, right]);
        }
    }

    fn add_call(&mut self, call: &Function) {
        if let Some(WindowType::WindowSpec(window)) = &call.over {
            self.ordered.extend(window.order_by.iter().filter_map(|by| name_of(&by.expr)));
        }
        let FunctionArguments::List(list) = &call.args else { return };
        let names = list.args.iter().filter_map(|argument| match argument {
            FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => name_of(expr),
            _ => None,
        });
        match call.name.to_string().to_uppercase().as_str() {
            "MIN" | "MAX" | "LEAST" | "GREATEST" => self.ordered.extend(names),
            "TO_DATE" | "TO_TIMESTAMP" | "REPLACE" | "REGEXP_REPLACE" | "NULLIF" => self.parsed.extend(names),
            function if TEXT_FUNCTIONS.contains(&function) => self.spelled.extend(names),
            _ => {}
        }
    }
}

/// The column that an expression is, without its table.
fn name_of(expr: &Expr) -> Option<String> {
    match expr {
        Expr::Nested(inner) => name_of(inner),
        Expr::Identifier(name) => Some(name.value.clone()),
        Expr::CompoundIdentifier(parts) => parts.last().map(|name| name.value.clone()),
        _ => None,
    }
}

fn is_conversion(expr: &Expr) -> bool {
    match expr {
        Expr::Function(call) => call.name.to_string().to_uppercase().starts_with("TO_"),
        _ => matches!(expr, Expr::Cast { .. }),
    }
}

/// The names, and all that a chain of pairs leads to.
fn spread(names: &Names, pairs: &[&[String; 2]]) -> Names {
    let mut found = names.clone();
    while let Some(pair) = pairs.iter().find(|pair| found.contains(&pair[0]) != found.contains(&pair[1])) {
        found.extend(pair.iter().cloned());
    }
    found
}
