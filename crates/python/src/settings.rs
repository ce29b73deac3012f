//! The settings of a function after it was completed: its code, its signature and its limits (pure).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arrow_schema::{DataType, Field, Schema, SchemaRef};
use sqlparser::dialect::GenericDialect;
use sqlparser::parser::Parser;
use weir_connector_api::call::Signature;
use weir_connector_api::{OperatorError, Result};
use weir_connector_spec::{Column, SqlType, written_secret};
use weir_core::{Settings, Value, quantity};

/// The error code of a function that cannot be loaded.
pub(crate) const LOAD_CODE: &str = "python-load";
/// The setting with the hash of a function that is installed, and not part of the job. Restores compare it.
pub(crate) const INSTALLED: &str = "installed_sha256";
const MEMORY_BYTES_DEFAULT: u64 = 1 << 30;
/// pyarrow alone needs about half of this.
const MEMORY_BYTES_MIN: u64 = 256 << 20;
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);
/// Importing a large library from a cold disk takes long.
const START_TIMEOUT_MIN: Duration = Duration::from_secs(120);

/// How the processes of a function run.
pub(crate) struct Runtime {
    pub(crate) executable: String,
    /// For one request.
    pub(crate) timeout: Duration,
    pub(crate) memory_bytes: u64,
    /// Of an instant that the function returns without a zone, or gets by its `argument_types`; else UTC.
    pub(crate) time_zone: Option<String>,
    /// As `pipeline.global-job-parameters` has them.
    pub(crate) job_parameters: String,
}

impl Runtime {
    pub(crate) fn read(settings: &Settings<'_>) -> Runtime {
        let timeout = settings.duration("timeout").unwrap_or(TIMEOUT_DEFAULT);
        if timeout.is_zero() {
            settings.problem("timeout", "must be longer than zero");
        }
        let memory_bytes = settings.text("memory").and_then(|text| {
            let bytes = quantity::parse_bytes(&text);
            let bytes = bytes.filter(|bytes| (MEMORY_BYTES_MIN..=i64::MAX as u64).contains(bytes));
            if bytes.is_none() {
                settings.problem("memory", format!("expected a size of 256 MiB or more, found '{text}'"));
            }
            bytes
        });
        Runtime {
            executable: settings.text("executable").unwrap_or_else(|| "python3".to_owned()),
            timeout,
            memory_bytes: memory_bytes.unwrap_or(MEMORY_BYTES_DEFAULT),
            time_zone: settings.text("time_zone"),
            job_parameters: settings.text("job_parameters").unwrap_or_default(),
        }
    }

    /// For starting the interpreter and importing the code.
    pub(crate) fn start_timeout(&self) -> Duration {
        self.timeout.max(START_TIMEOUT_MIN)
    }
}

pub(crate) struct Function {
    /// `module.function`.
    pub(crate) name: String,
    /// A zip archive in base64, or sealed.
    pub(crate) code: String,
    /// Of the archive. Each child checks it.
    pub(crate) sha256: String,
    pub(crate) signature: Signature,
    is_aggregate: bool,
    /// In SQL. Only a function of PyFlink that gets instants has them.
    pub(crate) argument_types: Vec<String>,
    /// On a cluster within the user's own process, it gets the environment, directory and output of that.
    pub(crate) is_local: bool,
    pub(crate) runtime: Runtime,
}

impl Function {
    /// Returns `None` after recording problems.
    pub(crate) fn read(settings: &Settings<'_>) -> Option<Function> {
        settings.allow("kind");
        settings.allow(INSTALLED);
        // The coordinator reads this.
        settings.allow("has_secrets");
        let (name, runtime) = (settings.required_text("name"), Runtime::read(settings));
        let (Some(code), Some(sha256), Some(declared)) =
            (settings.text("code"), settings.text("sha256"), settings.nested("signature"))
        else {
            ["files", "client.executable", "bundle"].into_iter().for_each(|field| settings.allow(field));
            settings.problem("", "the job does not have the function's code: submit it with `weir run`");
            return None;
        };
        let (signature, is_aggregate) = (signature(&declared), declared.has("aggregate"));
        settings.absorb(declared.finish());
        let is_local = settings.boolean("is_local").unwrap_or(false);
        let argument_types = settings.texts("argument_types").unwrap_or_default();
        let signature = signature?;
        Some(Function { name, code, sha256, signature, is_aggregate, argument_types, is_local, runtime })
    }

