//! The names of all objects in the checkpoint store. The only file that knows their paths.
//!
//! ```text
//! <store>/<job>/<incarnation>/chk-<id>/manifest               a checkpoint
//! <store>/<job>/<incarnation>/data/<term>-<attempt>/<uuid>     a state object
//! <store>/dead-letters/<job>/<expiry>-<id>-<length>.jsonl      dead letters that no sink has taken
//! <directory>/manifest                                        a savepoint: a directory that may be moved
//! <directory>/data/<uuid>                                     its objects, by relative names in the manifest
//! ```
//! Paths are relative to their store, with `/` between segments. No object has the path of a directory of
//! another one (`x` and `x/y`), which some stores do not support. Segments are short. They have only lower
//! case letters, digits and `-`, so that a name in the answer of a store cannot be mistaken for an error
//! message.

pub use weir_core::Incarnation;
use weir_core::{AttemptNumber, CheckpointId, FencingToken, JobId, Random};

use crate::{CheckpointError, Result};

/// Longest segment that all stores support, in bytes.
pub const SEGMENT_BYTES_MAX: usize = 255;
/// Longest path, in bytes. S3 supports 1,024 together with the prefix of the store.
pub const PATH_BYTES_MAX: usize = 700;
/// Path of a savepoint's manifest in its directory, and the last segment of all other manifests.
pub const MANIFEST: &str = "manifest";
/// Start of the names of unfinished files in a local store. Only a killed process leaves any.
pub(crate) const UNFINISHED: &str = ".tmp-";

/// Prefix of all objects of a job: `<job>/`.
pub fn job_prefix(job: JobId) -> String {
    format!("{job}/")
}

/// Prefix of all objects of one incarnation of a job: `<job>/<incarnation>/`.
pub fn incarnation_prefix(job: JobId, incarnation: Incarnation) -> String {
    format!("{job}/{incarnation}/")
}

/// The directory of a checkpoint, as users see it: `<job>/<incarnation>/chk-<id>`.
pub fn checkpoint_directory(job: JobId, incarnation: Incarnation, checkpoint: CheckpointId) -> String {
    format!("{job}/{incarnation}/chk-{checkpoint}")
}

/// Path of the manifest of a checkpoint.
pub fn checkpoint_manifest(job: JobId, incarnation: Incarnation, checkpoint: CheckpointId) -> String {
    format!("{job}/{incarnation}/chk-{checkpoint}/{MANIFEST}")
}

/// A new, unique path for a state object of a checkpoint.
pub fn state_object(
    job: JobId,
    incarnation: Incarnation,
    token: FencingToken,
    random: &mut dyn Random,
) -> String {
    format!("{job}/{incarnation}/data/{}-{}/{}", token.term, token.attempt, uuid(random))
}

/// A new, unique path for an object of a savepoint, relative to the savepoint's directory.
pub fn savepoint_object(random: &mut dyn Random) -> String {
    format!("data/{}", uuid(random))
}

/// A new directory name for a savepoint, like Flink's: `savepoint-<6 digits of the job>-<12 random digits>`.
pub fn savepoint_directory(job: JobId, random: &mut dyn Random) -> String {
    format!("savepoint-{}-{:012x}", &job.to_string()[..6], random.next_u64() >> 16)
}

/// Path of the object that the check of a store writes and deletes.
pub(crate) fn probe(random: &mut dyn Random) -> String {
    format!("probe/{}", uuid(random))
}

/// Path of a file of a local store while it is being written: in the directory of its final name.
pub(crate) fn unfinished(path: &str, random: &mut dyn Random) -> String {
    let directory = path.rsplit_once('/').map_or(String::new(), |(directory, _)| format!("{directory}/"));
    format!("{directory}{UNFINISHED}{}", uuid(random))
}

/// Prefix of the dead letters of all jobs. They outlive the checkpoints of their job.
pub const LETTERS: &str = "dead-letters/";

/// Prefix of the dead letters of a job.
pub fn letters_prefix(job: JobId) -> String {
    format!("{LETTERS}{job}/")
}

/// One version of a file of dead letters.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct LetterSegment {
    /// Its job.
    pub job: JobId,
    /// From when on anybody may delete it.
    pub expires_unix_ms: i64,
    /// The same in all its versions.
    pub id: u64,
    /// Its bytes. A longer version begins with them.
    pub length: u64,
}

impl LetterSegment {
    /// Its path.
    pub fn path(&self) -> String {
        let LetterSegment { job, expires_unix_ms, id, length } = *self;
        format!("{}{expires_unix_ms}-{id:016x}-{length}.jsonl", letters_prefix(job))
    }

    /// The segment with this path.
    pub fn parse(path: &str) -> Option<LetterSegment> {
        let (job, file) = letters_file(path)?;
        let mut parts = file.strip_suffix(".jsonl")?.split('-');
        let segment = LetterSegment {
            job,
            expires_unix_ms: parts.next()?.parse().ok()?,
            id: u64::from_str_radix(parts.next()?, 16).ok()?,
            length: parts.next()?.parse().ok()?,
        };
        (segment.path() == path).then_some(segment)
    }
}

