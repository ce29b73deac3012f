//! Runs a PyFlink program to get its job file. The module `pyflink` of `python/compat` writes that file in
//! place of executing the job.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, bail, ensure};
use serde_json::{Value as Json, json};

/// The interpreter on the workers.
const EXECUTABLE: &str = "python.executable";
/// The interpreter that runs the program.
const CLIENT_EXECUTABLE: &str = "python.client.executable";
/// The arguments of the program, quoted as for a shell.
const ARGUMENTS: &str = "python.arguments";
/// Where the program puts large pickles, for the workers to read.
const PICKLE_DIRECTORY: &str = "python.pickle-directory";
/// With `false`, the cluster does not seal the pickled functions.
const HAS_SECRETS: &str = "python.has-secrets";
/// The names of the environment variables whose values the job carries to its functions.
const ENVIRONMENT: &str = "python.environment";
/// Modules, directories and archives that the program imports from, and that the job carries.
const FILES: &str = "python.files";
/// The keys that the program's `pyflink` reads, each with the variable that hands it over.
const HANDED_OVER: [(&str, &str); 4] = [
    (PICKLE_DIRECTORY, "WEIR_PYFLINK_PICKLE_DIRECTORY"),
    (HAS_SECRETS, "WEIR_PYFLINK_HAS_SECRETS"),
    (ENVIRONMENT, "WEIR_PYFLINK_ENVIRONMENT"),
    (FILES, "WEIR_PYFLINK_FILES"),
];
/// The limit of each Python process.
const MEMORY: &str = "python.memory";
/// How long a Python process may take to answer.
const TIMEOUT: &str = "python.timeout";
/// Checks which `pyflink` is installed, and then becomes the program.
const LAUNCHER: &str = include_str!("launch.py");

pub(super) fn is_program(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("py"))
}

/// The job file of a program, as JSON. `given` are the values of `-D`. Blocks while the program runs.
///
/// **Errors**: the program cannot run, fails, or executes no job.
pub(super) fn job_file(path: &Path, given: &BTreeMap<String, String>) -> anyhow::Result<String> {
    let name = path.display();
    std::fs::File::open(path).with_context(|| format!("read the file '{name}'"))?;
    let directory = crate::scratch::directory("weir-program-");
    let directory = directory.context("make a directory for the job file")?;
    let written = directory.path().join("job.json");

    let interpreter = given.get(CLIENT_EXECUTABLE).or(given.get(EXECUTABLE));
    let interpreter = interpreter.map_or("python3", String::as_str);
    let mut command = Command::new(interpreter);
    command.args(["-c", LAUNCHER]).arg(path).arg(given.get(ARGUMENTS).map_or("", String::as_str));
    command.env("WEIR_PYFLINK_JOB_FILE", &written);
    command.env("WEIR_BINARY", std::env::current_exe().context("find this program")?);
    for (key, variable) in HANDED_OVER {
        command.env(variable, given.get(key).map_or("", String::as_str));
    }
    if std::env::var_os("PYTHONHASHSEED").is_none() {
        // Sets are pickled in the order of their hashes, and the same program must give the same job.
        command.env("PYTHONHASHSEED", "0");
    }
    // Scripts read this command's own output, such as the id of the job.
    command.stdout(Stdio::from(std::io::stderr()));
    let status = command.status().with_context(|| {
        format!("run '{name}' with '{interpreter}' (-D {CLIENT_EXECUTABLE}=PATH names another interpreter)")
    })?;
    ensure!(status.success(), "'{name}' gave no job: '{interpreter}' ended with {status}");
    if !written.exists() {
        bail!(
            "'{name}' has ended without executing a job: it must call `execute()` of its environment, or \
             run an INSERT (docs/jobs/pyflink.md)"
        );
    }
    let job = std::fs::read(&written).with_context(|| format!("read the job file of '{name}'"))?;
    let job = serde_json::from_slice(&job).with_context(|| format!("read the job file of '{name}'"))?;
    Ok(as_yaml(&with_definitions(job, given)?))
}

