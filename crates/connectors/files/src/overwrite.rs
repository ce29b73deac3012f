//! `overwrite`: the output of a job replaces the files of a directory, or of some of its partitions.
//!
//! At the end of its input each writer lists the files that its parts replace, and hands the list over with
//! them. The job takes no checkpoints, so only its last commit publishes either. The committer shows all
//! parts, and then removes the listed files. That loses no row wherever it stops, and since the list is
//! fixed, a repeated or late publisher cannot remove the output of a newer job.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use weir_connector_api::{CommitControl, OperatorError, Result, SettingsMap};
use weir_connector_spec::Takes::{Boolean, Structure};
use weir_connector_spec::{Setting, setting};
use weir_core::{Settings, Value};

use crate::bucket::BucketAccess;
use crate::enumerate::{OVERWRITTEN, is_data};
use crate::input::InputStorage;
use crate::objects::Objects;
use crate::options::SINK;
use crate::part::{sink_io, sync_directory};
use crate::partitions::{Partitions, directory_of};
use crate::settings::format_of_name;
use crate::sink_settings::SinkSettings;
use crate::storage::{OutputStorage, OutputStorages};
use crate::{lake, private, success};

/// The code of the error that says why files are not replaced.
const REFUSED: &str = "file-overwrite-refused";
/// The setting. A single file is replaced if it is absent, and kept if it is `false`.
pub(crate) const OVERWRITE: &str = "overwrite";
const PARTITION: &str = "overwrite_partition";

/// The room for the lists of all writers. They travel together, in a manifest and an order of at most 64 MiB.
const LISTS_BYTES_MAX: usize = 32 << 20;
/// What a name takes in these besides its text.
const NAME_OVERHEAD_BYTES: usize = 8;

/// The settings of `file_sink` for overwriting.
pub(crate) const SETTINGS: &[Setting] = &[
    setting(
        OVERWRITE,
        Boolean,
        "When the job has succeeded, removes the older files of the partitions that got rows, or of a \
         directory without partitions: `INSERT OVERWRITE`. Set to `false`, as by `INSERT INTO`, it refuses \
         to replace a single file that is not empty.",
    )
    .or("false"),
    setting(
        PARTITION,
        Structure,
        "`overwrite`: a map of partition columns to the values that all rows have. If it has all such \
         columns, other jobs may write other partitions meanwhile. SQL sets the values after `PARTITION`.",
    ),
];

/// What a sink replaces.
#[derive(Clone, Debug, PartialEq)]
pub struct Overwrite {
    /// The values that all rows must have, like `a=1/b=2/`, as the settings spell them.
    named: String,
    /// Whether there are partition columns, and all are named.
    is_named_in_full: bool,
}

impl Overwrite {
    /// Reads the settings; `None` if the sink does not overwrite.
    pub(crate) fn read(settings: &Settings<'_>, partition_by: &[String]) -> Option<Overwrite> {
        let given = settings.get(PARTITION);
        if !SINK.on(settings).value::<bool>(OVERWRITE) {
            given.inspect(|_| settings.problem(PARTITION, "needs `overwrite: true`"));
            return None;
        }
        if let Some(name) = partition_by.iter().find(|name| !is_data(&format!("{name}="))) {
            let reason = format!(
                "the directories of '{name}' are hidden, and their files would stay: rename the column"
            );
            settings.problem(OVERWRITE, reason);
        }
        let values = given.and_then(Value::as_map);
        let is_known =
            |values: &BTreeMap<String, Value>| values.keys().all(|name| partition_by.contains(name));
        if given.is_some() && !values.is_some_and(is_known) {
            settings.problem(PARTITION, "expected a map of columns of `partition_by` to their values");
        }
        let named = |name: &String| {
            let text = match values?.get(name)? {
                Value::Null => String::new(),
                value => value.as_text().map_or_else(|| value.to_string(), str::to_owned),
            };
            Some((name.clone(), text))
        };
        let named: Vec<_> = partition_by.iter().filter_map(named).collect();
        let is_named_in_full = !named.is_empty() && named.len() == partition_by.len();
        Some(Overwrite { named: directory_of(&named), is_named_in_full })
    }

