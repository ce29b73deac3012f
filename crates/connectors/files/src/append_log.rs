//! A text file that grows by what each checkpoint commits, every row exactly once. The committer of
//! `append_sink` uses it. It knows lines, but no columns.
//!
//! ```text
//! out.csv                             the file
//! .out.csv.marker/owner               the incarnation that owns it, its newest attempt, the marker before it
//! .out.csv.marker/<incarnation>-<id>  the marker of a cut: the length of the file with its output
//! .out.csv.marker/retired-<incarnation>  a standby site has taken over from it
//! ```
//! A publisher can die between any two bytes. It can also freeze, and go on after others have published more.
//! A lock does not help: a job once stood still until its frozen worker was back. So within one incarnation a
//! late publisher does no harm. Cuts are published in order and their output is kept until then. Therefore
//! each cut has one position in the file, one content and one marker, whichever publisher writes them, and
//! the output of a dead publisher is overwritten by the same bytes.
//!
//! Another job has other output for that position. To take the file over it waits for an exclusive lock,
//! while publishers share one. Later publishers of the old job see the new owner and stop.
//!
//! Between two jobs people may change the file. One moved it away and started the next job, which failed: it
//! missed what the old job had published. So another job continues the file that it finds.

use std::fs::{File, TryLockError};
use std::io::{self, ErrorKind, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use weir_connector_api::promotion::{Outlook, PrimarySink, RETIRED, Step, retired};
use weir_connector_api::{CommitContext, CommittedCut, OperatorError, Result};
use weir_core::{AttemptNumber, CheckpointId, FencingToken, Incarnation};
use xxhash_rust::xxh3::xxh3_64;

use crate::part::{create_directory, sink_io, sync_directory};
use crate::storage::replace;

/// Longest wait for publishers of another job. After that time they are frozen, or their machine is.
const LOCK_TIMEOUT: Duration = Duration::from_secs(30);
/// Time between two tries to get the lock.
const LOCK_PAUSE: Duration = Duration::from_millis(50);
/// Published bytes at the end of the file that a marker has a hash of.
const TAIL_BYTES: u64 = 4096;
/// What every line of a marker begins with: format and version.
const MAGIC: &str = "weir-append 1";
/// Suffix of the hidden directory with the markers of a file.
const MARKERS: &str = ".marker";
/// Name of the file that names the owner of the output.
const OWNER: &str = "owner";
/// First part of the name of a file with what followed the published output when another job took the file
/// over.
const CUT_OFF: &str = "cut-off";

/// Says what was published.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct AppendMarker {
    /// The last cut with output; `None` when someone else wrote the file.
    cut: Option<CommittedCut>,
    /// Length of the file with its output.
    length: u64,
    /// Hash of the last bytes up to that length.
    tail: u64,
}

/// The job that owns a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct FileOwner {
    incarnation: Incarnation,
    token: FencingToken,
    /// The marker when it took the file over.
    before: AppendMarker,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum LockMode {
    /// To publish, together with other publishers of the owner.
    Shared,
    /// To take the file over.
    Exclusive,
}

/// A file that is being published.
#[derive(Debug)]
pub struct AppendLog {
    path: PathBuf,
    /// Has the lock, which ends with this handle.
    file: File,
    marker: AppendMarker,
    /// The last cut of this incarnation that was published, with or without output.
    published_checkpoint: CheckpointId,
    has_output: bool,
}

impl AppendLog {
    /// Shuts out older attempts and other jobs. Creates the file, or continues an existing one.
    ///
    /// **Errors**: `sink-io`; `sink-fenced`; `sink-marker-lost`.
    pub async fn fence(context: &CommitContext, path: &Path) -> Result<()> {
        let file = open(context, path, LockMode::Shared).await?;
        let owner = on_thread(path, |path| read_owner(&path)).await?;
        if let Some(owner) = owner.filter(|owner| owner.incarnation == context.incarnation) {
            if owner.token > context.token {
                return Err(fenced(path));
            }
            newest(context, path, &owner).await?;
            let owner = FileOwner { token: context.token, ..owner };
            return on_thread(path, move |path| {
                // The caller may give up and drop the future. The lock must last as long as the write.
                let _lock = file;
                write(&path, OWNER, &encode_owner(&owner))
            })
            .await;
        }
        drop(file);
        take_over(context, path).await
    }

