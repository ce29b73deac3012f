//! Files in a rebuild: which of them its rounds read, and whether they are still there. The coordinator asks.
//! `round.rs` carries the answers to the readers.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use weir_connector_api::replay::{History, Replay, ReplayProgress, ReplayRequest, SavedSplit};
use weir_connector_api::{OperatorError, Result, SettingsMap, checked};
use weir_core::{Settings, Value};

use crate::FileSource;
use crate::confine::check_split;
use crate::enumerate::{FilePiece, NOT_FOUND, discover, files};
use crate::position::FilePosition;
use crate::round::{ROUND, Round};
use crate::settings::{SourceSettings, read_is_recursive};

/// The list of a round is part of its job, which may have 4 MiB.
const LIST_BYTES_MAX: usize = 3 << 20;

/// A split of the serving run.
struct ServedPiece {
    piece: FilePiece,
    position: FilePosition,
    is_finished: bool,
}

impl ServedPiece {
    fn of(saved: &SavedSplit) -> Result<ServedPiece> {
        let piece = FilePiece::of_value(&saved.split.description)?;
        Ok(ServedPiece {
            piece,
            position: FilePosition::of_split(&saved.split)?,
            is_finished: saved.is_finished,
        })
    }

    /// How far it is read; greater than any offset at its end.
    fn reached(&self) -> u64 {
        if self.is_finished { u64::MAX } else { self.position.reached() }
    }
}

/// Where the serving run looks for files.
struct ServedPaths {
    paths: Vec<String>,
    is_recursive: bool,
}

impl ServedPaths {
    /// Reads only names, since the secrets of these settings may not open.
    fn of(settings: &SettingsMap) -> ServedPaths {
        let settings = Settings::new("", settings);
        let paths = settings.required_texts("path").into_iter().map(weir_s3::address::canonical).collect();
        ServedPaths { paths, is_recursive: read_is_recursive(&settings) }
    }

    /// Whether it would find this file. May look at the disk.
    fn finds(&self, file: &str) -> bool {
        let grandparent = Path::new(file).ancestors().nth(2).and_then(Path::to_str);
        self.paths.iter().any(|path| {
            let names = |file: &str| check_split(std::slice::from_ref(path), file).is_ok();
            names(file) && (self.is_recursive || path.contains('*') || !grandparent.is_some_and(names))
        })
    }
}

/// The input of a source, as it is now.
struct Survey {
    /// The splits of the serving run that the paths name.
    served: Vec<ServedPiece>,
    /// Those of their files that are gone, or have shrunk.
    lost: BTreeSet<String>,
    /// The splits of the files that the serving run would not find by itself.
    added: Vec<FilePiece>,
}

impl Survey {
    async fn of(
        settings: &SettingsMap,
        served: Option<&[SavedSplit]>,
        served_settings: Option<&SettingsMap>,
    ) -> Result<Survey> {
        let (settings, served) = (checked(settings, SourceSettings::read)?, served.map(<[_]>::to_vec));
        let served_paths = served_settings.map(ServedPaths::of);
        let listing = weir_blocking::spawn(move || Survey::list(settings, served.as_deref(), served_paths));
        listing.await.map_err(|error| OperatorError::internal("listing files stopped").because(error))?
    }

    /// Blocks its thread.
    fn list(
        mut settings: SourceSettings,
        saved: Option<&[SavedSplit]>,
        served_paths: Option<ServedPaths>,
    ) -> Result<Survey> {
        let is_watching = settings.watch.is_some();
        // As for a source that watches, paths may name nothing: files that were read may be removed.
        settings.watch = settings.watch.or(saved.and(Some(Duration::MAX)));
        let saved = saved.map(|saved| {
            let mut in_order = Vec::from_iter(saved);
            in_order.sort_by_key(|saved| saved.split.index);
            in_order
        });
        let mut served = saved.iter().flatten().copied().map(ServedPiece::of).collect::<Result<Vec<_>>>()?;
        let known = Vec::from_iter(served.iter().map(|served| served.piece.to_value()));
        let mut added =
            discover(&settings, &known)?.iter().map(FilePiece::of_value).collect::<Result<Vec<_>>>()?;
        if let Some(served_paths) = served_paths.filter(|_| is_watching) {
            // The serving run or the next one finds these, and appending sinks are still to get their rows.
            added.retain(|piece| !served_paths.finds(&piece.path));
        }
        served.retain(|served| check_split(&settings.paths, &served.piece.path).is_ok());
        let sizes =
            BTreeMap::from_iter(files(&settings)?.into_iter().map(|file| (file.path, file.size_bytes)));
        let is_lost = |served: &&ServedPiece| {
            // A file with two names is listed under one.
            let on_disk = || std::fs::metadata(&served.piece.path).ok().map(|metadata| metadata.len());
            let size_bytes = sizes.get(&served.piece.path).copied().or_else(on_disk);
            size_bytes.is_none_or(|size_bytes| size_bytes < served.position.resume_point.size_bytes)
        };
        let lost = served.iter().filter(is_lost).map(|served| served.piece.path.clone()).collect();
        Ok(Survey { served, lost, added })
    }

