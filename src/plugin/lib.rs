//! Terraform's plugin protocol. This crate knows nothing about etcd.
//!
//! Blocks use [`value`], [`selector`], [`schema`], [`path`], [`diagnostics`] and the traits of [`block`]. The other
//! modules connect those to Terraform: [`process_entry`], [`handshake`], [`listener`], [`tls`] and `go_plugin_services`
//! are what go-plugin expects of the process, and [`rpc_handlers`] serves its calls. `plan` and `remembered_write_only`
//! have the behavior that all blocks share, and [`codec`] and [`protobuf_encoding`] turn values, schemas and
//! diagnostics into messages. [`terminal_text_sanitizing`] makes text safe for a terminal, while [`verbatim_user_data`]
//! keeps the user's data unaltered.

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
pub mod private_state_format;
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