    /// The directory of the partition that is named in full, like `a=1/b=2/`, as the settings spell it.
    pub(crate) fn named_partition(&self) -> Option<String> {
        self.is_named_in_full.then(|| self.named.clone())
    }
}

/// The files that were in the directory of a sink before its job.
#[derive(Clone)]
pub(crate) struct OldFiles {
    directory: PathBuf,
    format: &'static str,
    partitions: Option<Partitions>,
    /// See [`Overwrite::named`].
    named: String,
    access: BucketAccess,
    /// The room for the list of one writer.
    list_bytes_max: usize,
}

impl OldFiles {
    /// `None` if the sink replaces no files of a directory.
    ///
    /// **Errors**: `sink-io` for a path that cannot be one.
    pub(crate) fn of(
        settings: &SinkSettings,
        partitions: Option<&Partitions>,
        access: &BucketAccess,
        parallelism: u32,
    ) -> Result<Option<OldFiles>> {
        let Some(overwrite) = settings.overwrite.as_ref().filter(|_| !settings.is_single_file) else {
            return Ok(None);
        };
        let list_count = if partitions.is_some() { parallelism.max(1) as usize } else { 1 };
        Ok(Some(OldFiles {
            directory: settings.split_path()?.0,
            format: settings.format,
            partitions: partitions.cloned(),
            named: overwrite.named.clone(),
            access: access.clone(),
            list_bytes_max: LISTS_BYTES_MAX / list_count,
        }))
    }

    /// The files, by their paths within the directory, that a writer replaces whose parts become these
    /// `targets`. Without partitions, the first writer takes all. Blocks its thread.
    ///
    /// **Errors**: `file-overwrite-refused`; `sink-io`, `file-read`.
    pub(crate) fn replaced_by(
        &self,
        targets: &[PathBuf],
        subtask: u32,
        storage: &OutputStorage,
    ) -> Result<Vec<String>> {
        let within = targets.iter().filter_map(|target| target.strip_prefix(&self.directory).ok()?.to_str());
        let mut replaced: BTreeSet<String> = within.filter_map(|file| self.partition_of(file)).collect();
        if self.partitions.is_none() {
            replaced = BTreeSet::from_iter((subtask == 0).then(String::new));
        }
        if replaced.is_empty() {
            return Ok(Vec::new());
        }
        if let Some(partition) = replaced.iter().find(|partition| !self.has_named_values(partition)) {
            let why = format!(
                "gets rows, but is outside the named partition '{}': filter the rows, or correct that value",
                self.named
            );
            return Err(self.refusal(partition, &why));
        }
        let mut files = Vec::new();
        let mut list_bytes = 0;
        self.walk(storage, &mut |file| {
            if file.split('/').any(|name| name == "_delta_log") {
                return Err(self.refusal(file, "belongs to a Delta table: use the connector 'delta'"));
            }
            if file.split('/').all(is_data) && self.is_replaced(file, &replaced, storage)? {
                list_bytes += file.len() + NAME_OVERHEAD_BYTES;
                if list_bytes > self.list_bytes_max {
                    let why = format!(
                        "is beyond the {} files that a subtask can replace: overwrite less at once, or lower \
                         the parallelism of a sink with partitions",
                        files.len()
                    );
                    return Err(self.refusal(file, &why));
                }
                files.push(file.to_owned());
            }
            Ok(())
        })?;
        // The directory may be a part of such a table.
        let input = InputStorage::with(self.access.clone());
        if let Some(file) = files.first()
            && lake::table_of(&self.directory.join(file), &self.directory, &input).is_some()
        {
            return Err(self.refusal(file, "belongs to a Delta or Iceberg table: use that connector"));
        }
        Ok(files)
    }

    /// The partition of a file as this sink spells it; `None` if the file is in none.
    fn partition_of(&self, file: &str) -> Option<String> {
        let directories = &file[..file.rfind('/').map_or(0, |at| at + 1)];
        self.partitions.as_ref().map_or(Some(String::new()), |partitions| partitions.respelled(directories))
    }

