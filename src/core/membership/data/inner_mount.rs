//! A disk that is mounted inside a member's data, such as one for the write-ahead log. That data is never renamed.

/// The explanation and advice for every refusal that is caused by a mount point inside a member's data.
pub fn mount_inside_data_advice(mount_point: &str) -> String {
    format!(
        "a file system is mounted at {mount_point}, inside the member's data. Moving the data aside would take the mount along, and the next boot would \
         mount the old files over the new ones. As root on the server, stop the member, and move those files to the disk of the data \
         directory:\n\n  cp -a {mount_point} {mount_point}.copy && umount {mount_point} && mv -T {mount_point}.copy {mount_point}\n\nRemove the mount from /etc/fstab or disable \
         its mount unit, start the member if it was running, and run the same Terraform command again"
    )
}
