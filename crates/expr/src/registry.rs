//! All functions by name: those of this crate, DataFusion's, except those that are not repeatable or not
//! bounded, and those that a program adds. `check` asks which names exist; for `compile` this is DataFusion's
//! context.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, LazyLock};

use arrow_schema::{DataType, Field, FieldRef, Schema};
use datafusion_common::config::ConfigOptions;
use datafusion_common::{Result, TableReference, not_impl_err, plan_err};
use datafusion_expr::planner::{ContextProvider, ExprPlanner, TypePlanner};
use datafusion_expr::{AggregateUDF, HigherOrderUDF, ScalarUDF, TableSource, Volatility, WindowUDF};
use datafusion_functions::core::planner::CoreFunctionPlanner;
use datafusion_functions::datetime::planner::DatetimeFunctionPlanner;
use datafusion_functions::unicode::planner::UnicodeFunctionPlanner;
use datafusion_functions_nested::planner::{FieldAccessPlanner, NestedFunctionPlanner};
use datafusion_sql::sqlparser::ast::{DataType as SqlType, Expr};

use crate::aggregate::{AddedAggregate, AggregateCode};
use crate::bounded::bounded;
use crate::function::{Function, FunctionError, Udf};
use crate::zones::AtTimeZonePlanner;
use crate::{functions, parse, sql_functions};

/// Names of DataFusion's aggregate functions, so that the refusal of a call can say what it is.
const AGGREGATES: [&str; 32] = [
    "any_value",
    "approx_distinct",
    "approx_median",
    "approx_percentile_cont",
    "array_agg",
    "avg",
    "bit_and",
    "bit_or",
    "bool_and",
    "bool_or",
    "corr",
    "count",
    "covar_pop",
    "covar_samp",
    "first",
    "first_value",
    "grouping",
    "last",
    "last_value",
    "listagg",
    "max",
    "mean",
    "median",
    "min",
    "nth_value",
    "row_number",
    "stddev",
    "stddev_pop",
    "string_agg",
    "sum",
    "var_pop",
    "var_samp",
];

/// Those of them that neither job files nor scripts have, so that a program may add them.
const FREE_AGGREGATES: &str = "any_value approx_distinct approx_median approx_percentile_cont bit_and bit_or \
                               bool_and bool_or corr covar_pop covar_samp mean median nth_value string_agg";

/// Functions with a result whose size depends on a number in the expression or in a record.
const UNBOUNDED: [&str; 8] = [
    "repeat",
    "range",
    "generate_series",
    "gen_series",
    "array_repeat",
    "list_repeat",
    "array_resize",
    "list_resize",
];

/// Functions about the engine, not about the record.
const ABOUT_ENGINE: [&str; 6] =
    ["version", "arrow_metadata", "arrow_field", "with_metadata", "input_file_name", "file_row_index"];

/// Clock functions of SQL that DataFusion may not have.
const CLOCKS: [&str; 7] = [
    "current_timestamp",
    "localtimestamp",
    "localtime",
    "proctime",
    "current_row_timestamp",
    "sysdate",
    "unix_timestamp",
];