    /// As [`weir_connector_api::Sink::retire`], for one file.
    pub(super) async fn retire(primary: &PrimarySink, path: &Path, step: Step) -> Result<Outlook> {
        let target = format!("'{}'", path.display());
        if on_thread(path, |path| read_owner(&path)).await?.is_none() {
            return Ok(primary.absent(&target));
        }
        let lock = match step {
            Step::Fence => Some(open(&primary.context, path, LockMode::Exclusive).await?),
            Step::Preview => None,
        };
        let (primary, incarnation) = (primary.clone(), primary.context.incarnation);
        on_thread(path, move |path| {
            if lock.is_some() {
                write(&path, &retired_name(incarnation), crate::retire::NOTE)?;
            }
            let owner = read_owner(&path)?.ok_or_else(|| marker_lost(&path, "it does not exist"))?;
            let (published, marker) =
                newest_of(&path, owner.incarnation)?.unwrap_or((CheckpointId(0), owner.before));
            let is_behind = match owner.incarnation == incarnation {
                true => published < primary.context.published,
                // A later run, which found the output of this one, or in a replica an earlier run.
                false => {
                    let cuts = || marker.cut.iter().chain(&owner.before.cut);
                    let reached = |run| cuts().find(|cut| cut.incarnation == run).map(|cut| cut.checkpoint);
                    reached(incarnation).is_none()
                        && primary.may_lack(|run| Ok(reached(run).unwrap_or_default()))?
                }
            };
            // A marker can arrive before the lines that it counts.
            let has_lines = File::open(&path)
                .map_or(Ok(marker.length == 0), |file| has_published(&file, &marker, &path))?;
            if is_behind || !has_lines {
                return Ok(primary.behind(&target));
            }
            let last = primary.checkpoint_of(marker.cut).max(primary.checkpoint_of(owner.before.cut));
            Ok(primary.published_until(last, &target))
        })
        .await
    }

    /// Opens the file to publish a cut.
    ///
    /// **Errors**: `sink-io`; `sink-fenced`; `sink-marker-lost`; `sink-log-changed`.
    pub async fn open(context: &CommitContext, path: &Path) -> Result<AppendLog> {
        let file = open(context, path, LockMode::Shared).await?;
        let owner = on_thread(path, |path| read_owner(&path)).await?;
        let owner = owner.ok_or_else(|| marker_lost(path, "it does not exist"))?;
        if owner.incarnation != context.incarnation || owner.token > context.token {
            return Err(fenced(path));
        }
        let (published_checkpoint, marker) = newest(context, path, &owner).await?;
        on_thread(path, move |path| {
            if !has_published(&file, &marker, &path)? {
                let message = format!("someone else has changed '{}' since it was published", path.display());
                return Err(OperatorError::external("sink-log-changed", message).permanent());
            }
            Ok(AppendLog { path, file, marker, published_checkpoint, has_output: false })
        })
        .await
    }

    /// The last cut with output that was published.
    pub fn published(&self) -> Option<&CommittedCut> {
        self.marker.cut.as_ref()
    }

    /// Whether the file has no content.
    pub fn is_empty(&self) -> bool {
        self.marker.length == 0
    }

    /// Appends bytes.
    ///
    /// **Errors**: `sink-io`. The file must be opened again to go on.
    pub async fn append(mut self, bytes: Bytes) -> Result<AppendLog> {
        blocking(move || {
            let written = self.file.write_all_at(&bytes, self.marker.length);
            written.map_err(|error| sink_io("write", &self.path, error))?;
            self.marker.length += bytes.len() as u64;
            self.has_output = true;
            Ok(self)
        })
        .await
    }

