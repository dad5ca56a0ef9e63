//! The provider's binary.

use std::process::ExitCode;

use terraform_provider_etcd::fleet::run_notes;
use terraform_provider_etcd::host::platform;
use terraform_provider_etcd::plugin::process_entry::{ProviderInfo, serve};
use terraform_provider_etcd::provider;

fn main() -> ExitCode {
    let about = ProviderInfo { source_address: "crossnet/etcd", version: env!("CARGO_PKG_VERSION") };
    platform::raise_open_file_limit();
    run_notes::enable_sharing_between_processes();
    serve(about, provider::provider())
}
