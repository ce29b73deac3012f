//! Measures the local copies of each job for `/metrics`. It looks at the disk, so copies that an earlier
//! process has left count too.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use weir_core::{Clock, JobId};

use crate::http;

const MEASURE_INTERVAL: Duration = Duration::from_secs(30);

/// Keeps the metric of the copies below `root` up to date.
pub(super) async fn keep_measuring(root: PathBuf, clock: Arc<dyn Clock>) -> Infallible {
    let mut before = BTreeMap::new();
    loop {
        let root = root.clone();
        if let Ok(sizes) = weir_blocking::spawn(move || sizes_by_job(&root)).await {
            // A series keeps its last value for minutes.
            before
                .keys()
                .filter(|job| !sizes.contains_key(*job))
                .for_each(|job| http::record_copies(*job, 0));
            sizes.iter().for_each(|(job, bytes)| http::record_copies(*job, *bytes));
            before = sizes;
        }
        clock.sleep(MEASURE_INTERVAL).await;
    }
}

/// Copies come and go meanwhile, so what cannot be read counts as gone.
fn entries(directory: &Path) -> impl Iterator<Item = std::fs::DirEntry> + use<> {
    std::fs::read_dir(directory).into_iter().flatten().flatten()
}

fn sizes_by_job(root: &Path) -> BTreeMap<JobId, u64> {
    let sized = |entry: std::fs::DirEntry| {
        let job = entry.file_name().to_str()?.parse().ok()?;
        Some((job, bytes_below(&entry.path())))
    };
    entries(root).filter_map(sized).collect()
}

fn bytes_below(directory: &Path) -> u64 {
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => bytes_below(&entry.path()),
        metadata => metadata.map_or(0, |metadata| metadata.len()),
    };
    entries(directory).map(size).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_are_summed_by_job() {
        let root = tempfile::tempdir().unwrap();
        for (job, directory, bytes) in [(1, "0/data", 3), (1, "1", 4), (2, "0", 5)] {
            let directory = root.path().join(JobId(job).to_string()).join(directory);
            std::fs::create_dir_all(&directory).unwrap();
            std::fs::write(directory.join("object"), vec![0; bytes]).unwrap();
        }
        assert_eq!(sizes_by_job(root.path()), BTreeMap::from([(JobId(1), 7), (JobId(2), 5)]));
    }
}
