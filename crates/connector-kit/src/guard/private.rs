//! Keeps the secrets of processes from jobs: whatever reads a file for a job opens it here. The names come
//! from whoever has submitted the job, also those in a savepoint, which anybody can write. A job once could
//! read the key of its worker and act as one, because only the coordinator checked, when it listed the files.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use weir_connector_api::own_credentials;

use crate::secret;

/// Directories without data for jobs: the environment of each process is a file in the first, secrets are
/// mounted into the next two, and the last has the settings and keys of all processes of a machine.
const PRIVATE: [&str; 4] = ["/proc", "/run/secrets", "/run/credentials", "/etc/weir"];

/// How much of a file with keys or certificates is read. All authorities of a system have 200 kB.
const KEY_BYTES_MAX: u64 = 16 << 20;

/// Opens a file to read it. The opened file is checked, and not its name, which may mean another one by now.
///
/// **Errors**: those of opening it; `PermissionDenied` with the cure when it is no file for jobs.
pub fn open(path: &Path) -> io::Result<File> {
    let file = File::open(path)?;
    refuse(&real_path(&file, path)?, &file.metadata()?)?;
    Ok(file)
}

/// Reads a file with a key or certificates for a connection, which proves that it has the key and never sends
/// it. Besides what `read_secret` allows, it may be any key that is not one of Weir, unless the secrets of
/// jobs are listed.
///
/// **Errors**: as [`open`].
pub fn read_key(path: &str) -> io::Result<Vec<u8>> {
    let credentials = std::env::var_os("CREDENTIALS_DIRECTORY").and_then(|own| fs::canonicalize(own).ok());
    read_as(Path::new(path), secret::allow, |real, bytes| {
        !secret::are_listed()
            && is_key_for_jobs(real, bytes, secret::own_key().as_deref(), credentials.as_deref())
    })
}

/// Reads a file that a connection may send. Besides what [`open`] allows, it may be a secret that jobs may
/// use, or have only certificates, which are public. It is never the key of this process.
///
/// **Errors**: as [`open`].
pub fn read_secret(path: &str) -> io::Result<Vec<u8>> {
    read_as(Path::new(path), secret::allow, |_, _| false)
}

/// `allow` says whether jobs may use a reference to a secret, or why not. `is_free` gets the real path and
/// the content of a private file that is no such secret.
fn read_as(
    path: &Path,
    allow: impl Fn(&str) -> Result<(), String>,
    is_free: impl Fn(&Path, &[u8]) -> bool,
) -> io::Result<Vec<u8>> {
    let (file, mut bytes) = (File::open(path)?, Vec::new());
    let (real, opened) = (real_path(&file, path)?, file.metadata()?);
    let refused = |why: String| Err(io::Error::new(io::ErrorKind::PermissionDenied, why));
    if secret::is_hidden(&opened) {
        return refused("it is the key of Weir itself, which no job gets".to_owned());
    }
    (&file).take(KEY_BYTES_MAX).read_to_end(&mut bytes)?;
    if refuse(&real, &opened).is_ok() || has_only_certificates(&bytes) || is_free(&real, &bytes) {
        return Ok(bytes);
    }
    allow_by_any_name(path, (&real, &opened), allow).map_or_else(refused, |()| Ok(bytes))
}

/// Whether an opened file is an allowed secret: as it is spelled, in its real directory (`/var/run` is a link
/// to `/run`), or by its real path. Kubernetes mounts each secret as a link, so the last is not enough.
fn allow_by_any_name(
    path: &Path,
    (real, opened): (&Path, &fs::Metadata),
    allow: impl Fn(&str) -> Result<(), String>,
) -> Result<(), String> {
    let allow = |name: &Path| allow(&format!("file:{}", name.display()));
    let directory = path.parent().and_then(|directory| fs::canonicalize(directory).ok());
    let in_directory = directory.zip(path.file_name()).map(|(directory, name)| directory.join(name));
    // A link may lead elsewhere by now.
    let is_opened = |name: &PathBuf| {
        fs::metadata(name).is_ok_and(|found| (found.dev(), found.ino()) == (opened.dev(), opened.ino()))
    };
    if allow(real).is_ok() || in_directory.filter(is_opened).is_some_and(|name| allow(&name).is_ok()) {
        return Ok(());
    }
    allow(path)
}

/// Whether a file in a private directory has a key that cannot be one of a process of Weir. Those may be
/// anywhere in `/etc/weir` and `/run/secrets/weir`, among the credentials of other services, and beside
/// `own_key`. `credentials` is the directory that systemd has filled for this process alone.
fn is_key_for_jobs(real: &Path, bytes: &[u8], own_key: Option<&Path>, credentials: Option<&Path>) -> bool {
    let is_keytab = matches!(bytes, [5, 1 | 2, ..]);
    let is_pkcs12 = matches!(bytes, [0x30, 0x80..=0x83, ..]);
    let is_tls_key = is_pkcs12 || String::from_utf8_lossy(bytes).contains("PRIVATE KEY-----");
    let is_mounted = is_below(real, "/run/secrets")
        && !is_below(real, "/run/secrets/weir")
        && own_key.is_none_or(|own| own.parent() != real.parent());
    let is_given = credentials.is_some_and(|own| real.starts_with(own));
    is_keytab && !is_below(real, "/proc") || is_tls_key && (is_mounted || is_given)
}

