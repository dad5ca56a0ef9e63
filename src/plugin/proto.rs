//! The wire messages and services, compiled from `proto/` by `proto/build.rs`.

#![allow(missing_docs, clippy::doc_markdown, clippy::large_enum_variant)]

pub mod tfplugin6 {
    tonic::include_proto!("tfplugin6");
}

/// The services that go-plugin expects in addition to the provider.
pub mod go_plugin {
    tonic::include_proto!("plugin");
}

pub mod health {
    tonic::include_proto!("grpc.health.v1");
}
