//! The members' data: whether it is consistent, damaged or lost, and the disks that hold it.

pub mod consistency;
pub mod damage;
pub mod hash_coverage;
pub mod inner_mount;
pub mod loss_acknowledgement;
pub mod loss_advice;
pub mod unmounted_disk;
