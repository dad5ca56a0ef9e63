//! A disk that is not mounted. Its data is neither there nor lost, so nothing is decided about it.

/// The reason and the way out, for every refusal that meets such a mount point.
pub fn advice(point: &str) -> String {
    format!(
        "nothing is mounted at {point}, where /etc/fstab or a mount unit has a disk that may hold the member's data. Attach the disk, run \
         `mount {point}` there as root or start its mount unit, and run the same command again. If the disk is lost for good, mount a new one, or \
         remove its line from /etc/fstab or its mount unit"
    )
}