    /// Whether a partition has the values of `overwrite_partition`, however they are spelled.
    fn has_named_values(&self, partition: &str) -> bool {
        // Of two directories of one column, the inner one counts.
        self.partition_of(&format!("{partition}{}", self.named)).as_deref() == Some(partition)
    }

    /// Whether the outermost directories of a file name its partition. Those of `backup/day=1/` do not.
    fn is_directly_in(&self, partition: &str, file: &str) -> bool {
        let depth = partition.matches('/').count();
        let outermost: String = file.split_inclusive('/').take(depth).collect();
        self.partition_of(&outermost).as_deref() == Some(partition)
    }

    /// Whether a file that readers see is to go. One that may not be the table's stops the job, because to
    /// keep it would leave old rows, and to remove it could not be undone.
    fn is_replaced(&self, file: &str, replaced: &BTreeSet<String>, storage: &OutputStorage) -> Result<bool> {
        let is_of_table = is_named_like_data(file.rsplit('/').next().unwrap_or(file), self.format);
        let why = match self.partition_of(file) {
            Some(partition) if !replaced.contains(&partition) => return Ok(false),
            Some(partition) if !self.is_directly_in(&partition, file) => {
                "has other directories above its partition: move it away, or declare them as partitions"
                    .to_owned()
            }
            Some(_) if is_of_table => return Ok(true),
            Some(_) => format!("is not named like a file of {}: move it away, or remove it", self.format),
            None if is_of_table => "is in no partition: copy the table to a new path".to_owned(),
            None => return Ok(false),
        };
        // It has no rows. Buckets list the markers of directories like this.
        let is_empty = storage.size(&self.directory.join(file))?.is_none_or(|bytes| bytes == 0);
        if is_empty { Ok(false) } else { Err(self.refusal(file, &why)) }
    }

    /// Visits the files below the directory. On disk, it visits a hidden directory instead of its files.
    fn walk(&self, storage: &OutputStorage, visit: &mut dyn FnMut(&str) -> Result<()>) -> Result<()> {
        if let OutputStorage::Bucket(bucket) = storage {
            let mut outcome = Ok(());
            Objects::walk(bucket.clone(), &self.directory.to_string_lossy(), |file| {
                if outcome.is_ok() {
                    outcome = visit(file);
                }
            })?;
            return outcome;
        }
        let mut waiting = vec![String::new()];
        while let Some(within) = waiting.pop() {
            let directory = self.directory.join(&within);
            let failed = |error| sink_io("list", &directory, error);
            for entry in fs::read_dir(&directory).map_err(failed)? {
                let entry = entry.map_err(failed)?;
                let name = entry.file_name();
                let file = format!("{within}{}", name.to_string_lossy());
                if !is_data(&name.to_string_lossy()) {
                    visit(&file)?;
                } else if name.to_str().is_none() {
                    return Err(self.refusal(&file, "has a name that is not UTF-8: rename it"));
                } else if entry.file_type().map_err(failed)?.is_dir() {
                    waiting.push(file + "/");
                } else if entry.path().is_dir() {
                    return Err(self.refusal(&file, "is a link to a directory: put its files in its place"));
                } else {
                    visit(&file)?;
                }
            }
        }
        Ok(())
    }

    fn refusal(&self, file: &str, why: &str) -> OperatorError {
        let message = format!("cannot overwrite '{}', because '{file}' {why}", self.directory.display());
        OperatorError::user(REFUSED, message)
    }
}

/// Lets a restored sink replace its own file: its state has all the rows that it has published there.
pub(crate) fn carry_over(before: &SettingsMap, settings: &mut SettingsMap) {
    if settings.get(OVERWRITE) == Some(&Value::Bool(false)) && before.get("path") == settings.get("path") {
        settings.remove(OVERWRITE);
    }
}

