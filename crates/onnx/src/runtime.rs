//! Finds ONNX Runtime and opens it, once for the process. Only the environment of the process says where it
//! is, never a job: opening a library runs its code.

use std::env;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use ort::environment::Environment;
use ort::logging::LogLevel;
use weir_connector_api::{OperatorError, Result};

const LIBRARY: &str = "ORT_DYLIB_PATH";
/// The only switch that keeps a library with a telemetry client from sending anything. It must be set before
/// the library starts, which a process with threads cannot do safely.
const NO_TELEMETRY: &str = "ORT_DISABLE_TELEMETRY";

/// A failure is not kept, so that a server finds a library that is installed later.
static RUNTIME: Mutex<Option<Environment>> = Mutex::new(None);

/// The runtime. Blocks.
///
/// **Errors**: `model-runtime`.
pub(crate) fn environment() -> Result<Environment> {
    let mut runtime = RUNTIME.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(environment) = &*runtime {
        return Ok(environment.clone());
    }
    Ok(runtime.insert(first_usable(&candidates())?).clone())
}

fn first_usable(libraries: &[PathBuf]) -> Result<Environment> {
    let mut reasons = Vec::new();
    for library in libraries {
        match open(library) {
            Ok(environment) => return Ok(environment),
            Err(reason) => reasons.push(format!("'{}' {reason}", library.display())),
        }
    }
    let found = if reasons.is_empty() { "it is not installed".to_owned() } else { reasons.join("; ") };
    let message = format!(
        "models need ONNX Runtime 1.23 or later, and {found}: run scripts/onnx-runtime, or `pip install \
         onnxruntime==1.26.0` and set {LIBRARY} to its capi/libonnxruntime.so.1.26.0"
    );
    Err(OperatorError::user("model-runtime", message))
}

fn open(library: &Path) -> Result<Environment, String> {
    let unreadable = |error: std::io::Error| format!("cannot be read ({error})");
    let library = library.canonicalize().map_err(unreadable)?;
    if env::var_os(NO_TELEMETRY).is_none_or(|value| value != "1") {
        let code = std::fs::read(&library).map_err(unreadable)?;
        if memchr::memmem::find(&code, NO_TELEMETRY.as_bytes()).is_some() {
            return Err(format!("would send telemetry to Microsoft unless {NO_TELEMETRY}=1 is set"));
        }
    }
    let builder = ort::init_from(&library).map_err(|error| match error {
        ort::LoadDynamicError::BadVersion { version_str, .. } => format!("is version {version_str}"),
        ort::LoadDynamicError::Dlopen { error, .. } => {
            format!("cannot be loaded ({})", weir_core::error::report(&error))
        }
        _ => "is another library".to_owned(),
    })?;
    let environment = builder.with_name("weir").with_telemetry(false).build();
    let environment = environment.map_err(|error| format!("does not start ({error})"))?;
    // `ort` always lets the runtime choose a device. On Linux 1.22 finds none, and then aborts the process.
    if environment.devices().next().is_none() {
        return Err("finds no processor, as version 1.22 does".to_owned());
    }
    // It would print each error that it also returns.
    environment.set_log_level(LogLevel::Fatal);
    Ok(environment)
}

/// The library that the environment names, or else those in the usual places.
fn candidates() -> Vec<PathBuf> {
    let variable = |name| env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    if let Some(library) = variable(LIBRARY) {
        return vec![library];
    }
    let beside_program = env::current_exe().ok().and_then(|program| Some(program.parent()?.to_owned()));
    let tools = variable("WEIR_TOOLS").or_else(|| Some(variable("HOME")?.join(".cache/weir-tools")));
    let installed = tools.iter().flat_map(|tools| entries(tools, "onnxruntime-"));
    let of_script = installed
        .filter(|environment| environment.join("ready").exists())
        .flat_map(|environment| entries(&environment.join("lib"), "python"))
        .map(|python| python.join("site-packages/onnxruntime/capi"));
    let multiarch = format!("/usr/lib/{}-linux-gnu", env::consts::ARCH);
    let of_system = ["/usr/local/lib", "/usr/lib", "/usr/lib64", &multiarch].map(PathBuf::from);
    let directories = beside_program.into_iter().chain(of_script).chain(of_system);
    directories.filter_map(|directory| entries(&directory, "libonnxruntime.").into_iter().next()).collect()
}

/// The entries of a directory that begin with `prefix`, higher versions first.
fn entries(directory: &Path, prefix: &str) -> Vec<PathBuf> {
    let all = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let matching = all.filter(|entry| entry.file_name().to_string_lossy().starts_with(prefix));
    let mut paths: Vec<PathBuf> = matching.map(|entry| entry.path()).collect();
    paths.sort_by(|a, b| b.cmp(a));
    paths
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unusable_libraries_are_named_with_the_fix() {
        let directory = tempfile::tempdir().expect("a directory");
        let [missing, talkative] = ["missing.so", "talkative.so"].map(|name| directory.path().join(name));
        std::fs::write(&talkative, format!("\0{NO_TELEMETRY}\0")).expect("writes");
        let refusal = |libraries: &[PathBuf]| first_usable(libraries).expect_err("none is usable").message;
        assert!(refusal(&[]).contains("it is not installed: run scripts/onnx-runtime"));
        assert!(refusal(&[missing]).contains("missing.so' cannot be read"));
        if env::var_os(NO_TELEMETRY).is_none_or(|value| value != "1") {
            assert!(refusal(&[talkative]).contains("talkative.so' would send telemetry"));
        }
    }
}