/// Whether a path is that of a file on its way to a [`LetterSegment`].
pub(crate) fn is_unfinished_segment(path: &str) -> bool {
    letters_file(path).is_some_and(|(_, file)| file.starts_with(UNFINISHED))
}

fn letters_file(path: &str) -> Option<(JobId, &str)> {
    let (job, file) = path.strip_prefix(LETTERS)?.split_once('/')?;
    Some((JobId(parse_hex(job)?), file))
}

/// An object, as its path describes it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ObjectName {
    /// The manifest of a checkpoint.
    Manifest {
        /// Its job.
        job: JobId,
        /// Its incarnation.
        incarnation: Incarnation,
        /// Its id.
        checkpoint: CheckpointId,
    },
    /// An unfinished manifest, which a killed process left in a local store.
    UnfinishedManifest {
        /// Its job.
        job: JobId,
        /// Its incarnation.
        incarnation: Incarnation,
        /// Its checkpoint.
        checkpoint: CheckpointId,
    },
    /// A state object, or an unfinished file on the way to one.
    StateObject {
        /// Its job.
        job: JobId,
        /// Its incarnation.
        incarnation: Incarnation,
        /// The attempt that wrote it.
        token: FencingToken,
    },
}

/// Parses the path of an object of a checkpoint; `None` for all other paths.
pub fn parse(path: &str) -> Option<ObjectName> {
    let segments: Vec<&str> = path.split('/').collect();
    let (job, incarnation, rest) = match segments.as_slice() {
        [job, incarnation, rest @ ..] => (JobId(parse_hex(job)?), Incarnation(parse_hex(incarnation)?), rest),
        _ => return None,
    };
    match rest {
        [directory, MANIFEST] => {
            let checkpoint = CheckpointId(parse_number(directory.strip_prefix("chk-")?)?);
            Some(ObjectName::Manifest { job, incarnation, checkpoint })
        }
        [directory, file] if file.starts_with(UNFINISHED) => {
            let checkpoint = CheckpointId(parse_number(directory.strip_prefix("chk-")?)?);
            Some(ObjectName::UnfinishedManifest { job, incarnation, checkpoint })
        }
        ["data", token, _] => {
            let (term, attempt) = token.split_once('-')?;
            let attempt = AttemptNumber(u32::try_from(parse_number(attempt)?).ok()?);
            let token = FencingToken { term: parse_number(term)?, attempt };
            Some(ObjectName::StateObject { job, incarnation, token })
        }
        _ => None,
    }
}

/// Refuses paths that could leave their store, or that some store does not support. Every path of a manifest
/// is checked here before a store uses it.
///
/// **Errors**: `Malformed`, with the path.
pub fn check_path(path: &str) -> Result<()> {
    let reason = if path.is_empty() {
        "an object's path is not empty"
    } else if path.len() > PATH_BYTES_MAX {
        "an object's path has at most 700 bytes"
    } else if path.split('/').any(|segment| segment.is_empty() || segment == "." || segment == "..") {
        "no segment of an object's path is empty, '.' or '..'"
    } else if path.split('/').any(|segment| segment.len() > SEGMENT_BYTES_MAX) {
        "no segment of an object's path has more than 255 bytes"
    } else if !path.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte)) {
        "an object's path has only letters, digits, '-', '_', '.' and '/'"
    } else {
        return Ok(());
    };
    Err(CheckpointError::Malformed { place: path.to_owned(), reason: reason.to_owned() })
}

/// Location of the manifest of a checkpoint or savepoint.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ManifestLocation {
    /// The store that its paths are relative to: a URL, or a plain directory as the user wrote it.
    pub store: String,
    /// Path of the manifest in that store.
    pub manifest: String,
}

/// Finds the store and the manifest for the path that a user wrote: the directory of a checkpoint or
/// savepoint, or its manifest, as a URL or a plain path. A checkpoint is recognized by its last three
/// segments; all others are savepoints.
pub fn locate(directory: &str) -> ManifestLocation {
    let directory = directory.trim_end_matches('/');
    let directory =
        directory.strip_suffix(&format!("/{MANIFEST}")).unwrap_or(directory).trim_end_matches('/');
    let mut cut = directory.len();
    for _ in 0..3 {
        cut = directory[..cut].rfind('/').unwrap_or(0);
    }
    let (store, path) = directory.split_at(cut);
    let manifest = format!("{}/{MANIFEST}", path.trim_start_matches('/'));
    match parse(&manifest) {
        Some(ObjectName::Manifest { .. }) => {
            // A relative path may start with the job: then the store is the working directory.
            let store = if !store.is_empty() {
                store
            } else if path.starts_with('/') {
                "/"
            } else {
                "."
            };
            ManifestLocation { store: store.to_owned(), manifest }
        }
        _ => ManifestLocation { store: directory.to_owned(), manifest: MANIFEST.to_owned() },
    }
}

/// A random UUID (RFC 9562, version 4) as text.
fn uuid(random: &mut dyn Random) -> String {
    let bits = weir_core::random::draw_u128(random);
    let bits = (bits & !(0xf << 76) & !(0x3 << 62)) | (0x4 << 76) | (0x2 << 62);
    uuid_text(bits)
}

