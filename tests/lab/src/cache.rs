//! The directory that keeps downloads from one run to the next.

use std::path::PathBuf;

/// Where the downloads of `tests/setup` and the lab's root are: `${XDG_CACHE_HOME:-~/.cache}/terraform-provider-etcd`.
pub fn cache_dir() -> PathBuf {
    let set = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let cache = set("XDG_CACHE_HOME").unwrap_or_else(|| set("HOME").unwrap_or_else(|| "/root".into()).join(".cache"));
    cache.join("terraform-provider-etcd")
}