/// Names that SQL scripts keep for themselves. It must not grow: a program may have added a function under
/// any other name, and then that one is called. A test of `weir-sql` checks this.
const OF_SCRIPTS: &str = "\
    abs acos array array_agg array_append array_concat array_contains array_distinct array_except \
    array_intersect array_join array_max array_min array_position array_prepend array_remove array_reverse \
    array_slice array_sort array_union ascii asin atan atan2 bin btrim cardinality cast ceil ceiling \
    char_length character_length chr classifier coalesce collect concat concat_ws convert_tz cos cosh cot \
    count_char cumulate current_database current_watermark date_format dayofmonth dayofweek dayofyear \
    decode degrees dense_rank descriptor e element elt encode endswith exp extract floor from_base64 \
    from_unixtime greatest group_id grouping_id hash_code hex hop hop_end hop_proctime hop_rowtime \
    hop_start hour if ifnull initcap instr is_alpha is_decimal is_digit is_json json json_array \
    json_arrayagg json_exists json_object json_objectagg json_query json_quote json_string json_unquote \
    json_value lag lead least left ln locate log log10 log2 lower lpad ltrim map map_entries \
    map_from_arrays map_keys map_union map_values match_number match_proctime match_rowtime md5 minute mod \
    month next nullif nvl overlay parse_url percentile pi position pow power prev printf quarter radians \
    rand rand_integer rank regexp regexp_count regexp_extract regexp_extract_all regexp_instr \
    regexp_replace regexp_substr repeat replace reverse right round row rpad rtrim second session \
    session_end session_proctime session_rowtime session_start sha1 sha2 sha256 sha384 sha512 sign sin sinh \
    split split_index sqrt startswith stddev_samp str_to_map substr substring tan tanh timestampadd \
    timestampdiff to_base64 to_date to_timestamp to_timestamp_ltz translate trim truncate try_cast tumble \
    tumble_end tumble_proctime tumble_rowtime tumble_start typeof unhex unix_timestamp unnest upper \
    url_decode url_encode uuid variance week year";

/// The functions that expressions may call: the built-in ones by default, and those added by
/// [`Functions::with`]. Clones share everything. All processes of a cluster need the same functions.
#[derive(Clone)]
pub struct Functions(pub(crate) Arc<Registry>);

impl Functions {
    /// The built-in functions alone.
    pub fn built_in() -> &'static Functions {
        static BUILT_IN: LazyLock<Functions> = LazyLock::new(|| Functions(Arc::new(Registry::new())));
        &BUILT_IN
    }

    /// Adds a function. It replaces a built-in [`Function`] of its name, which a program may be older than.
    ///
    /// **Errors**: its name is taken, is a keyword, or is not a plain word.
    pub fn with(mut self, function: Function) -> Result<Functions, FunctionError> {
        self.check_name(function.name())?;
        let registry = Arc::make_mut(&mut self.0);
        registry.added.insert(function.name().to_owned());
        registry.define(function);
        Ok(self)
    }

    /// As [`Functions::with`], for an aggregate.
    #[doc(hidden)]
    pub fn with_aggregate(self, added: AddedAggregate, code: AggregateCode) -> Result<Self, FunctionError> {
        self.check_name(added.name())?;
        let mut functions = self.with_aggregate_code(added.name(), code);
        let registry = Arc::make_mut(&mut functions.0);
        registry.add(&Arc::new(ScalarUDF::from(Udf::new(added.row_maker(), added.arguments.clone()))));
        registry.aggregates.insert(added.name().to_owned(), added);
        Ok(functions)
    }

    /// Adds what computes the aggregate of this name.
    #[doc(hidden)]
    #[must_use]
    pub fn with_aggregate_code(mut self, name: &str, code: AggregateCode) -> Functions {
        Arc::make_mut(&mut self.0).aggregate_codes.insert(name.to_owned(), code);
        self
    }

    /// The aggregates that were added, by their names in capitals.
    #[doc(hidden)]
    pub fn aggregates(&self) -> &BTreeMap<String, AddedAggregate> {
        &self.0.aggregates
    }

    fn check_name(&self, upper: &str) -> Result<(), FunctionError> {
        let name = upper.to_lowercase();
        let is_free = self.get(&name).is_some() || FREE_AGGREGATES.split(' ').any(|free| free == name);
        let is_word = name.starts_with(|first: char| first.is_ascii_alphabetic())
            && name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_');
        let call = || parse::expression(&format!("{name}(1, 2)"), &Schema::empty(), &self.0);
        let reason = if !is_word {
            "a name is a letter followed by letters, digits and underscores"
        } else if self.0.added.contains(upper) || self.0.aggregates.contains_key(upper) {
            "it was added before"
        } else if (!is_free && !matches!(self.0.look_up(&name), Lookup::Unknown))
            || OF_SCRIPTS.split(' ').any(|other| other == name)
        {
            "a built-in function has this name; choose another"
        } else if name.starts_with(sql_functions::PREFIX) {
            "names that begin with sql_ are reserved; choose another"
        } else if !matches!(call(), Ok(Expr::Function(_))) {
            "its name is a keyword of SQL; choose another"
        } else {
            return Ok(());
        };
        Err(FunctionError { name, reason: reason.to_owned() })
    }

    /// The [`Function`] of this name, in any case.
    pub fn get(&self, name: &str) -> Option<&Function> {
        self.0.defined.get(&name.to_ascii_uppercase())
    }

    /// All that are defined as a [`Function`], ordered by name. Most built-in functions are not: they have
    /// several signatures, or differ between job files and scripts.
    pub fn iter(&self) -> impl Iterator<Item = &Function> {
        self.0.defined.values()
    }

    /// Those that [`Functions::with`] has added, ordered by name.
    pub fn added(&self) -> impl Iterator<Item = &Function> {
        self.iter().filter(|function| self.0.added.contains(function.name()))
    }
}

