use super::bolt::ReadError;

/// Why etcd's files could not be imported.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// Even without their history, the keys do not fit into the memory.
    #[error("the first {keys} keys already exceed the memory limit")]
    Memory {
        /// How many were read.
        keys: usize,
    },
    /// Pages of the database cannot be read.
    #[error("{0}")]
    Read(#[from] ReadError),
    /// An item of the database is not as etcd writes it.
    #[error("bucket {bucket}: {problem}")]
    Bucket {
        /// The bucket's name.
        bucket: &'static str,
        /// What is wrong, and where.
        problem: String,
    },
    /// Each item is valid, but together they are not.
    #[error("its contents are invalid: {0}")]
    Contents(#[from] quorate_store::codec::DecodeError),
    /// A request in the log cannot be decoded.
    #[error("log entry {index}: {error}. Start etcd so that it applies the entry, then stop it")]
    Entry {
        /// The entry's index.
        index: u64,
        /// What is wrong.
        error: prost::DecodeError,
    },
    /// The v2 store is not as etcd writes it, or has what Quorate cannot store.
    #[error("etcd's v2 store: {0}; use --without-v2 to skip it")]
    V2(String),
    /// A key is in both of etcd's stores.
    #[error(
        "{count} keys, such as {key:?}, exist in both etcd's v2 and v3 stores, but Quorate has a \
         single keyspace: use --v2-prefix=/v2 to move all v2 keys under /v2, or --without-v2 to \
         skip them"
    )]
    InBothStores {
        /// How many.
        count: usize,
        /// One of them.
        key: String,
    },
    /// Both stores have users.
    #[error(
        "etcd has separate v2 and v3 users, but Quorate shares one set between both APIs: import \
         with --without-auth, then recreate the users"
    )]
    TwoSetsOfUsers,
    /// The increased revision is too high.
    #[error("--bump-revision={0} exceeds the highest possible revision, 2^62: use a lower number")]
    Revision(u64),
    /// The new data directory could not be written.
    #[error("{0}")]
    Log(#[from] quorate_log::LogError),
    /// A value that was just written could not be read.
    #[error("{0}")]
    Value(#[from] quorate_store::ValueError),
}

/// An error in the bucket of this name.
pub(crate) fn invalid(bucket: &'static str, problem: impl ToString) -> ImportError {
    ImportError::Bucket { bucket, problem: problem.to_string() }
}
