//! Plans every SQL and YAML block of the README and the manual, without a server. No block is skipped:
//! `testdata/manual` has the context that blocks assume, and names those that cannot be planned.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde_yaml_ng::Value;
use weir_connector_api::SystemClock;
use weir_core::Problem;
use weir_graph::catalog::Role;
use weir_graph::outside_catalog::Verb;
use weir_graph::{Catalog, SubmittedJob, SubmittedOperator, document};
use weir_sql::Step;
use weir_sql::session::{CatalogAnswer, CatalogRequest};

use crate::engine;

/// Stands for the block in the `within` of an exception.
const PLACEHOLDER: &str = "$BLOCK";

/// The error has the problems, in their order.
type Planned<T = ()> = Result<T, Vec<String>>;

struct Block {
    page: String,
    line: usize,
    is_sql: bool,
    text: String,
}

#[test]
fn every_sql_and_yaml_block_of_the_manual_is_planned() {
    let exceptions: Vec<Value> = serde_yaml_ng::from_str(&fixture("exceptions.yaml")).expect("a list");
    let mut pages = vec!["README.md".to_owned()];
    find_pages("docs", &mut pages);
    let mut blocks = Vec::new();
    for page in &pages {
        blocks.extend(blocks_of(page, &std::fs::read_to_string(root().join(page)).expect("a page")));
    }
    let mut findings = Vec::new();
    for block in &blocks {
        let exception = exceptions.iter().find(|exception| applies(exception, block));
        if let Some(finding) = judge(block, exception.unwrap_or(&Value::Null)) {
            findings.push(format!("{}:{}: {finding}", block.page, block.line));
        }
    }
    for exception in &exceptions {
        if !blocks.iter().any(|block| applies(exception, block)) {
            findings.push(format!("no block has this exception: {exception:?}"));
        }
    }
    assert!(findings.is_empty(), "{}\ntestdata/manual/README.md says what to do", findings.join("\n"));
}

#[test]
fn wrong_blocks_and_needless_exceptions_are_found() {
    let page = "```yaml\n- {uid: a, kind: datagen, schema: [total DECIMAL(12,2)]}\n```\n\
                1. In a list:\n   ```sql\n   SELCT 1;\n   ```\n\
                ```sql\nCREATE TABLE t (id INT) WITH ('connector' = 'datagen', 'rows' = '1');\n```\n\
                ```sql\nSELECT 1;\n```\n";
    let blocks = blocks_of("page.md", page);
    let are_wrong = Vec::from_iter(blocks.iter().map(|block| judge(block, &Value::Null).is_some()));
    assert_eq!(are_wrong, [true, true, true, false]);
    let fragment: Value = serde_yaml_ng::from_str("fragment: syntax").expect("a map");
    assert!(judge(&blocks[3], &fragment).is_some());
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

fn fixture(name: &str) -> String {
    std::fs::read_to_string(root().join("testdata/manual").join(name)).expect("a fixture")
}

fn find_pages(directory: &str, pages: &mut Vec<String>) {
    for entry in std::fs::read_dir(root().join(directory)).expect("a directory") {
        let path = format!("{directory}/{}", entry.expect("an entry").file_name().to_string_lossy());
        if root().join(&path).is_dir() {
            find_pages(&path, pages);
        } else if path.ends_with(".md") {
            pages.push(path);
        }
    }
}

fn blocks_of(page: &str, markdown: &str) -> Vec<Block> {
    let mut blocks = Vec::new();
    let mut lines = markdown.lines().enumerate();
    while let Some((index, line)) = lines.next() {
        let Some(label) = line.trim_start().strip_prefix("```") else { continue };
        let indent = &line[..line.len() - line.trim_start().len()];
        let body = lines.by_ref().map(|(_, inner)| inner).take_while(|inner| inner.trim() != "```");
        let text = Vec::from_iter(body.map(|inner| inner.strip_prefix(indent).unwrap_or(inner))).join("\n");
        let language = label.split_whitespace().next().unwrap_or_default().to_lowercase();
        if matches!(language.as_str(), "sql" | "yaml" | "yml") {
            blocks.push(Block { page: page.to_owned(), line: index + 1, is_sql: language == "sql", text });
        }
    }
    blocks
}

fn applies(exception: &Value, block: &Block) -> bool {
    exception["page"].as_str() == Some(block.page.as_str())
        && exception["begins"].as_str().is_some_and(|words| block.text.trim_start().starts_with(words))
}

/// What is wrong with a block, or with its exception.
fn judge(block: &Block, exception: &Value) -> Option<String> {
    let template = exception["within"].as_str().unwrap_or(PLACEHOLDER);
    let column = template.lines().find_map(|line| line.find(PLACEHOLDER)).expect("a place for the block");
    let indented = block.text.trim_start().replace('\n', &format!("\n{}", " ".repeat(column)));
    let text = template.replace(PLACEHOLDER, &indented);
    let planned = if block.is_sql { plan_sql(&text) } else { plan_yaml(&text) };
    let is_fragment = !exception["fragment"].is_null();
    let stops_at = exception["stops_at"].as_str();
    let Err(problems) = planned else {
        let is_excused = is_fragment || stops_at.is_some();
        return is_excused.then(|| "it can be planned: remove its exception".to_owned());
    };
    let is_expected = is_fragment || stops_at.is_some_and(|words| problems[0].contains(words));
    (!is_expected).then(|| problems.join("\n    "))
}

fn texts<T: ToString>(problems: Vec<T>) -> Vec<String> {
    problems.iter().map(ToString::to_string).collect()
}

fn declared_table(line: &str) -> Option<&str> {
    line.strip_prefix("CREATE TABLE ")?.split_whitespace().next()
}

fn plan_sql(block: &str) -> Planned {
    let own_tables = Vec::from_iter(block.lines().filter_map(declared_table));
    let mut script = String::new();
    // They share the block's first line, so that problems have the line numbers of the block.
    for line in fixture("tables.sql").lines() {
        if declared_table(line).is_some_and(|table| block.contains(table) && !own_tables.contains(&table)) {
            script += line;
        }
    }
    script += block;
    if plan_script(&script)? > 0 {
        return Ok(());
    }
    // The options of a table are checked only when a job reads or writes it.
    for table in own_tables {
        let Err(of_reading) = plan_script(&format!("{script}\n;SELECT * FROM {table}")) else { continue };
        let writing = format!(
            "{script}\n;CREATE TABLE made WITH ('connector' = 'datagen') LIKE {table} (EXCLUDING ALL); \
             INSERT INTO {table} SELECT * FROM made"
        );
        plan_script(&writing).map_err(|of_writing| [of_reading, of_writing].concat())?;
    }
    Ok(())
}

/// Returns how many jobs the script has.
fn plan_script(script: &str) -> Planned<usize> {
    let catalog = engine().catalog();
    let mut session = engine().session();
    session.set_outside_catalogs(check_options_only);
    let parameters = [("data", "/data"), ("version", "1")];
    let parameters = BTreeMap::from(parameters.map(|(name, value)| (name.to_owned(), value.to_owned())));
    let mut job_count = 0;
    for step in session.prepare(script, &parameters, &catalog).map_err(texts)? {
        let prepared = match step {
            Step::Insert(prepared) => prepared,
            Step::Select(mut prepared, result) => {
                prepared.send_result(&result, weir_proto::RESULT_SINK);
                prepared
            }
            _ => continue,
        };
        weir_graph::plan::plan(&prepared.job, &catalog).map_err(texts)?;
        job_count += 1;
    }
    Ok(job_count)
}

/// Answers the one request to an outside catalog that opens no connection.
fn check_options_only(request: CatalogRequest) -> Result<CatalogAnswer, String> {
    if request.verb != Verb::Check {
        return Err("the test has no server".to_owned());
    }
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let clock = SystemClock::default();
        weir_coordinator::ask_catalog(&request, engine().registry(), &clock).await
    })
}

