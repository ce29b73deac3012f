//! Tells the addresses and keys of object stores from other texts (pure). It must not know how they are
//! reached.

/// The key of an endpoint for `gs://`, as in Flink.
pub const GS_ENDPOINT: &str = "gs.storage.root.url";
/// The key of an endpoint for `abfss://`.
pub const AZURE_ENDPOINT: &str = "azure.endpoint";

/// A kind of object store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cloud {
    /// Amazon S3, and the servers that speak its protocol.
    S3,
    /// Google Cloud Storage.
    Google,
    /// Azure Blob Storage, with Data Lake Storage.
    Azure,
}

const SCHEMES: [(&str, Cloud); 5] = [
    ("s3", Cloud::S3),
    ("s3a", Cloud::S3),
    ("gs", Cloud::Google),
    ("abfss", Cloud::Azure),
    ("abfs", Cloud::Azure),
];

impl Cloud {
    /// The cloud of an address, and what follows `://`. `None` for any other path.
    pub fn split(path: &str) -> Option<(Cloud, &str)> {
        let (scheme, rest) = path.split_once("://")?;
        Some((Cloud::of_scheme(scheme)?, rest))
    }

    /// The cloud of an address; `None` for any other path.
    pub fn of(path: &str) -> Option<Cloud> {
        Cloud::split(path).map(|(cloud, _)| cloud)
    }

    /// The cloud that has this scheme.
    pub fn of_scheme(scheme: &str) -> Option<Cloud> {
        SCHEMES.into_iter().find(|(known, _)| *known == scheme).map(|(_, cloud)| cloud)
    }

    /// The usual one of its schemes.
    pub fn scheme(self) -> &'static str {
        match self {
            Cloud::S3 => "s3",
            Cloud::Google => "gs",
            Cloud::Azure => "abfss",
        }
    }

    /// The key that names another server than the cloud's own.
    pub fn endpoint_key(self) -> &'static str {
        match self {
            Cloud::S3 => "s3.endpoint",
            Cloud::Google => GS_ENDPOINT,
            Cloud::Azure => AZURE_ENDPOINT,
        }
    }
}

/// Whether a path is an address in an object store.
pub fn is_bucket(path: &str) -> bool {
    Cloud::of(path).is_some()
}

/// Whether a key of a job says how object stores are reached.
pub fn is_store_key(key: &str) -> bool {
    key.starts_with("s3.") || [GS_ENDPOINT, AZURE_ENDPOINT].contains(&key)
}

/// The container and the host of an address in Azure, from what stands before its path. `None` if that is
/// anything else, such as a login.
pub fn azure_container(authority: &str) -> Option<(&str, &str)> {
    const DOMAINS: [&str; 3] = ["core.windows.net", "core.chinacloudapi.cn", "core.usgovcloudapi.net"];
    let (container, host) = authority.split_once('@')?;
    let (account, domain) = host.split_once(".dfs.")?;
    let is_plain = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit();
    let is_container =
        (3..=63).contains(&container.len()) && container.chars().all(|c| is_plain(c) || c == '-');
    let is_account = (3..=24).contains(&account.len()) && account.chars().all(is_plain);
    (is_container && is_account && DOMAINS.contains(&domain)).then_some((container, host))
}

/// Whether a path is an address in Azure, in which the `@` follows a container and no login.
pub fn names_azure_container(path: &str) -> bool {
    let Some((Cloud::Azure, rest)) = Cloud::split(path) else { return false };
    rest.split('/').next().and_then(azure_container).is_some()
}