/// Refuses a single file that is not empty, because publishing would replace it. Blocks its thread.
///
/// **Errors**: `file-overwrite-refused`; `sink-io`.
pub(crate) fn check_file_is_empty(settings: &SinkSettings, access: BucketAccess) -> Result<()> {
    let (directory, Some(file)) = settings.split_path()? else { return Ok(()) };
    let path = directory.join(file);
    let storage = OutputStorages::new(access, CommitControl::default()).of(&path)?;
    if storage.size(&path)?.is_none_or(|bytes| bytes == 0) {
        return Ok(());
    }
    let message = format!(
        "'{}' is not empty, and rows cannot be added to a single file: replace it with INSERT OVERWRITE, \
         remove it, or write to a directory, whose path ends in /",
        settings.path
    );
    Err(OperatorError::user(REFUSED, message))
}

/// Refuses to overwrite a single file whose path is that of a directory, as Spark names them. A bucket would
/// take the new object beside the old ones. Blocks its thread.
///
/// **Errors**: `file-overwrite-refused`; `file-read`.
pub(crate) fn check_single_file(settings: &SinkSettings, storage: &OutputStorage) -> Result<()> {
    let Some((directory, Some(file))) =
        settings.overwrite.as_ref().map(|_| settings.split_path()).transpose()?
    else {
        return Ok(());
    };
    let path = directory.join(file);
    let mut is_directory = false;
    match storage {
        OutputStorage::Disk => is_directory = path.is_dir(),
        OutputStorage::Bucket(bucket) => {
            Objects::walk(bucket.clone(), &path.to_string_lossy(), |_| is_directory = true)?;
        }
    }
    if is_directory {
        let message = format!(
            "cannot overwrite the file '{}', which is a directory: end the path with /",
            path.display()
        );
        return Err(OperatorError::user(REFUSED, message));
    }
    Ok(())
}

/// Whether a name has the extension of a format. Flink's and Hive's files have none.
fn is_named_like_data(name: &str, format: &str) -> bool {
    if let Some(named) = format_of_name(name) {
        // Spark names its files of text so, whatever they hold.
        return named == format || named == "raw" && name.starts_with("part-");
    }
    let is_of_hive = name.get(..7).is_some_and(|start| {
        start.strip_suffix('_').is_some_and(|task| task.bytes().all(|digit| digit.is_ascii_digit()))
    });
    is_of_hive || name.strip_prefix("compacted-").unwrap_or(name).starts_with("part-")
}

/// Tells readers that a directory without files is an empty table, and not a wrong path. Blocks its thread.
///
/// **Errors**: `sink-io`.
pub(crate) fn mark_as_emptied(directory: &Path, storages: &mut OutputStorages) -> Result<()> {
    success::write_empty_file(&storages.of(directory)?, directory, OVERWRITTEN)
}

/// Removes replaced files; those that are gone already are fine. `missing` is a new file that is neither
/// hidden nor visible, as after a newer overwrite, or after a bucket has aborted its upload. Blocks its
/// thread.
///
/// **Errors**: `sink-part-lost` if an old file would go although a new one is missing; `sink-io`.
pub(crate) fn remove(
    directory: &Path,
    files: &BTreeSet<&String>,
    missing: Option<&Path>,
    storages: &mut OutputStorages,
) -> Result<()> {
    let storage = storages.of(directory)?;
    let mut to_sync = BTreeSet::new();
    for path in files.iter().map(|file| directory.join(file)) {
        storages.control.advance()?;
        if let Some(missing) = missing
            && storage.size(&path)?.is_some()
        {
            let message = format!(
                "the new file '{}' is gone, so old files such as '{}' stay beside the other new ones",
                missing.display(),
                path.display()
            );
            return Err(OperatorError::external("sink-part-lost", message).permanent());
        }
        if let OutputStorage::Bucket(bucket) = &storage {
            bucket.delete(&path)?;
            continue;
        }
        match private::check(&path).and_then(|()| fs::remove_file(&path)) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(sink_io("remove", &path, error)),
            _ => to_sync.extend(path.parent().map(Path::to_path_buf)),
        }
    }
    to_sync.iter().filter(|directory| directory.exists()).try_for_each(|directory| sync_directory(directory))
}
