//! The connections between members: which work, and which addresses they use.

pub mod address_change;
pub mod connectivity;
pub mod cuts;
pub mod source_address;
