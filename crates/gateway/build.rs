//! Bundles the web UI by `scripts/web`, and lists its files for `assets.rs`. Without Node the build goes on
//! with a warning, and the page says how to get the UI. Images and packages set `WEIR_REQUIRE_WEB_UI`,
//! which makes that an error.

use std::path::{Path, PathBuf};
use std::process::Command;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let root = Path::new(&std::env::var("CARGO_MANIFEST_DIR")?).join("../..");
    for input in ["web/src", "web/bundle.js", "web/package-lock.json", "scripts/web"] {
        println!("cargo::rerun-if-changed={}", root.join(input).display());
    }
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    let bundle = out.join("web");
    let mut files = Vec::new();
    match Command::new(root.join("scripts/web")).arg("bundle").arg(&bundle).output() {
        Ok(done) if done.status.success() => {
            for file in std::fs::read_dir(&bundle)? {
                let path = file?.path();
                let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
                files.push(format!("({name:?}, include_bytes!({path:?}))"));
            }
        }
        failed => {
            let why = failed
                .map_or_else(|error| error.to_string(), |done| String::from_utf8_lossy(&done.stderr).into());
            if std::env::var_os("WEIR_REQUIRE_WEB_UI").is_some() {
                return Err(format!("the web UI cannot be bundled: {}", why.trim()).into());
            }
            println!("cargo::warning=Weir is built without its web UI: {}", why.trim().replace('\n', " "));
            // A file that does not exist makes the next build try again.
            println!("cargo::rerun-if-changed={}", out.join("missing").display());
        }
    }
    files.sort();
    Ok(std::fs::write(out.join("assets.rs"), format!("&[{}]", files.join(", ")))?)
}
