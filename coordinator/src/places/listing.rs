//! Turns the data sets of each job into the jobs of each data set (pure).

use std::collections::{BTreeMap, BTreeSet};

use prost::Message;
use regex::Regex;
use weir_proto::v1;

/// Most data sets in an answer.
const LISTED_MAX: usize = 1000;
/// Clients of gRPC take 4 MiB by default.
const ANSWER_BYTES_MAX: usize = 3 << 20;

/// Lists the data sets of `jobs`, which come newest first. The request names its job by id.
pub(crate) fn list(
    jobs: &[(v1::JobSummary, Vec<v1::DataSetUse>)],
    request: &v1::ListDataSetsRequest,
) -> v1::ListDataSetsResponse {
    let uses = || jobs.iter().flat_map(|(job, uses)| uses.iter().map(move |of| (job, of)));
    let mut namespaces: BTreeMap<&str, BTreeMap<&str, v1::DataSet>> = BTreeMap::new();
    for (_, of) in uses() {
        namespaces.entry(&of.namespace).or_default().entry(&of.name).or_insert_with(|| v1::DataSet {
            namespace: of.namespace.clone(),
            name: of.name.clone(),
            is_pattern: !of.patterns.is_empty(),
            jobs: Vec::new(),
        });
    }
    let mut seen = BTreeSet::new();
    for (job, of) in uses() {
        // Each upgrade of a named job, and each run of a nightly one, leaves an ended job behind.
        let is_newest = seen.insert((&job.name, &of.usage, &of.namespace, &of.name));
        if is_newest || job.ended_at_unix_ms == 0 || job.job_id == request.job_id {
            add(job, of, namespaces.entry(&of.namespace).or_default());
        }
    }
    let search = request.search.to_lowercase();
    let words = BTreeSet::from_iter(search.split_whitespace());
    let all = namespaces.into_values().flat_map(BTreeMap::into_values);
    let (mut answer, mut bytes) = (v1::ListDataSetsResponse::default(), 0);
    for data_set in all.filter(|data_set| is_wanted(data_set, &request.job_id, &words)) {
        bytes += data_set.encoded_len();
        match answer.data_sets.len() < LISTED_MAX && bytes <= ANSWER_BYTES_MAX {
            true => answer.data_sets.push(data_set),
            false => answer.omitted_count += 1,
        }
    }
    answer
}

/// Adds a job to the data set that it names, and to those that match its pattern.
fn add(job: &v1::JobSummary, of: &v1::DataSetUse, namespace: &mut BTreeMap<&str, v1::DataSet>) {
    let add_to = |data_set: &mut v1::DataSet, pattern: &str| {
        let mut own = data_set.jobs.iter().rev().take_while(|listed| listed.job.as_ref() == Some(job));
        if !own.any(|listed| listed.usage == of.usage) {
            let (usage, pattern) = (of.usage.clone(), pattern.to_owned());
            data_set.jobs.push(v1::DataSetJob { job: Some(job.clone()), usage, pattern });
        }
    };
    namespace.get_mut(of.name.as_str()).into_iter().for_each(|named| add_to(named, ""));
    if of.patterns.is_empty() {
        return;
    }
    let patterns = Vec::from_iter(of.patterns.iter().map(|pattern| Regex::new(&format!("^(?:{pattern})$"))));
    for other in namespace.values_mut().filter(|other| !other.is_pattern) {
        if patterns.iter().all(|pattern| pattern.as_ref().is_ok_and(|regex| regex.is_match(&other.name))) {
            add_to(other, &of.name);
        }
    }
}

fn is_wanted(data_set: &v1::DataSet, job_id: &str, words: &BTreeSet<&str>) -> bool {
    let jobs = || data_set.jobs.iter().flat_map(|listed| &listed.job);
    let names = Vec::from_iter(jobs().map(|job| job.name.as_str())).join(" ");
    let text = format!("{} {} {names}", data_set.namespace, data_set.name).to_lowercase();
    (job_id.is_empty() || jobs().any(|job| job.job_id == job_id))
        && words.iter().all(|word| text.contains(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    type Job = (v1::JobSummary, Vec<v1::DataSetUse>);

    /// The name is the id without its digits. A use is `USAGE NAMESPACE NAME PATTERN...`.
    fn job(id: &str, ended_at_unix_ms: i64, uses: &[&str]) -> Job {
        let used = |text: &&str| {
            let mut words = text.split(' ').map(str::to_owned);
            let [usage, namespace, name] = std::array::from_fn(|_| words.next().unwrap());
            v1::DataSetUse { usage, namespace, name, patterns: words.collect(), ..Default::default() }
        };
        let (job_id, name) = (id.to_owned(), id.trim_end_matches(char::is_numeric).to_owned());
        (
            v1::JobSummary { job_id, name, ended_at_unix_ms, ..Default::default() },
            uses.iter().map(used).collect(),
        )
    }

    fn listed(jobs: &[Job], job_id: &str, search: &str) -> Vec<String> {
        let request = v1::ListDataSetsRequest { job_id: job_id.to_owned(), search: search.to_owned() };
        let line = |of: v1::DataSet| {
            let ids = Vec::from_iter(of.jobs.into_iter().map(|listed| listed.job.unwrap().job_id));
            format!("{}/{}: {}", of.namespace, of.name, ids.join(" "))
        };
        list(jobs, &request).data_sets.into_iter().map(line).collect()
    }

    #[test]
    fn reader_of_a_pattern_is_listed_with_the_topics_that_match_it() {
        let jobs = [
            job("Audit", 0, &["reads k tx-* tx-.* .*eu"]),
            job("pay", 0, &["writes k tx-eu", "writes k tx-us", "writes k old-tx-eu", "writes l tx-eu"]),
        ];
        assert_eq!(listed(&jobs, "Audit", ""), ["k/tx-*: Audit", "k/tx-eu: Audit pay"]);
        assert_eq!(listed(&jobs, "", "EU audit"), ["k/tx-eu: Audit pay"]);
    }

    #[test]
    fn earlier_runs_are_listed_only_where_they_differ_or_are_asked_for() {
        let jobs = [
            job("pay3", 0, &["writes k a", "writes k a"]),
            job("pay2", 0, &["writes k a"]),
            job("pay1", 1, &["writes k a", "writes k b"]),
        ];
        assert_eq!(listed(&jobs, "", ""), ["k/a: pay3 pay2", "k/b: pay1"]);
        assert_eq!(listed(&jobs, "pay1", ""), ["k/a: pay3 pay2 pay1", "k/b: pay1"]);
    }

    #[test]
    fn data_sets_beyond_the_limit_are_counted_and_can_be_searched() {
        let jobs = Vec::from_iter((0..1002).map(|at| job("pay", 0, &[&format!("writes k {at:04}")])));
        let answer = list(&jobs, &Default::default());
        assert_eq!((answer.data_sets.len(), answer.omitted_count), (1000, 2));
        assert_eq!(listed(&jobs, "", "1001"), ["k/1001: pay"]);
    }
}
