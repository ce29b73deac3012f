//! `weir dlq`: shows the dead letters of a job, and what became of their replay.

pub mod arguments;
mod listing;

use std::io::Write;
use std::path::Path;

use anyhow::{Context, bail};
use weir_client::dead_letters::{self, Counts, Filter, KeptLetters, Places};
use weir_client::{connection, jobs};
use weir_connector_api::BadRecord;
use weir_graph::SubmittedJob;

use self::arguments::{DlqCommand, FilterOptions, ListOptions, PlaceOptions, ReplayOptions, ShowOptions};
use self::listing::Listing;
use crate::arguments::JobFile;
use crate::job_file::{self, Language};
use crate::named::declared;
use crate::output::{line, number, warning};

/// `weir dlq`. The coordinator is asked about a job that is named by its id, and for a script that uses its
/// catalog.
pub async fn run(command: DlqCommand) -> anyhow::Result<()> {
    let (DlqCommand::List(ListOptions { place, .. })
    | DlqCommand::Show(ShowOptions { place, .. })
    | DlqCommand::Replay(ReplayOptions { place, .. })) = &command;
    let Some(prefix) = job_id(place) else {
        let places = places(place).await?;
        return run_on(command, &places).await;
    };
    if let DlqCommand::Replay(ReplayOptions { again: false, dry_run: false, .. }) = command {
        bail!(
            "kept letters have no marks, so each replay writes their records again, and --rows can also \
             write rows that a restart has repeated: confirm with --again"
        );
    }
    let mut client = connection::connect(&place.coordinator).await?;
    let job_id = jobs::find(&mut client, prefix).await?;
    let job = jobs::details(&mut client, &job_id).await?;
    let runs = jobs::list(&mut client).await?.into_iter();
    let others = runs.filter(|other| other.name == prefix && other.job_id != job_id);
    let other_ids: Vec<String> = others.map(|other| other.job_id).collect();
    let only_passed = matches!(command, DlqCommand::Replay(ReplayOptions { in_doubt: false, .. }));
    let kept = KeptLetters::fetch_with_runs(&mut client, &job_id, &other_ids, only_passed).await?;
    if kept.left_out > 0 {
        line(&format!(
            "Left out: {} whose records the job reads again, from an earlier checkpoint (--in-doubt).",
            number(kept.left_out)
        ));
    }
    if kept.late_count < job.late_records {
        warning("Not all late rows are kept: only the newest, and none that the job itself reads.");
    }
    if kept.bad_count < job.dropped_records {
        warning(&format!(
            "Only {} of {} letters are in {}: see 'dead-letters.keep' in docs/jobs/dead-letters.md.",
            number(kept.bad_count),
            number(job.dropped_records),
            kept.directory
        ));
    }
    if job.bad_records > job.dropped_records {
        warning("For the letters that the job's own sinks have taken, name its job file, or --letters.");
    }
    run_on(command, &kept.places).await
}

async fn run_on(command: DlqCommand, places: &Places) -> anyhow::Result<()> {
    match command {
        DlqCommand::List(options) => list(&options, places).await,
        DlqCommand::Show(options) => show(&options, places).await,
        DlqCommand::Replay(options) => replay(options, places).await,
    }
}

/// The name or id of the job. A file of that name comes first.
fn job_id(options: &PlaceOptions) -> Option<&str> {
    let name = options.job.as_ref().filter(|file| options.letters.is_none() && !file.is_file())?.to_str()?;
    let has_extension = job_file::language_of_extension(Path::new(name)).is_some();
    (name != "-" && !name.contains('/') && !has_extension).then_some(name)
}

async fn places(options: &PlaceOptions) -> anyhow::Result<Places> {
    let Some(file) = options.job.clone() else { return Places::find(None, options.letters.as_deref()) };
    let named = JobFile { file, parallelism: None, definitions: options.definitions.clone() };
    Places::find(Some(read_job(&named, &options.coordinator).await?), options.letters.as_deref())
}

/// The job of a job file or a script.
async fn read_job(options: &JobFile, coordinator: &str) -> anyhow::Result<SubmittedJob> {
    let file = job_file::text_of(options)?;
    if file.language == Language::Yaml {
        return Ok(job_file::parse(options, file)?.0);
    }
    let given = (&options.definitions[..], None);
    let (mut job, ..) = declared::plan(file, given, coordinator, false).await?;
    if job.name.is_empty() {
        job.name = options.file.display().to_string();
    }
    Ok(job)
}

fn filter(FilterOptions { code, operator }: FilterOptions) -> Filter {
    Filter { code, operator }
}

async fn list(options: &ListOptions, places: &Places) -> anyhow::Result<()> {
    let (filter, mut listing) = (filter(options.filter.clone()), Listing::default());
    listing.unreadable =
        dead_letters::scan(places, &filter, |letter, chosen| listing.add(letter, chosen)).await?;
    line(&listing.text());
    Ok(())
}

async fn show(options: &ShowOptions, places: &Places) -> anyhow::Result<()> {
    let wanted = options.id.to_ascii_lowercase();
    let letter = dead_letters::find(places, &wanted).await?.with_context(|| {
        format!("there is no dead letter whose id begins with '{wanted}'; `weir dlq list` shows some")
    })?;
    if !options.original {
        line(&listing::one(&letter));
    }
    // The bytes as they came, also when they are no text.
    let text = letter.original.as_deref().unwrap_or_default();
    let original = BadRecord::original_bytes(text).unwrap_or_else(|| text.as_bytes().to_vec());
    let mut out = std::io::stdout().lock();
    // A closed pipe is not an error.
    let _ = out.write_all(&original).and_then(|()| out.write_all(b"\n"));
    Ok(())
}

async fn replay(options: ReplayOptions, places: &Places) -> anyhow::Result<()> {
    let ReplayOptions { place: _, filter: chosen, id, to, header, rows, again, in_doubt, dry_run } = options;
    let options = dead_letters::ReplayOptions {
        filter: filter(chosen),
        id,
        to,
        header,
        rows,
        again,
        in_doubt,
        dry_run,
    };
    let mut counts = Counts::default();
    let done = dead_letters::replay(places, &options, &mut counts).await;
    match done {
        Ok(()) => line(&outcome(&counts, dry_run)),
        Err(_) if counts.replayed() > 0 => line(&format!("{} Then it broke off.", outcome(&counts, dry_run))),
        Err(_) => {}
    }
    done
}

fn outcome(counts: &Counts, is_dry_run: bool) -> String {
    let verb = if is_dry_run { "Would replay" } else { "Replayed" };
    let written = counts.written.iter().map(|(to, count)| format!("{} to '{to}'", number(*count)));
    let written: Vec<String> = written.collect();
    let mut text = match written.is_empty() {
        true => format!("{verb} nothing."),
        false => format!("{verb} {}.", written.join(", ")),
    };
    for (reason, count) in &counts.left_out {
        text += &format!("\nLeft out: {} {reason}.", number(*count));
    }
    if counts.keyless > 0 {
        let count = number(counts.keyless as u64);
        text += &format!("\nWithout key and headers: {count}, whose original is no longer in its topic.");
    }
    text
}