fn has_only_certificates(pem: &[u8]) -> bool {
    let text = String::from_utf8_lossy(pem);
    let mut labels = text.split("-----BEGIN ").skip(1).peekable();
    let is_public = |label: &str| {
        ["CERTIFICATE-", "TRUSTED CERTIFICATE-", "X509 CRL-"].iter().any(|one| label.starts_with(one))
    };
    // The environment of a process may have a certificate among its secrets.
    labels.peek().is_some() && labels.all(is_public) && !pem.contains(&0)
}

fn real_path(file: &File, path: &Path) -> io::Result<PathBuf> {
    fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())).or_else(|_| fs::canonicalize(path))
}

/// Checks a file that is not opened: before it is listed, or moved to where jobs can read it. One that does
/// not exist is fine.
///
/// **Errors**: as [`open`].
pub fn check(path: &Path) -> io::Result<()> {
    match (fs::canonicalize(path), fs::metadata(path)) {
        (Ok(real), Ok(metadata)) => refuse(&real, &metadata),
        _ => Ok(()),
    }
}

/// The directory itself may be a link.
fn is_below(real: &Path, directory: &str) -> bool {
    real.starts_with(directory) || fs::canonicalize(directory).is_ok_and(|to| real.starts_with(to))
}

fn refuse(real: &Path, metadata: &fs::Metadata) -> io::Result<()> {
    let is_private = PRIVATE.iter().any(|directory| is_below(real, directory));
    if is_private || secret::is_hidden(metadata) || own_credentials::has_file(real, metadata) {
        let what = "it is no data, and may have secrets: name another file";
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, what));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_os = "linux")]
    #[test]
    fn key_in_a_private_directory_must_be_an_allowed_secret() {
        let (private, ordinary) =
            (Path::new("/proc/self/comm"), tempfile::NamedTempFile::new().expect("a file"));
        let not_listed = |_: &str| Err("not listed".to_owned());
        let refused = read_as(private, not_listed, |_, _| false).expect_err("is refused");
        assert_eq!(refused.to_string(), "not listed");
        assert!(read_as(private, |_| Ok(()), |_, _| false).is_ok());
        assert!(read_as(private, not_listed, |_, _| true).is_ok());
        assert!(read_as(ordinary.path(), not_listed, |_, _| false).is_ok());
    }

    #[test]
    fn secret_is_allowed_through_links() {
        let scratch = tempfile::tempdir().expect("a directory");
        let top = fs::canonicalize(scratch.path()).expect("it is there");
        fs::create_dir_all(top.join("run/data")).expect("creates");
        let (real, spelled) = (top.join("run/data/key"), top.join("var/key"));
        fs::write(&real, "key").expect("writes");
        std::os::unix::fs::symlink("data/key", top.join("run/key")).expect("links");
        std::os::unix::fs::symlink("run", top.join("var")).expect("links");
        let opened = fs::metadata(&real).expect("it is there");
        for (listed, is_allowed) in
            [("var/key", true), ("run/key", true), ("run/data/key", true), ("run/other", false)]
        {
            let listed = format!("file:{}", top.join(listed).display());
            let allow = |reference: &str| if reference == listed { Ok(()) } else { Err(String::new()) };
            assert_eq!(allow_by_any_name(&spelled, (&real, &opened), allow).is_ok(), is_allowed, "{listed}");
        }
    }

    #[test]
    fn jobs_use_keys_that_cannot_be_those_of_weir() {
        let [pem, pkcs12, keytab, token]: [&[u8]; 4] =
            [b"-----BEGIN PRIVATE KEY-----", b"\x30\x82\x09", b"\x05\x02\0", b"token"];
        let own = ["/run/secrets/tls/tls.key", "/run/credentials/worker.service"].map(Path::new);
        for (is_allowed, path, bytes) in [
            (true, "/run/secrets/kafka/client.key", pem),
            (true, "/run/secrets/kafka/client.p12", pkcs12),
            (true, "/run/credentials/worker.service/kafka.key", pem),
            (true, "/etc/weir/kafka.keytab", keytab),
            (false, "/run/secrets/kafka/password", token),
            (false, "/run/secrets/tls/ca.key", pem),
            (false, "/run/secrets/weir/tls.key", pem),
            (false, "/run/credentials/coordinator.service/tls.key", pem),
            (false, "/etc/weir/tls/coordinator.key", pem),
            (false, "/proc/1/environ", keytab),
        ] {
            let is_free = is_key_for_jobs(Path::new(path), bytes, Some(own[0]), Some(own[1]));
            assert_eq!(is_free, is_allowed, "{path}");
        }
    }

    #[test]
    fn certificates_are_public_unless_a_key_is_among_them() {
        let [certificate, key] = ["CERTIFICATE", "EC PRIVATE KEY"]
            .map(|kind| format!("-----BEGIN {kind}-----\nAA==\n-----END {kind}-----\n"));
        assert!(has_only_certificates(certificate.repeat(2).as_bytes()));
        for other in [format!("{certificate}{key}"), format!("A=1\0B={certificate}"), "token".to_owned()] {
            assert!(!has_only_certificates(other.as_bytes()), "{other}");
        }
    }
}
