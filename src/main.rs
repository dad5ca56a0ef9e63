//! The provider's binary.

use std::process::ExitCode;

use terraform_provider_etcd::fleet::run_notes;
use terraform_provider_etcd::plugin::serve::{ProviderInfo, serve};
use terraform_provider_etcd::provider;

fn main() -> ExitCode {
    let about = ProviderInfo {
        source: "crossnet/etcd",
        version: env!("CARGO_PKG_VERSION"),
    };
    run_notes::enable_sharing();
    serve(about, provider::provider())
}