    /// **Errors**: all problems of the settings.
    pub(crate) fn of(settings: &BTreeMap<String, Value>) -> Result<Function> {
        checked(settings, Function::read)
    }

    /// The columns that it returns.
    pub(crate) fn results(&self) -> SchemaRef {
        let field = |column: &Column| Field::new(&column.name, column.sql_type.arrow(), true);
        let accumulator = self.is_aggregate.then(|| Field::new("accumulator", DataType::Binary, true));
        let fields = accumulator.into_iter().chain(self.signature.results.iter().map(field));
        Arc::new(Schema::new(Vec::from_iter(fields)))
    }

    /// The types in which it takes these arguments.
    ///
    /// **Errors**: there are too few or too many.
    pub(crate) fn arguments(&self, given: &Schema) -> Result<SchemaRef, String> {
        let Signature { parameters, required, is_variadic, .. } = &self.signature;
        let count = given.fields().len();
        if count < *required || (count > parameters.len() && !is_variadic) {
            let wanted = match parameters.len() {
                _ if *is_variadic => format!("at least {required}"),
                most if most == *required => most.to_string(),
                most => format!("{required} to {most}"),
            };
            return Err(format!("'{}' takes {wanted} arguments, and is given {count}", self.name));
        }
        let fields = given.fields().iter().enumerate().map(|(index, field)| {
            let declared = parameters.get(index).or(parameters.last()).and_then(Option::as_ref);
            Field::new(field.name(), declared.map_or_else(|| field.data_type().clone(), SqlType::arrow), true)
        });
        Ok(Arc::new(Schema::new(fields.collect::<Vec<_>>())))
    }
}

/// Pickles or code as their user has submitted them.
pub(crate) fn unsealed(text: String) -> Result<String> {
    let reference = text.strip_prefix("${").and_then(|rest| rest.strip_suffix('}'));
    match reference.and_then(written_secret::open) {
        None => Ok(text),
        Some(opened) => opened.map_err(|_| {
            let reason = "the functions of this operator were sealed for another job. The rows in flight of \
                          an unaligned checkpoint need the steps that it was taken with: start that program \
                          from it, take a savepoint, and start the changed program from the savepoint";
            OperatorError::user(LOAD_CODE, reason)
        }),
    }
}

/// Reads settings outside of the planner.
///
/// **Errors**: all their problems.
pub(crate) fn checked<T>(
    fields: &BTreeMap<String, Value>,
    read: impl FnOnce(&Settings<'_>) -> Option<T>,
) -> Result<T> {
    let settings = Settings::new("", fields);
    let found = read(&settings);
    let problems: Vec<String> = settings.finish().iter().map(ToString::to_string).collect();
    found.filter(|_| problems.is_empty()).ok_or_else(|| {
        OperatorError::user(LOAD_CODE, format!("wrong settings for Python: {}", problems.join("; ")))
    })
}

fn signature(settings: &Settings<'_>) -> Option<Signature> {
    let parameters = settings.texts("parameters").unwrap_or_default();
    let parameters: Vec<Option<SqlType>> = parameters
        .iter()
        .map(|name| if name == "ANY" { None } else { sql_type(name, settings, "parameters") })
        .collect();
    let required = settings.integer("required", 0..=parameters.len() as i64).unwrap_or(0) as usize;
    let [is_variadic, is_table, is_deterministic] =
        ["variadic", "table", "deterministic"].map(|field| settings.boolean(field).unwrap_or(false));
    let column = |result: Settings<'_>| {
        let name = result.required_text("name");
        let sql_type = sql_type(&result.required_text("type"), &result, "type");
        settings.absorb(result.finish());
        Some(Column { name, sql_type: sql_type?, is_nullable: true })
    };
    let results: Vec<Column> =
        settings.nested_list("results").into_iter().map(column).collect::<Option<_>>()?;
    if results.is_empty() || (results.len() > 1 && !is_table) {
        settings.problem("results", "a scalar function has one, and a table function at least one");
        return None;
    }
    Some(Signature { parameters, required, is_variadic, results, is_table, is_deterministic })
}

fn sql_type(name: &str, settings: &Settings<'_>, field: &str) -> Option<SqlType> {
    let parser = Parser::new(&GenericDialect).try_with_sql(name).map_err(Into::into);
    let parsed = parser.and_then(|mut parser| SqlType::parse(&mut parser));
    parsed.inspect_err(|problem| settings.problem(field, &problem.reason)).ok()
}
