//! All code that makes decisions. This layer does no I/O, so the simulation drives the same code that ships.
//!
//! * [`topology`]: servers, networks, and the addresses that each server uses for the others.
//! * [`membership`]: the next step, from the observed and the desired state.
//! * [`access`]: the calls that lead from the present users and roles to the desired ones.
//! * [`reconcile`]: the loops that observe, decide and perform, and their simulation.

pub mod access;
pub mod membership;
pub mod reconcile;
pub mod topology;
