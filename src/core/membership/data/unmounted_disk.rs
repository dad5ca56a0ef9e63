//! A data disk that is not mounted. Its data is neither present nor lost, so nothing is decided about it.

/// The explanation and advice for every refusal that is caused by a mount point at which nothing is mounted.
pub fn unmounted_disk_advice(mount_point: &str) -> String {
    format!(
        "nothing is mounted at {mount_point}, but /etc/fstab or a mount unit expects a disk there, which may hold the member's data. Attach the disk, run \
         `mount {mount_point}` on the server as root (or start the mount unit), and run the same Terraform command again. If the disk is permanently lost, mount \
         a new disk, or remove its line from /etc/fstab or its mount unit"
    )
}
