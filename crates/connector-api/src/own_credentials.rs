//! Where this process finds its credentials for AWS, Google and Azure, so that the guards of files keep jobs
//! away. A job must not write there either: a profile can name a program, which Weir runs.

use std::ffi::OsString;
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use crate::job_files::resolved;

/// The variables that name a file with profiles.
const PROFILE_VARIABLES: [&str; 2] = ["AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"];
/// Those that name a file with a key or a token.
const KEY_VARIABLES: [&str; 4] = [
    "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AZURE_FEDERATED_TOKEN_FILE",
    "GOOGLE_APPLICATION_CREDENTIALS",
];
const GOOGLE_LOGIN: &str = "application_default_credentials.json";

static OWN: LazyLock<Places> = LazyLock::new(|| Places::of(|name| std::env::var_os(name)));

/// Whether a path leads to such a place, which need not exist yet. Looks at the disk.
pub fn has_path(path: &Path) -> bool {
    OWN.has_path(path)
}

/// Whether a file that exists is in such a place, by its real path or as a hard link. Looks at the disk.
pub fn has_file(real: &Path, file: &Metadata) -> bool {
    OWN.has_file(real, file)
}

/// Files and directories. Links are resolved at each check, since a mounted secret moves when it is renewed.
struct Places(Vec<PathBuf>);

impl Places {
    fn of(variable: impl Fn(&str) -> Option<OsString>) -> Places {
        let given = |name: &str| variable(name).filter(|value| !value.is_empty()).map(PathBuf::from);
        let in_home = |rest: &Path| given("HOME").map(|home| home.join(rest));
        let expanded = |path: PathBuf| path.strip_prefix("~").ok().and_then(in_home).unwrap_or(path);
        // Files are listed besides their directories, since each may be a link to another place.
        let profiles = [".aws/config", ".aws/credentials"].into_iter().map(Path::new).filter_map(in_home);
        let mut places: Vec<PathBuf> = profiles.collect();
        places.extend(PROFILE_VARIABLES.into_iter().filter_map(given).map(expanded));
        places.extend(Vec::from_iter(places.iter().flat_map(|file| token_files(file))));
        places.extend(KEY_VARIABLES.into_iter().filter_map(given));
        places.extend([".aws", ".azure", ".config/gcloud"].into_iter().map(Path::new).filter_map(in_home));
        // These two variables may name a directory that has data too, such as `/tmp`.
        let of_gcloud = [in_home(Path::new(".config/gcloud")), given("CLOUDSDK_CONFIG")];
        places.extend(of_gcloud.into_iter().flatten().map(|directory| directory.join(GOOGLE_LOGIN)));
        places.extend(given("AZURE_TOKEN_CREDENTIALS").and(given("AZURE_CONFIG_DIR")));
        // It is the usual way to say that there is no file.
        places.retain(|place| place != Path::new("/dev/null"));
        Places(places.iter().filter_map(|place| std::path::absolute(place).ok()).collect())
    }

    fn has_path(&self, path: &Path) -> bool {
        let Ok(real) = std::path::absolute(path).map(|path| resolved(&path)) else { return false };
        match fs::metadata(&real) {
            Ok(file) => self.has_file(&real, &file),
            Err(_) => self.0.iter().any(|place| real.starts_with(resolved(place))),
        }
    }

    fn has_file(&self, real: &Path, file: &Metadata) -> bool {
        self.0.iter().any(|place| match fs::metadata(place) {
            Ok(own) if own.is_dir() => fs::canonicalize(place).is_ok_and(|place| real.starts_with(place)),
            Ok(own) => (own.dev(), own.ino()) == (file.dev(), file.ino()),
            Err(_) => false,
        })
    }
}

/// The files with web identities that the profiles in a file name.
fn token_files(profiles: &Path) -> Vec<PathBuf> {
    // Reading a pipe would wait.
    let text = profiles.is_file().then(|| fs::read_to_string(profiles).ok()).flatten().unwrap_or_default();
    let settings = text.split(['\n', '\r']).filter_map(|line| line.split_once(['=', ':']));
    let named = settings.filter(|(name, _)| name.trim().eq_ignore_ascii_case("web_identity_token_file"));
    named.map(|(_, file)| PathBuf::from(file.trim())).collect()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn credentials_are_found_by_any_name_and_their_neighbours_are_not() {
        let scratch = tempfile::tempdir().expect("a directory");
        let at = |name: &str| scratch.path().join(name);
        for directory in ["home/.aws", "data"] {
            fs::create_dir_all(at(directory)).expect("creates");
        }
        let profile = format!("[default]\nweb_identity_token_file = {}\n", at("data/token").display());
        for file in ["data/dotfile", "data/key.json", "data/rows.json"] {
            fs::write(at(file), &profile).expect("writes");
        }
        symlink(at("data/dotfile"), at("home/.aws/config")).expect("links");
        symlink(at("home/.aws"), at("data/link")).expect("links");
        fs::hard_link(at("data/key.json"), at("data/second.json")).expect("links");
        let places = Places::of(|name| match name {
            "HOME" => Some(at("home").into()),
            "GOOGLE_APPLICATION_CREDENTIALS" => Some(at("data/key.json").into()),
            "CLOUDSDK_CONFIG" | "AZURE_CONFIG_DIR" => Some(at("data").into()),
            "AWS_SHARED_CREDENTIALS_FILE" => Some("~/keys.csv".into()),
            "AWS_CONFIG_FILE" => Some("/dev/null".into()),
            "AZURE_FEDERATED_TOKEN_FILE" => Some("".into()),
            _ => None,
        });
        for own in [
            "home/.aws",
            "home/.aws/credentials",
            "home/.aws/sso/cache/a.json",
            "home/new/../.azure/config",
            "home/.config/gcloud/credentials.db",
            "home/keys.csv",
            "data/application_default_credentials.json",
            "data/dotfile",
            "data/key.json",
            "data/link/new.csv",
            "data/second.json",
            "data/token",
        ] {
            assert!(places.has_path(&at(own)), "{own}");
        }
        for other in ["home", "home/.aws2", "home/.config/a", "data", "data/rows.json", "/dev/null"] {
            assert!(!places.has_path(&at(other)), "{other}");
        }
    }
}
