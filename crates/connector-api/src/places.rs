//! What a connector reads or writes, and what it connects to (pure). Lineage and the web UI show the former,
//! and a residency list judges the latter.
//!
//! **Source** of the names: <https://openlineage.io/docs/spec/naming>.

use weir_core::buckets::{Cloud, names_azure_container};
pub use weir_core::residency::{Destination, Endpoint};

/// A topic, table or directory. It leaves the cluster, so it must hold no credential.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct DataSet {
    /// Its system, like `kafka://broker:9092`.
    pub namespace: String,
    /// Its name there.
    pub name: String,
    /// If `name` is a pattern: regular expressions that a whole name must all match.
    pub patterns: Vec<String>,
}

impl DataSet {
    /// One that is no pattern.
    pub fn new(namespace: impl Into<String>, name: impl Into<String>) -> DataSet {
        DataSet { namespace: namespace.into(), name: name.into(), patterns: Vec::new() }
    }

    /// One in the namespace `scheme://host:port`, or `scheme://unknown`.
    pub fn at(scheme: &str, endpoint: Option<&Endpoint>, name: impl Into<String>) -> DataSet {
        DataSet::new(format!("{scheme}://{}", Destination::server(endpoint.cloned())), name)
    }

    /// A path on a disk or in a bucket. A pattern stands for its directory, which is what a sink names.
    pub fn of_path(path: &str) -> DataSet {
        let plain = |path: &str| {
            let parts = path.split('/').take_while(|part| !part.contains('*'));
            Vec::from_iter(parts.filter(|part| !matches!(*part, "" | "."))).join("/")
        };
        let or = |name: String, root: &str| if name.is_empty() { root.to_owned() } else { name };
        if let Some((cloud, rest)) = Cloud::split(path) {
            // The client refuses an address with credentials, but only when it is made.
            let has_user = rest.split('/').next().is_some_and(|first| first.contains([':', '@']));
            let has_user = has_user && !names_azure_container(path);
            let rest = if has_user { rest.rsplit('@').next().unwrap_or_default() } else { rest };
            let (bucket, key) = rest.split_once('/').unwrap_or((rest, ""));
            return DataSet::new(format!("{}://{bucket}", cloud.scheme()), or(plain(key), "/"));
        }
        let path = path.strip_prefix("file:").unwrap_or(path);
        let root = if path.starts_with('/') { "/" } else { "" };
        DataSet::new("file", or(format!("{root}{}", plain(path)), "."))
    }
}

/// The answer of a connector. The default is that of one whose rows stay in the cluster.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Places {
    /// What it reads or writes.
    pub data_sets: Vec<DataSet>,
    /// All that it connects to, each with the setting that names it.
    pub destinations: Vec<(String, Destination)>,
}

impl Places {
    /// These data sets, each once, and no destination yet.
    pub fn of(data_sets: impl IntoIterator<Item = DataSet>) -> Places {
        let mut data_sets = Vec::from_iter(data_sets);
        data_sets.sort();
        data_sets.dedup();
        Places { data_sets, destinations: Vec::new() }
    }

    /// Adds the destinations that a setting names.
    #[must_use]
    pub fn reaching(mut self, setting: &str, destinations: impl IntoIterator<Item = Destination>) -> Places {
        self.destinations.extend(destinations.into_iter().map(|of| (setting.to_owned(), of)));
        self.destinations.dedup();
        self
    }
}
