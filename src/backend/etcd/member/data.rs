//! A member's data: whose it is, and whether it was copied, was lost, or is still arriving.

pub(crate) mod copies;
pub(super) mod loss;
pub(crate) mod ownership;
