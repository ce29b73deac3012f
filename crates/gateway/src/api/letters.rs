//! The dead letters and late rows of a job, a page at a time. As `weir dlq` does, the gateway reads the job's
//! files or topics with the rights of its own process.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use weir_client::connection::Client;
use weir_client::dead_letters::{self, Chosen, Filter, KeptLetters, Letter, LetterId, REPLAYED};

use super::records::{check_files, scan};
use crate::error::{ApiError, Result};
use crate::route::{Call, Json};

const LETTERS_DEFAULT: usize = 200;
const LETTERS_MAX: usize = 10_000;
/// Of the records and reasons of a page. A page has at least one letter.
const PAGE_BYTES_MAX: usize = 8 << 20;

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(super) struct LetterFilter {
    /// Also those of the other runs that have the job's name.
    all_runs: bool,
    /// Only those with this code, such as `late-row`.
    code: String,
    /// Only those that contain this text in their record, reason, operator or source, in any case.
    search: String,
    /// The `next` of the page before.
    after: String,
    /// Most letters, from 1 to 10,000; by default 200.
    limit: Option<usize>,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct DeadLetters {
    /// The files, directories or topics that were read.
    places: Vec<String>,
    /// How many letters match, on all pages. Those of other jobs in the same places are left out.
    count: u64,
    /// How many letters have each code, whatever `code` and `search` are.
    codes: BTreeMap<String, u64>,
    /// Whether reading ended after ten seconds, before the last letter.
    is_partial: bool,
    /// The other runs whose kept letters are missing, each with the reason.
    unread_runs: BTreeMap<String, String>,
    /// Newest first.
    letters: Vec<DeadLetter>,
    /// Leads to the older letters, if there are any.
    next: Option<String>,
}

#[derive(Serialize, JsonSchema)]
struct DeadLetter {
    id: String,
    /// The run that has met the record.
    job_id: Option<String>,
    code: String,
    operator: String,
    reason: String,
    /// The file or partition, and the line or offset.
    source: Option<String>,
    /// The record.
    original: Option<String>,
    event_time_unix_ms: Option<i64>,
    failed_at_unix_ms: Option<i64>,
    is_replayed: bool,
}

impl DeadLetter {
    fn of(letter: &Letter, chosen: Chosen) -> DeadLetter {
        let position = letter.position.map(|position| format!(":{position}")).unwrap_or_default();
        DeadLetter {
            id: letter.id().to_string(),
            job_id: letter.job_id.clone(),
            code: letter.code.clone(),
            operator: letter.operator.clone(),
            reason: letter.reason().to_owned(),
            source: letter.source.as_ref().map(|source| format!("{source}{position}")),
            original: letter.original.clone(),
            event_time_unix_ms: letter.event_time_us.map(|us| us / 1000),
            failed_at_unix_ms: letter.failed_at_us.map(|us| us / 1000),
            is_replayed: chosen == Chosen::Replayed,
        }
    }

    fn bytes(&self) -> usize {
        self.reason.len() + self.original.as_ref().map_or(0, String::len)
    }
}

/// Collects the newest letters that match, in whatever order they are read.
#[derive(Default)]
struct Page {
    /// Its `search` is in lower case.
    filter: LetterFilter,
    /// By a text that orders them by age, and that later letters do not change.
    letters: BTreeMap<String, DeadLetter>,
    bytes: usize,
    /// The key of the newest letter for which the page has had no room.
    left_out: Option<String>,
    /// How often each letter was read.
    met: BTreeMap<LetterId, u64>,
    count: u64,
    codes: BTreeMap<String, u64>,
}

impl Page {
    fn new(filter: LetterFilter) -> Page {
        Page { filter: LetterFilter { search: filter.search.to_lowercase(), ..filter }, ..Page::default() }
    }

    fn matches(&self, letter: &Letter) -> bool {
        let LetterFilter { code, search, .. } = &self.filter;
        let texts =
            [letter.original.as_ref(), Some(&letter.message), Some(&letter.operator), letter.source.as_ref()];
        let has_text = |text: &String| text.to_lowercase().contains(search.as_str());
        (code.is_empty() || *code == letter.code)
            && (search.is_empty() || texts.into_iter().flatten().any(has_text))
    }

    fn add(&mut self, letter: &Letter, chosen: Chosen) {
        let id = letter.id();
        let met = self.met.entry(id).or_default();
        *met += 1;
        let met = *met;
        // `Chosen::No` does not tell a repeated letter from one that another run has written first.
        if letter.code == REPLAYED || (letter.has_place() && met > 1) {
            return;
        }
        *self.codes.entry(letter.code.clone()).or_default() += 1;
        if !self.matches(letter) {
            return;
        }
        self.count += 1;
        let time = letter.failed_at_us.unwrap_or(0).max(0);
        let position = letter.position.unwrap_or(0).max(0);
        let key = format!("{time:019}-{position:019}-{id}-{met:019}");
        let is_on_page_before = !self.filter.after.is_empty() && key >= self.filter.after;
        if is_on_page_before || self.left_out.as_ref().is_some_and(|left_out| key < *left_out) {
            return;
        }
        let letter = DeadLetter::of(letter, chosen);
        self.bytes += letter.bytes();
        self.letters.insert(key, letter);
        let limit = self.filter.limit.unwrap_or(LETTERS_DEFAULT);
        while self.letters.len() > limit || (self.bytes > PAGE_BYTES_MAX && self.letters.len() > 1) {
            let Some((key, oldest)) = self.letters.pop_first() else { break };
            self.bytes -= oldest.bytes();
            self.left_out = Some(key);
        }
    }

    fn finish(self, places: Vec<String>, is_partial: bool) -> DeadLetters {
        let next = self.left_out.and(self.letters.keys().next().cloned());
        let letters = self.letters.into_values().rev().collect();
        let unread_runs = BTreeMap::new();
        DeadLetters { places, count: self.count, codes: self.codes, is_partial, unread_runs, letters, next }
    }
}

/// The kept letters of a run and of those others that can be read, and why the rest cannot.
async fn fetch_readable(
    client: &mut Client,
    job_id: &str,
    other_ids: &[String],
) -> anyhow::Result<(KeptLetters, BTreeMap<String, String>)> {
    let error = match KeptLetters::fetch_with_runs(client, job_id, other_ids, false).await {
        Ok(kept) => return Ok((kept, BTreeMap::new())),
        Err(error) => error,
    };
    let mut readable = Vec::new();
    let mut unread = BTreeMap::new();
    for id in other_ids {
        if let Err(reason) = KeptLetters::fetch_with_runs(client, id, &[], false).await {
            unread.insert(id.clone(), format!("{reason:#}"));
        } else {
            readable.push(id.clone());
        }
    }
    if unread.is_empty() {
        return Err(error);
    }
    Ok((KeptLetters::fetch_with_runs(client, job_id, &readable, false).await?, unread))
}

pub(super) async fn list(call: Call, filter: LetterFilter) -> Result<Json<DeadLetters>> {
    if filter.limit.is_some_and(|limit| !(1..=LETTERS_MAX).contains(&limit)) {
        return Err(ApiError::bad_request("'limit' must be from 1 to 10000"));
    }
    let all_runs = filter.all_runs;
    let run = call.job().await?.summary.unwrap_or_default();
    let mut other_ids = Vec::new();
    if all_runs {
        let listed = call.cluster.summaries().await?.into_iter();
        let others = listed.filter(|other| other.name == run.name && other.job_id != run.job_id);
        other_ids.extend(others.map(|other| other.job_id));
    }
    let mut client = call.cluster.jobs()?;
    let kept = scan(&call, fetch_readable(&mut client, &run.job_id, &other_ids)).await?;
    let (mut kept, unread_runs) = kept.ok_or_else(|| {
        ApiError::unavailable("the checkpoint store was not read within ten seconds: use `weir dlq`")
    })?;
    kept.places.job.iter().try_for_each(|job| check_files(&call, job))?;
    let sinks = match kept.sinks() {
        // `places` shows that they were not read.
        Err(_) if kept.count > 0 => Vec::new(),
        sinks => sinks.map_err(ApiError::conflict)?,
    };
    let mut places = Vec::from_iter(sinks.iter().map(|place| place.name.clone()));
    places.extend((kept.count > 0 || sinks.is_empty()).then(|| kept.directory.clone()));
    kept.places.letters.extend(sinks);
    let everything = Filter::default();
    let mut page = Page::new(filter);
    let reading = dead_letters::scan(&kept.places, &everything, |letter, chosen| {
        let is_of_run = all_runs || letter.job_id.as_ref().is_none_or(|id| *id == run.job_id);
        if is_of_run && letter.job.as_ref().is_none_or(|name| *name == run.name) {
            page.add(letter, chosen);
        }
    });
    let is_partial = scan(&call, reading).await?.is_none();
    Ok(Json(DeadLetters { unread_runs, ..page.finish(places, is_partial) }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn letter(failed_at_ms: i64, code: &str, original: &str) -> Letter {
        Letter {
            code: code.to_owned(),
            original: Some(original.to_owned()),
            failed_at_us: Some(failed_at_ms * 1000),
            ..Letter::default()
        }
    }

    fn page(letters: &[Letter], filter: LetterFilter) -> DeadLetters {
        let mut page = Page::new(filter);
        letters.iter().for_each(|letter| page.add(letter, Chosen::Yes));
        page.finish(Vec::new(), false)
    }

    /// The times of the letters on each page.
    fn pages(letters: &[Letter], limit: usize) -> Vec<Vec<i64>> {
        let mut pages: Vec<Vec<i64>> = Vec::new();
        let mut next = Some(String::new());
        while let Some(after) = next {
            let found = page(letters, LetterFilter { after, limit: Some(limit), ..LetterFilter::default() });
            pages.push(found.letters.iter().filter_map(|letter| letter.failed_at_unix_ms).collect());
            next = found.next;
        }
        pages
    }

    #[test]
    fn pages_have_each_letter_once_and_the_newest_first() {
        let letters = [9, 1, 5, 5, 10].map(|time| letter(time, "late-row", "{}"));
        assert_eq!(pages(&letters, 3), [vec![10, 9, 5], vec![5, 1]]);
    }

    #[test]
    fn small_letter_does_not_overtake_one_that_the_page_had_no_room_for() {
        let large = "x".repeat(PAGE_BYTES_MAX / 2 + 1);
        let letters = [letter(3, "a", &large), letter(2, "a", &large), letter(1, "a", "x")];
        assert_eq!(pages(&letters, 10), [vec![3], vec![2, 1]]);
    }

    #[test]
    fn repeated_letter_counts_once_and_a_mark_not_at_all() {
        let placed =
            |time| Letter { source: Some("in[0]".to_owned()), position: Some(7), ..letter(time, "a", "x") };
        assert_eq!(pages(&[placed(1), placed(2), letter(3, REPLAYED, "x")], 10), [vec![1]]);
    }

    #[test]
    fn filter_narrows_the_count_but_not_the_codes() {
        let letters = [letter(1, "a", "Ada"), letter(2, "a", "Bob"), letter(3, "b", "Ada")];
        let filter =
            LetterFilter { code: "a".to_owned(), search: "aDA".to_owned(), ..LetterFilter::default() };
        let found = page(&letters, filter);
        assert_eq!(found.count, 1);
        assert_eq!(found.codes, BTreeMap::from([("a".to_owned(), 2), ("b".to_owned(), 1)]));
    }
}
