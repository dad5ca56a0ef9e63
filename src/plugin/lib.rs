//! Terraform's plugin protocol. This crate knows nothing about etcd.
//!
//! Blocks use [`value`], [`selector`], [`schema`], [`path`], [`diagnostics`] and the traits of [`block`]. The other
//! modules connect those to Terraform: [`process_entry`] (the process), `handshake`, `listener`, `tls` and
//! `go_plugin_services` (what go-plugin expects), [`rpc_handlers`] (the RPCs), [`plan`] and `remembered` (behavior that
//! all blocks share), [`codec`] and `wire` (values, schemas and diagnostics as messages), [`terminal_text_sanitizing`]
//! (sanitizing text for a terminal), `verbatim` (the user's data, which is never altered), and `log`.

pub mod block;
pub mod codec;
pub mod diagnostics;
pub(crate) mod go_plugin_services;
pub mod grpc_server;
pub mod handshake;
pub mod listener;
pub(crate) mod log;
pub mod path;
pub(crate) mod plan;
pub mod process_entry;
pub mod proto;
pub mod protobuf_encoding;
pub(crate) mod remembered_write_only;
pub mod rpc_handlers;
pub mod schema;
pub mod selector;
pub mod terminal_text_sanitizing;
pub mod tls;
pub mod value;
pub mod verbatim_user_data;