/// JSON that reads the same as YAML, which refuses some characters and takes others for line ends.
fn as_yaml(job: &Json) -> String {
    let mut text = String::new();
    for character in job.to_string().chars() {
        match character {
            '\u{7f}'..='\u{9f}' | '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}' => {
                text += &format!("\\u{:04x}", u32::from(character));
            }
            _ => text.push(character),
        }
    }
    text
}

/// Declares the `python.` names as parameters, so that `-D` may give them, and applies those that are
/// settings of functions.
fn with_definitions(mut job: Json, given: &BTreeMap<String, String>) -> anyhow::Result<Json> {
    let read_here = [EXECUTABLE, CLIENT_EXECUTABLE, ARGUMENTS, MEMORY, TIMEOUT];
    for name in read_here.into_iter().chain(HANDED_OVER.map(|(key, _)| key)) {
        job["parameters"][name] = json!("");
    }
    let has_secrets = given.get(HAS_SECRETS).map(|text| text.parse::<bool>()).transpose();
    let has_secrets = has_secrets.with_context(|| format!("read -D {HAS_SECRETS}"))?;
    let operators = job["operators"].as_array_mut().into_iter().flatten();
    let functions = operators.flat_map(functions_of);
    for function in functions.filter(|function| function["kind"] == "python") {
        for (name, setting) in [(EXECUTABLE, "executable"), (MEMORY, "memory"), (TIMEOUT, "timeout")] {
            if given.contains_key(name) {
                function[setting] = json!(format!("${{{name}}}"));
            }
        }
        if let Some(has_secrets) = has_secrets {
            function["has_secrets"] = json!(has_secrets);
        }
    }
    Ok(job)
}

/// The function of a call or a stage, or the users' aggregates of an operator.
fn functions_of(operator: &mut Json) -> Vec<&mut Json> {
    if operator.get("function").is_some() {
        return vec![&mut operator["function"]];
    }
    operator.get_mut("functions").and_then(Json::as_array_mut).into_iter().flatten().collect()
}

/// What a cluster keeps and shows as the text of a program's job. The job file has pickled closures, and both
/// the source and the arguments can have passwords.
pub(super) fn document_text(name: &str) -> String {
    format!("# The PyFlink program {name:?} made this job. Its text is not kept: submit the program again.\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn functions_are_told_that_they_have_no_secrets() {
        let functions = [json!({"kind": "python", "has_secrets": true}), json!({"kind": "onnx"})];
        let job = json!({"operators": functions.map(|function| json!({"function": function}))});
        let with = |text: &str| with_definitions(job.clone(), &[(HAS_SECRETS.into(), text.into())].into());
        let told = with("false").expect("a job");
        assert_eq!(told["operators"][0]["function"]["has_secrets"], false);
        assert_eq!(told["operators"][1], job["operators"][1]);
        let overridden = with_definitions(told, &[(HAS_SECRETS.into(), "true".into())].into());
        assert_eq!(overridden.expect("a job")["operators"], job["operators"]);
        assert!(with("no").is_err());
    }

    #[test]
    fn limits_of_python_reach_the_functions() {
        let job = json!({"operators": [{"function": {"kind": "python"}}]});
        let given = [(MEMORY.into(), "2 GiB".into()), (TIMEOUT.into(), "1 h".into())];
        let job = with_definitions(job, &given.into()).expect("a job");
        let function =
            json!({"kind": "python", "memory": "${python.memory}", "timeout": "${python.timeout}"});
        assert_eq!(job["operators"][0]["function"], function);
    }

    #[test]
    fn texts_of_a_job_file_keep_their_characters() {
        let name = "a\u{7f}\u{85} \u{2028} \u{ffff}é🚚";
        let text = as_yaml(&json!({"name": name, "operators": []}));
        let document = weir_graph::document::read(&text, &BTreeMap::new(), "job.py").expect("a job");
        assert_eq!(document.job.name, name);
    }
}