impl Default for Functions {
    fn default() -> Functions {
        Functions::built_in().clone()
    }
}

impl fmt::Debug for Functions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

/// What a function name means.
pub(crate) enum Lookup {
    /// A function that may be called.
    Scalar,
    /// An aggregate function.
    Aggregate,
    /// A function that gives another result each time.
    NotRepeatable,
    /// A function of DataFusion that Weir does not have, for this reason.
    LeftOut(&'static str),
    /// Unknown.
    Unknown,
}

/// The functions and planners for all expressions.
#[derive(Clone)]
pub(crate) struct Registry {
    defined: BTreeMap<String, Function>,
    /// The names in `defined` that a program has added.
    added: BTreeSet<String>,
    pub(crate) aggregates: BTreeMap<String, AddedAggregate>,
    pub(crate) aggregate_codes: BTreeMap<String, AggregateCode>,
    functions: BTreeMap<String, Arc<ScalarUDF>>,
    not_repeatable: Vec<String>,
    planners: Vec<Arc<dyn ExprPlanner>>,
    types: Arc<dyn TypePlanner>,
    options: Arc<ConfigOptions>,
}

impl Registry {
    fn new() -> Registry {
        let mut registry = Registry {
            defined: BTreeMap::new(),
            added: BTreeSet::new(),
            aggregates: BTreeMap::new(),
            aggregate_codes: BTreeMap::new(),
            functions: BTreeMap::new(),
            not_repeatable: CLOCKS.iter().map(|name| (*name).to_owned()).collect(),
            planners: vec![
                Arc::new(AtTimeZonePlanner),
                Arc::new(CoreFunctionPlanner::default()),
                Arc::new(NestedFunctionPlanner),
                Arc::new(FieldAccessPlanner),
                Arc::new(DatetimeFunctionPlanner),
                Arc::new(UnicodeFunctionPlanner),
            ],
            types: Arc::new(Types),
            options: Arc::new(ConfigOptions::new()),
        };
        let mut theirs = datafusion_functions::all_default_functions();
        // It would apply old zone rules, and take its name from a function that a program has added.
        theirs.retain(|function| function.name() != "timezone");
        let nested = datafusion_functions_nested::all_default_nested_functions();
        let ours = functions::all().into_iter().chain(sql_functions::all());
        for function in theirs.into_iter().chain(nested).map(bounded).chain(ours) {
            registry.add(&function);
        }
        functions::defined().into_iter().for_each(|function| registry.define(function));
        registry
    }

    fn define(&mut self, function: Function) {
        self.add(&Arc::new(ScalarUDF::from(Udf::new(function.name().to_lowercase(), function.clone()))));
        self.defined.insert(function.name().to_owned(), function);
    }

