//! Terraform's plugin protocol. This crate knows nothing about etcd.
//!
//! Blocks use [`value`], [`selector`], [`schema`], [`path`], [`diagnostics`] and the traits of [`block`]. The other
//! modules connect those to Terraform: [`serve`] (the process), `handshake`, `listener`, `tls` and `go_plugin_services`
//! (what go-plugin expects), [`service`] (the RPCs), [`plan`] and `remembered` (behavior that all blocks share),
//! [`codec`] and `wire` (values, schemas and diagnostics as messages), [`text`] (sanitizing text for a terminal),
//! `verbatim` (the user's data, which is never altered), and `log`.

pub mod block;
pub mod codec;
pub mod diagnostics;
pub(crate) mod go_plugin_services;
pub mod handshake;
pub mod listener;
pub(crate) mod log;
pub mod path;
pub(crate) mod plan;
pub mod proto;
pub(crate) mod remembered;
pub mod schema;
pub mod selector;
pub mod serve;
pub mod server;
pub mod service;
pub mod text;
pub mod tls;
pub mod value;
pub mod verbatim;
pub mod wire;
