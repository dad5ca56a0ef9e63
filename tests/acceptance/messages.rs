//! Errors and warnings, whose advice is followed to the letter.

pub(crate) mod advice;
mod advice_cas;
mod advice_more;
mod advice_ports;
mod advice_servers;
mod cluster_problems;
mod waits;