    /// All output of this cut was appended: makes it durable, then its marker.
    ///
    /// **Errors**: `sink-io`. Then it is in doubt whether the cut is published; the next publisher finds out.
    pub async fn finish(self, context: &CommitContext, cut: &CommittedCut) -> Result<()> {
        if !self.has_output && self.published_checkpoint >= cut.checkpoint {
            return Ok(());
        }
        let (incarnation, cut) = (context.incarnation, *cut);
        blocking(move || {
            let AppendLog { path, file, mut marker, has_output, .. } = self;
            // A cut without output keeps the cut in the marker. It may be of the incarnation before, whose
            // savepoint may be restored once more.
            if has_output {
                file.sync_all().map_err(|error| sink_io("write", &path, error))?;
                marker.tail = tail(&file, marker.length, &path)?;
                marker.cut = Some(cut);
            }
            write(&path, &marker_name(incarnation, cut.checkpoint), &encode(&marker))?;
            let is_older = |(of, id)| of != incarnation || id < cut.checkpoint;
            remove(&path, |name| cut_of(name).or_else(|| cut_of(unfinished_of(name)?)).is_some_and(is_older))
        })
        .await
    }
}

/// Makes this job the owner of the file. A job that has published here before has lost the file to another
/// one, and gets an error.
async fn take_over(context: &CommitContext, path: &Path) -> Result<()> {
    let file = open(context, path, LockMode::Exclusive).await?;
    let found = on_thread(path, |path| read_owner(&path)).await?;
    if context.published > CheckpointId(0) {
        return Err(found.map_or_else(|| marker_lost(path, "it does not exist"), |_| fenced(path)));
    }
    let (incarnation, token) = (context.incarnation, context.token);
    on_thread(path, move |path| {
        let last = match found {
            // Another publisher of this incarnation was faster.
            Some(found) if found.incarnation == incarnation => return Ok(()),
            Some(found) => {
                Some(newest_of(&path, found.incarnation)?.map_or(found.before, |(_, marker)| marker))
            }
            None => None,
        };
        let before = match last {
            Some(marker) if has_published(&file, &marker, &path)? => {
                // This must come before the owner changes, because nobody checks later.
                cut_off(&file, marker.length, (&path, incarnation))?;
                marker
            }
            // Someone else wrote the file, or moved it away and began another one after the old job had
            // ended.
            last => {
                let length = end_last_line(&file, &path)?;
                let cut = last.and_then(|marker| marker.cut);
                AppendMarker { cut, length, tail: tail(&file, length, &path)? }
            }
        };
        // The name of a new file is durable only with its directory. After a power cut the file could be
        // gone, with rows that were published and confirmed.
        path.parent().map_or(Ok(()), sync_directory)?;
        write(&path, OWNER, &encode_owner(&FileOwner { incarnation, token, before }))?;
        // The lock is exclusive, so nobody is writing an unfinished file.
        remove(&path, |name| {
            unfinished_of(name).is_some() || cut_of(name).is_some_and(|(of, _)| of != incarnation)
        })
    })
    .await
}

/// Whether the file still has everything that was published, at the same place.
fn has_published(file: &File, marker: &AppendMarker, path: &Path) -> Result<bool> {
    Ok(length(file, path)? >= marker.length && tail(file, marker.length, path)? == marker.tail)
}

