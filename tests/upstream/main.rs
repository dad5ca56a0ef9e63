//! Reproduces faults of etcd itself, without the provider. A test fails if its fault is present. `README.md` has the
//! commands.
//!
//! Only the standard library is used, so that `rustc --test` builds this directory by itself.
#![cfg(unix)]

mod idle_join;
mod member;
mod old_voters;