/// The name of an object with these bits.
pub(crate) fn uuid_text(bits: u128) -> String {
    let digits = format!("{bits:032x}");
    let (a, b, c, d, e) = (&digits[..8], &digits[8..12], &digits[12..16], &digits[16..20], &digits[20..]);
    format!("{a}-{b}-{c}-{d}-{e}")
}

fn parse_hex(text: &str) -> Option<u128> {
    let is_ours = text.len() == 32 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    is_ours.then(|| u128::from_str_radix(text, 16).ok())?
}

/// A number as `Display` spells it: no sign, no leading zero.
fn parse_number(text: &str) -> Option<u64> {
    text.parse().ok().filter(|number: &u64| number.to_string() == text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use weir_core::random::SplitMix64;

    const JOB: JobId = JobId(0xab);
    const INCARNATION: Incarnation = Incarnation(7);

    fn token(term: u64, attempt: u32) -> FencingToken {
        FencingToken { term, attempt: AttemptNumber(attempt) }
    }

    #[test]
    fn names_are_as_documented() {
        let mut random = SplitMix64::new(1);
        let prefix = "000000000000000000000000000000ab/00000000000000000000000000000007";
        assert_eq!(
            checkpoint_manifest(JOB, INCARNATION, CheckpointId(5)),
            format!("{prefix}/chk-5/manifest")
        );
        assert_eq!(
            state_object(JOB, INCARNATION, token(3, 2), &mut random),
            format!("{prefix}/data/3-2/910a2dec-8902-4cc1-beeb-8da1658eec67")
        );
        assert_eq!(savepoint_object(&mut random).len(), "data/".len() + 36);
        let savepoint = savepoint_directory(JOB, &mut random);
        assert!(savepoint.starts_with("savepoint-000000-") && savepoint.len() == 29, "{savepoint}");
    }

    #[test]
    fn directories_lead_to_store_and_manifest() {
        let chk = checkpoint_directory(JOB, INCARNATION, CheckpointId(5));
        let at = |store: &str, manifest: &str| ManifestLocation {
            store: store.to_owned(),
            manifest: manifest.to_owned(),
        };
        let manifest = format!("{chk}/manifest");
        for spelling in [chk.clone(), format!("{chk}/"), format!("{chk}/manifest")] {
            assert_eq!(locate(&format!("s3://b/p/{spelling}")), at("s3://b/p", &manifest));
            assert_eq!(locate(&format!("s3://b/{spelling}")), at("s3://b", &manifest));
            assert_eq!(locate(&format!("/data/{spelling}")), at("/data", &manifest));
            assert_eq!(locate(&format!("/{spelling}")), at("/", &manifest));
            assert_eq!(locate(&spelling), at(".", &manifest));
        }
        assert_eq!(locate("/data/savepoint-1-2/"), at("/data/savepoint-1-2", "manifest"));
        assert_eq!(locate("s3://b/x/manifest"), at("s3://b/x", "manifest"));
        assert_eq!(locate("mine"), at("mine", "manifest"));
    }

    #[test]
    fn paths_that_leave_the_store_are_refused() {
        let long = "a".repeat(256);
        for bad in ["", "/etc/passwd", "a/../b", "..", "a//b", "a/", "./a", "a\\b", "a b", "a\0", "é", &long]
        {
            assert_eq!(check_path(bad).expect_err("it is bad").code(), "checkpoint-malformed", "{bad:?}");
        }
        check_path("a-b/c_d/.tmp-e.f").expect("it is good");
    }

    proptest! {
        /// Carries b5 of the failure list: names are unique, and no name is the directory of another one.
        #[test]
        fn b5_names_are_unique_and_read_back(
            seed in any::<u64>(),
            term in any::<u64>(),
            attempt in any::<u32>(),
            id in any::<u64>(),
        ) {
            let mut random = SplitMix64::new(seed);
            let mut paths = vec![
                checkpoint_manifest(JOB, INCARNATION, CheckpointId(id)),
                checkpoint_manifest(JOB, INCARNATION, CheckpointId(id.wrapping_add(1))),
            ];
            for _ in 0..8 {
                paths.push(state_object(JOB, INCARNATION, token(term, attempt), &mut random));
            }
            let manifest =
                ObjectName::Manifest { job: JOB, incarnation: INCARNATION, checkpoint: CheckpointId(id) };
            prop_assert_eq!(parse(&paths[0]), Some(manifest));
            let token = token(term, attempt);
            let state = ObjectName::StateObject { job: JOB, incarnation: INCARNATION, token };
            for path in &paths[2..] {
                prop_assert_eq!(parse(path), Some(state));
            }
            for (index, path) in paths.iter().enumerate() {
                prop_assert!(check_path(path).is_ok());
                let directory = format!("{path}/");
                let mut others = paths.iter().enumerate().filter(|(other, _)| *other != index);
                prop_assert!(others.all(|(_, other)| other != path && !other.starts_with(&directory)));
            }
        }
    }
}