/// Removes what follows the published output: mostly what a publisher of the old job left half written. But a
/// person may have added lines, so it is kept in the directory of markers.
fn cut_off(file: &File, published: u64, (path, by): (&Path, Incarnation)) -> Result<()> {
    if length(file, path)? <= published {
        return Ok(());
    }
    // Each job that takes the file over keeps its own copy.
    let directory = markers(path);
    let copy = directory.join(format!("{CUT_OFF}-{by}"));
    let mut rest = file;
    let copied = rest.seek(SeekFrom::Start(published)).and_then(|_| {
        let mut into = File::create(&copy)?;
        io::copy(&mut rest, &mut into)?;
        into.sync_all()
    });
    copied.map_err(|error| sink_io("write", &copy, error))?;
    sync_directory(&directory)?;
    let cut = file.set_len(published).and_then(|()| file.sync_all());
    cut.map_err(|error| sink_io("write", path, error))?;
    tracing::warn!("what followed the published output of '{}' is in '{}'", path.display(), copy.display());
    Ok(())
}

/// Makes sure that a file which someone else wrote ends with a line end, and returns its length. Else the
/// first row would continue the last line.
fn end_last_line(file: &File, path: &Path) -> Result<u64> {
    let length = length(file, path)?;
    let mut last = *b"\n";
    if length > 0 {
        file.read_exact_at(&mut last, length - 1).map_err(|error| sink_io("read", path, error))?;
    }
    if last == *b"\n" {
        return Ok(length);
    }
    let written = file.write_all_at(b"\n", length).and_then(|()| file.sync_all());
    written.map_err(|error| sink_io("write", path, error))?;
    Ok(length + 1)
}

/// Opens the file with a lock that lasts as long as the handle.
async fn open(context: &CommitContext, path: &Path, access: LockMode) -> Result<File> {
    let (began, incarnation, token) = (context.clock.monotonic(), context.incarnation, context.token);
    loop {
        let opened = on_thread(path, move |path| {
            path.parent().map_or(Ok(()), create_directory)?;
            create_directory(&markers(&path))?;
            let file = File::options().read(true).write(true).create(true).truncate(false).open(&path);
            let file = file.map_err(|error| sink_io("open", &path, error))?;
            let locked = if access == LockMode::Shared { file.try_lock_shared() } else { file.try_lock() };
            match locked {
                Ok(()) if token != RETIRED && read(&path, &retired_name(incarnation))?.is_some() => {
                    Err(retired(&format!("'{}'", path.display())))
                }
                Ok(()) => Ok(Some(file)),
                Err(TryLockError::WouldBlock) => Ok(None),
                Err(TryLockError::Error(error)) => Err(sink_io("lock", &path, error)),
            }
        });
        if let Some(file) = opened.await? {
            return Ok(file);
        }
        if context.clock.monotonic().saturating_sub(began) >= LOCK_TIMEOUT {
            return Err(sink_io("lock", path, "another job is publishing there and makes no progress"));
        }
        context.clock.sleep(LOCK_PAUSE).await;
    }
}

/// The newest marker of this job, which owns the file. A marker that is older than what is known to be
/// published is an error: a newer one was removed, and the output that it misses may be in the file.
async fn newest(
    context: &CommitContext,
    path: &Path,
    owner: &FileOwner,
) -> Result<(CheckpointId, AppendMarker)> {
    let (incarnation, published) = (context.incarnation, context.published);
    let newest = on_thread(path, move |path| newest_of(&path, incarnation)).await?;
    let (published_checkpoint, marker) = newest.unwrap_or((CheckpointId(0), owner.before));
    if published_checkpoint < published {
        return Err(marker_lost(
            path,
            &format!("it is at checkpoint {published_checkpoint}, and {published} is published"),
        ));
    }
    Ok((published_checkpoint, marker))
}

fn newest_of(path: &Path, incarnation: Incarnation) -> Result<Option<(CheckpointId, AppendMarker)>> {
    loop {
        let cuts = names(path)?.into_iter().filter_map(|name| cut_of(&name));
        let own = cuts.filter(|(of, _)| *of == incarnation);
        let Some(newest) = own.map(|(_, checkpoint)| checkpoint).max() else { return Ok(None) };
        // A marker that is gone by now was replaced by a newer one.
        if let Some(text) = read(path, &marker_name(incarnation, newest))? {
            let marker = decode(&text).ok_or_else(|| marker_lost(path, "it is damaged"))?;
            return Ok(Some((newest, marker)));
        }
    }
}