    /// Lost files stay in the list unless the user does without them: an earlier round may have read them,
    /// and otherwise the reader has to fail.
    fn round(self, accepts_losses: bool) -> Result<Value> {
        let Survey { served, lost, added } = self;
        let kept = served.into_iter().filter(|served| !(accepts_losses && lost.contains(&served.piece.path)));
        let kept =
            kept.map(|served| (served.piece, (!served.is_finished).then(|| served.position.reached())));
        let round = Round::new(kept.chain(added.into_iter().map(|piece| (piece, None))).collect());
        let texts = Vec::from_iter(round.texts());
        if texts.iter().map(|text| text.len() + 8).sum::<usize>() > LIST_BYTES_MAX {
            let message = format!(
                "its {} splits are too many for a rebuild: apply the new query as another job, with \
                 outputs of its own",
                texts.len()
            );
            return Err(OperatorError::user("file-read", message));
        }
        Ok(Value::List(texts.into_iter().map(Value::Text).collect()))
    }

    /// Names the lost files among those of some splits, as a clause.
    fn losses(&self, is_needed: impl Fn(&ServedPiece) -> bool) -> Option<String> {
        let needed = self.served.iter().filter(|served| is_needed(served)).map(|served| &served.piece.path);
        let lost: BTreeSet<&String> = needed.filter(|path| self.lost.contains(*path)).collect();
        let more =
            if lost.len() > 1 { format!(" (one of {} such files)", lost.len()) } else { String::new() };
        Some(format!("the file '{}'{more} is gone or has shrunk", lost.first()?))
    }
}

#[async_trait]
impl Replay for FileSource {
    async fn history(&self, request: ReplayRequest<'_>) -> Result<History> {
        let survey = Survey::of(request.settings, request.served, request.served_settings).await?;
        let expired = survey.losses(|served| served.reached() > 0);
        survey.round(true)?;
        Ok(History { expired, ..History::default() })
    }

    /// Files have no order in time, so a history since some time has all that are left.
    async fn round_settings(&self, request: ReplayRequest<'_>) -> Result<SettingsMap> {
        let survey = Survey::of(request.settings, request.served, request.served_settings).await?;
        let mut settings = request.settings.clone();
        settings.insert(ROUND.to_owned(), survey.round(request.since_unix_us.is_some())?);
        Ok(settings)
    }

    fn progress(&self, round_settings: &SettingsMap, built: &[SavedSplit]) -> ReplayProgress {
        let round = Round::read(&Settings::new("", round_settings)).unwrap_or_default();
        round.progress(built).unwrap_or_default()
    }

    fn is_ahead(&self, built: &[SavedSplit], served: &[SavedSplit]) -> bool {
        let [built, served] = [built, served].map(|splits| {
            let pieces = splits.iter().filter_map(|saved| ServedPiece::of(saved).ok());
            BTreeMap::from_iter(
                pieces.map(|read| ((read.piece.path.clone(), read.piece.start), read.reached())),
            )
        });
        built.iter().any(|(piece, reached)| served.get(piece).is_some_and(|served| reached > served))
    }

    async fn check_rewind(&self, settings: &SettingsMap, splits: &[SavedSplit]) -> Result<()> {
        let losses = Survey::of(settings, Some(splits), None).await?.losses(|served| !served.is_finished);
        let Some(losses) = losses else { return Ok(()) };
        Err(OperatorError::user(
            NOT_FOUND,
            format!("{losses}, and the checkpoint has not read it to its end"),
        ))
    }
}
