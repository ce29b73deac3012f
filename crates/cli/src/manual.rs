//! `weir completions` and `weir man`: what shells and `man` know of the commands, made from the same
//! definitions as the help texts. `scripts/dist` packs it.

use std::io::Write;
use std::path::Path;

use anyhow::Context;
use clap_complete::Shell;

use crate::command_line;

/// Writes the completions for a shell to standard output.
pub fn completions(shell: Shell) -> anyhow::Result<()> {
    // Whole before it is written: the generator panics when it cannot write, as in `| head`.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command_line::definition(), "weir", &mut script);
    match std::io::stdout().lock().write_all(&script) {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => Err(error).context("write"),
        _ => Ok(()),
    }
}

/// Writes a manual page for every command into a directory.
pub fn pages(directory: &Path) -> anyhow::Result<()> {
    let written = std::fs::create_dir_all(directory)
        .and_then(|()| clap_mangen::generate_to(command_line::definition(), directory));
    written.with_context(|| format!("write the manual pages to {}", directory.display()))
}

#[cfg(test)]
mod block_tests;
#[cfg(test)]
mod feature_level_tests;
#[cfg(test)]
mod reference_tests;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_has_a_page() {
        let directory = tempfile::tempdir().expect("a directory");
        pages(directory.path()).expect("written");
        let page = |name: &str| std::fs::read_to_string(directory.path().join(name)).expect("a page");
        assert!(page("weir.1").contains("weir\\-worker(1)"));
        assert!(page("weir-worker.1").contains("\\-\\-data\\-dir"));
        assert!(page("weir-local-run.1").contains("\\-\\-summary"));
    }
}