fn fenced(path: &Path) -> OperatorError {
    let message = format!("'{}' is written by a newer attempt, or by another job", path.display());
    OperatorError::external("sink-fenced", message)
}

fn marker_lost(path: &Path, reason: &str) -> OperatorError {
    let message =
        format!("the marker of '{}' is lost ({reason}): it is unknown what was published", path.display());
    OperatorError::external("sink-marker-lost", message).permanent()
}

fn length(file: &File, path: &Path) -> Result<u64> {
    file.metadata().map(|metadata| metadata.len()).map_err(|error| sink_io("read", path, error))
}

/// Hash of the last published bytes.
fn tail(file: &File, length: u64, path: &Path) -> Result<u64> {
    let mut bytes = vec![0; length.min(TAIL_BYTES) as usize];
    let begin = length - bytes.len() as u64;
    let read = file.read_exact_at(&mut bytes, begin);
    read.map_err(|error| sink_io("read", path, error))?;
    Ok(xxh3_64(&bytes))
}

/// The hidden directory with the markers of a file.
fn markers(path: &Path) -> PathBuf {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    path.with_file_name(format!(".{name}{MARKERS}"))
}

fn marker_name(incarnation: Incarnation, checkpoint: CheckpointId) -> String {
    format!("{incarnation}-{checkpoint}")
}

fn retired_name(incarnation: Incarnation) -> String {
    format!("retired-{incarnation}")
}

/// The cut whose marker has this name.
fn cut_of(name: &str) -> Option<(Incarnation, CheckpointId)> {
    let (incarnation, checkpoint) = name.split_once('-')?;
    Some((incarnation.parse().ok()?, CheckpointId(checkpoint.parse().ok()?)))
}

/// The name that this file is to get, if it is unfinished. A killed publisher leaves such a file.
fn unfinished_of(name: &str) -> Option<&str> {
    Some(name.strip_suffix(weir_durable::UNFINISHED)?.split_once('.')?.0)
}

/// The names in the directory of markers.
fn names(path: &Path) -> Result<Vec<String>> {
    let directory = markers(path);
    let entries = std::fs::read_dir(&directory).and_then(|entries| entries.collect::<io::Result<Vec<_>>>());
    let entries = entries.map_err(|error| sink_io("list", &directory, error))?;
    Ok(entries.iter().filter_map(|entry| entry.file_name().into_string().ok()).collect())
}

fn remove(path: &Path, is_unwanted: impl Fn(&str) -> bool) -> Result<()> {
    for name in names(path)?.into_iter().filter(|name| is_unwanted(name)) {
        let file = markers(path).join(name);
        match std::fs::remove_file(&file) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(sink_io("remove", &file, error));
            }
            _ => {}
        }
    }
    Ok(())
}

fn read(path: &Path, name: &str) -> Result<Option<String>> {
    let file = markers(path).join(name);
    match std::fs::read(&file) {
        Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(sink_io("read", &file, error)),
    }
}

fn read_owner(path: &Path) -> Result<Option<FileOwner>> {
    let Some(text) = read(path, OWNER)? else { return Ok(None) };
    decode_owner(&text).map(Some).ok_or_else(|| marker_lost(path, "it is damaged"))
}

/// Writes a file in the directory of markers.
fn write(path: &Path, name: &str, text: &str) -> Result<()> {
    replace(&markers(path).join(name), text.as_bytes())
}

/// One line: the cut (zeros for none), the length, the hash of the tail, the hash of the line so far.
fn encode(marker: &AppendMarker) -> String {
    let cut = marker.cut.map_or_else(
        || format!("{} 0 0 0", Incarnation(0)),
        |cut| format!("{} {} {} {}", cut.incarnation, cut.attempt.term, cut.attempt.attempt, cut.checkpoint),
    );
    sealed(format!("{MAGIC} {cut} {} {:016x}", marker.length, marker.tail))
}

