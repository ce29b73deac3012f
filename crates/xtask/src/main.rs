//! `cargo xtask tidy`: the house rules that the compiler does not check. `make test` runs it. It only reads
//! the files of the repository and knows nothing about the product.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail};

mod circles;
mod columns;
mod layers;
mod markdown;
mod pages;
mod texts;

fn main() -> ExitCode {
    match run() {
        Ok(findings) if findings.is_empty() => ExitCode::SUCCESS,
        Ok(findings) => {
            for finding in &findings {
                eprintln!("{finding}");
            }
            eprintln!("tidy: {} finding(s)", findings.len());
            ExitCode::FAILURE
        }
        Err(error) => {
            eprintln!("tidy: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> anyhow::Result<Vec<String>> {
    match std::env::args().nth(1).as_deref() {
        Some("tidy") => {}
        _ => bail!("usage: cargo xtask tidy"),
    }
    let root =
        Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).context("find the root of the checkout")?;
    let files = tracked_files(root)?;
    let mut findings = layers::check(root)?;
    findings.extend(circles::check(root, &files)?);
    findings.extend(texts::check(root, &files)?);
    findings.extend(texts::check_error_pages(root, &files)?);
    findings.extend(pages::check(root, &files));
    findings.sort();
    Ok(findings)
}

/// Files that git tracks or would track, relative to the root.
fn tracked_files(root: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let output = std::process::Command::new("git")
        .args(["ls-files", "--cached", "--others", "--exclude-standard"])
        .current_dir(root)
        .output()
        .context("run git ls-files")?;
    // Without files, every rule would hold.
    if !output.status.success() {
        bail!("git cannot list the files of the checkout: {}", String::from_utf8_lossy(&output.stderr));
    }
    let list = String::from_utf8(output.stdout).context("read file names")?;
    let files = list.lines().map(PathBuf::from).filter(|path| root.join(path).is_file());
    // What others have written keeps their form.
    Ok(files.filter(|path| !path.iter().any(|part| part == "vendor")).collect())
}
