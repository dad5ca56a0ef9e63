//! The keys in etcd as a file of a fixture, so that later releases read the records that an earlier one wrote.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::Result;
use etcd_lab::Lab;
use terraform_provider_etcd::host::shell_quoting::quote;

use crate::harness::observe::run_etcdctl;

pub(super) fn restore(lab: &Lab, file: &Path) -> Result<()> {
    for (key, value) in serde_json::from_slice::<BTreeMap<String, String>>(&fs::read(file)?)? {
        run_etcdctl(lab, "a1", &format!("put -- {} {}", quote(&key), quote(&value)))?;
    }
    Ok(())
}