fn decode(text: &str) -> Option<AppendMarker> {
    let mut fields = text.strip_prefix(MAGIC)?.strip_prefix(' ')?.split(' ');
    let (incarnation, attempt) = owner_fields(&mut fields)?;
    let cut = CommittedCut { incarnation, attempt, checkpoint: CheckpointId(fields.next()?.parse().ok()?) };
    let length = fields.next()?.parse().ok()?;
    let tail = u64::from_str_radix(fields.next()?, 16).ok()?;
    let marker = AppendMarker { cut: (incarnation != Incarnation(0)).then_some(cut), length, tail };
    // Checks the hash, and that every field has its canonical form.
    (encode(&marker) == text).then_some(marker)
}

/// One line with incarnation and token, and one with the marker before them.
fn encode_owner(owner: &FileOwner) -> String {
    let FileOwner { incarnation, token, before } = owner;
    sealed(format!("{MAGIC} {incarnation} {} {}", token.term, token.attempt)) + &encode(before)
}

fn decode_owner(text: &str) -> Option<FileOwner> {
    let (line, before) = text.split_at(text.find('\n')? + 1);
    let mut fields = line.strip_prefix(MAGIC)?.strip_prefix(' ')?.split(' ');
    let (incarnation, token) = owner_fields(&mut fields)?;
    let owner = FileOwner { incarnation, token, before: decode(before)? };
    (encode_owner(&owner) == text).then_some(owner)
}

fn owner_fields<'a>(fields: &mut impl Iterator<Item = &'a str>) -> Option<(Incarnation, FencingToken)> {
    let incarnation = fields.next()?.parse().ok()?;
    let term = fields.next()?.parse().ok()?;
    Some((incarnation, FencingToken { term, attempt: AttemptNumber(fields.next()?.parse().ok()?) }))
}

fn sealed(line: String) -> String {
    format!("{line} {:016x}\n", xxh3_64(line.as_bytes()))
}

async fn on_thread<T: Send + 'static>(
    path: &Path,
    work: impl FnOnce(PathBuf) -> Result<T> + Send + 'static,
) -> Result<T> {
    let path = path.to_path_buf();
    blocking(move || work(path)).await
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    let done = weir_blocking::spawn(work).await;
    done.map_err(|error| OperatorError::internal("publishing a file panicked").because(error))?
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A disk format: these bytes never change.
    #[test]
    fn golden_bytes_and_damage() {
        let token = FencingToken { term: 2, attempt: AttemptNumber(3) };
        let cut = CommittedCut { incarnation: Incarnation(7), attempt: token, checkpoint: CheckpointId(5) };
        let before = AppendMarker { cut: Some(cut), length: 99, tail: 0xabc };
        let owner = FileOwner { incarnation: Incarnation(8), token, before };
        let text = encode_owner(&owner);
        let golden = "weir-append 1 00000000000000000000000000000008 2 3 ea01f51fed966c23\n\
                      weir-append 1 00000000000000000000000000000007 2 3 5 99 0000000000000abc \
                      1cefc97d3403abfd\n";
        assert_eq!(text, golden);
        assert_eq!(decode_owner(&text), Some(owner));
        let unknown = AppendMarker { cut: None, ..before };
        assert_eq!(decode(&encode(&unknown)), Some(unknown));
        for at in 0..text.len() {
            assert_eq!(decode_owner(&text[..at]), None, "cut at {at}");
            let mut damaged = text.clone().into_bytes();
            damaged[at] ^= 1;
            assert_eq!(
                String::from_utf8(damaged).ok().and_then(|text| decode_owner(&text)),
                None,
                "byte {at}"
            );
        }
    }
}