    fn add(&mut self, function: &Arc<ScalarUDF>) {
        let names = std::iter::once(function.name()).chain(function.aliases().iter().map(String::as_str));
        for name in names {
            let name = name.to_lowercase();
            if function.signature().volatility != Volatility::Immutable {
                self.not_repeatable.push(name);
            } else if left_out(&name).is_none() {
                self.functions.insert(name, function.clone());
            }
        }
    }

    /// Looks up a name in lower case.
    pub(crate) fn look_up(&self, name: &str) -> Lookup {
        if self.functions.contains_key(name) || matches!(name, "mod" | "make_map" | "map") {
            Lookup::Scalar
        } else if let Some(why) = left_out(name) {
            Lookup::LeftOut(why)
        } else if self.not_repeatable.iter().any(|other| other == name) {
            Lookup::NotRepeatable
        } else if AGGREGATES.contains(&name) || self.aggregates.contains_key(&name.to_ascii_uppercase()) {
            Lookup::Aggregate
        } else {
            Lookup::Unknown
        }
    }

    /// The names that may be called, without those that only plans of SQL call.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        let is_for_users = |name: &&str| !name.contains('(') && !name.starts_with(sql_functions::PREFIX);
        self.functions.keys().map(String::as_str).filter(is_for_users).chain(["mod"])
    }

    /// DataFusion's settings.
    pub(crate) fn options(&self) -> &Arc<ConfigOptions> {
        &self.options
    }
}

fn left_out(name: &str) -> Option<&'static str> {
    if UNBOUNDED.contains(&name) {
        Some("the size of its result has no bound")
    } else if ABOUT_ENGINE.contains(&name) {
        Some("it tells about the engine and not about the record")
    } else {
        None
    }
}

impl ContextProvider for Registry {
    fn get_table_source(&self, name: TableReference) -> Result<Arc<dyn TableSource>> {
        not_impl_err!("an expression has no tables, not even {name}")
    }

    fn get_expr_planners(&self) -> &[Arc<dyn ExprPlanner>] {
        &self.planners
    }

    fn get_type_planner(&self) -> Option<Arc<dyn TypePlanner>> {
        Some(self.types.clone())
    }

    fn get_function_meta(&self, name: &str) -> Option<Arc<ScalarUDF>> {
        self.functions.get(name).or_else(|| self.functions.get(&name.to_lowercase())).cloned()
    }

    fn get_higher_order_meta(&self, _name: &str) -> Option<Arc<HigherOrderUDF>> {
        None
    }

    fn get_aggregate_meta(&self, _name: &str) -> Option<Arc<AggregateUDF>> {
        None
    }

    fn get_window_meta(&self, _name: &str) -> Option<Arc<WindowUDF>> {
        None
    }

    fn get_variable_type(&self, _names: &[String]) -> Option<DataType> {
        None
    }

    fn options(&self) -> &ConfigOptions {
        &self.options
    }

    fn udf_names(&self) -> Vec<String> {
        self.functions.keys().cloned().collect()
    }

    fn higher_order_function_names(&self) -> Vec<String> {
        Vec::new()
    }

    fn udaf_names(&self) -> Vec<String> {
        Vec::new()
    }

    fn udwf_names(&self) -> Vec<String> {
        Vec::new()
    }
}

/// Reads type names in `CAST` like [`weir_core::data_type::parse`] reads them in schemas, where DataFusion
/// differs.
#[derive(Debug)]
struct Types;

impl TypePlanner for Types {
    fn plan_type_field(&self, sql_type: &SqlType) -> Result<Option<FieldRef>> {
        let data_type = match sql_type {
            SqlType::Timestamp(Some(precision), _) if *precision > 6 => {
                return plan_err!("TIMESTAMP({precision}): a timestamp's precision is 0 to 6 digits");
            }
            SqlType::Timestamp(..) => weir_core::batch::event_time_type(),
            SqlType::Bytes(_) | SqlType::Varbinary(_) | SqlType::Binary(_) => DataType::Binary,
            _ => return Ok(None),
        };
        Ok(Some(Arc::new(Field::new("", data_type, true))))
    }
}