/// Plans a job file, a list of operators, or the script of a `WeirJob`.
fn plan_yaml(block: &str) -> Planned {
    let value: Value = serde_yaml_ng::from_str(block).map_err(|error| vec![error.to_string()])?;
    if let Some(script) = value["spec"]["sql"].as_str() {
        return plan_sql(script);
    }
    let read = if value.is_sequence() { job_around(block) } else { read_job(block) };
    let mut job = read.map_err(texts)?;
    let catalog = engine().catalog();
    weir_graph::call::complete(&mut job, &catalog).map_err(texts)?;
    weir_graph::plan::plan(&job, &catalog).map(drop).map_err(texts)
}

fn read_job(text: &str) -> Result<SubmittedJob, Vec<Problem>> {
    Ok(document::read(text, &BTreeMap::new(), "block")?.job)
}

/// A job of these operators, with the inputs that they assume, and a sink for each output that none reads.
fn job_around(operators: &str) -> Result<SubmittedJob, Vec<Problem>> {
    let mut job = read_job(&format!("name: example\noperators:\n{operators}"))?;
    let mut assumed = read_job(&fixture("operators.yaml"))?.operators;
    assumed.retain(|operator| job.operators.iter().all(|own| own.uid != operator.uid));
    while let Some(index) = assumed.iter().position(|operator| is_read(&job, operator)) {
        job.operators.push(assumed.remove(index));
    }
    let connectors = engine().catalog().connectors();
    for operator in job.operators.clone() {
        let is_sink = connectors.iter().any(|(kind, role)| *kind == operator.kind && *role == Role::Sink);
        if !is_sink && !is_read(&job, &operator) {
            job.operators.push(SubmittedOperator {
                uid: format!("{}-sink", operator.uid),
                kind: "blackhole".to_owned(),
                inputs: vec![operator.uid],
                ..SubmittedOperator::default()
            });
        }
    }
    Ok(job)
}

fn is_read(job: &SubmittedJob, operator: &SubmittedOperator) -> bool {
    job.operators.iter().any(|reader| reader.inputs.contains(&operator.uid))
}
