//! A server is destroyed with its data while a volume is mounted below.

use super::*;

/// A script that bind-mounts a volume with one file into the directory of a k3s pod, where a process keeps it busy.
const BUSY_VOLUME_SCRIPT: &str = "set -e
    mkdir -p /srv/volume; echo precious >/srv/volume/file
    pod='/var/lib/kubelet/pods/p 1/volumes/nfs'; mkdir -p \"$pod\"; mount --bind /srv/volume \"$pod\"
    cd \"$pod\"; systemd-run --quiet --unit=busy --working-directory=\"$pod\" sleep infinity
    line=$(printf '/var/lib/rancher/k3s/storage/a\\nb'); mkdir -p /srv/other \"$line\"; echo precious >/srv/other/file; mount --bind /srv/other \"$line\"
    mkdir -p '/var/lib/kubelet/pods/idle'; mount -t tmpfs tmpfs /var/lib/kubelet/pods/idle";

#[test]
fn a_volume_in_use_outlives_the_data_of_its_server() -> Result<()> {
    let lab = k3s_lab("k3s-volumes", &["a1", "a2"])?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let both = K3sConfiguration::new(&lab, &["a1", "a2"])?;
    terraform.write_config_and_init(&both.render())?;
    terraform.apply()?;
    lab.exec("a2", BUSY_VOLUME_SCRIPT)?.ok()?;
    let volumes = |host: &str| lab.exec(host, "cat /srv/volume/file /srv/other/file");

    terraform.write_file("main.tf", &both.clone().running_on(&["a1"]).render())?;
    let output = terraform.apply_expecting_failure()?;
    ensure!(volumes("a2")?.ok()? == "precious\nprecious", "a volume's file is gone");
    let flat = output.split_whitespace().collect::<Vec<_>>().join(" ");
    for word in
        ["Nothing was deleted", "\"/var/lib/kubelet/pods/p 1/volumes/nfs\"", "\"/var/lib/rancher/k3s/storage/a\\nb\""]
    {
        ensure!(flat.contains(word), "{word}: {output}");
    }
    ensure!(!flat.contains("pods/idle"), "one that is not in use was unmounted: {output}");
    // It has left, nothing of it is lost, and a boot does not start it.
    wait_for_one_cluster(&lab, &["a1"])?;
    let there = lab.exec(
        "a2",
        "test -e /var/lib/rancher/k3s/server/db/etcd/member && test -e /etc/rancher/k3s/config.yaml.d/50-etcd-k3s.yaml && ! systemctl is-enabled --quiet k3s && ! systemctl is-active --quiet k3s",
    )?;
    ensure!(there.success(), "{}", there.stderr);

    // The same again, exactly as advised.
    ensure!(terraform.apply_expecting_failure()?.contains("Nothing was deleted"));
    let script = "systemctl stop busy; umount '/var/lib/kubelet/pods/p 1/volumes/nfs'; umount \"$(printf '/var/lib/rancher/k3s/storage/a\\nb')\"";
    lab.exec("a2", script)?.ok()?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    ensure!(volumes("a2")?.ok()? == "precious\nprecious", "a volume's file is gone");
    let left = lab.exec("a2", "ls -d /var/lib/rancher /var/lib/kubelet /etc/systemd/system/k3s.service 2>/dev/null")?;
    ensure!(left.stdout.is_empty(), "a2 has {}", left.stdout);

    // It comes back with a disk of its own for the data, which is emptied, and stays mounted.
    lab.exec("a2", "mkdir -p /var/lib/rancher/k3s; mount -t tmpfs tmpfs /var/lib/rancher/k3s; mkdir /var/lib/rancher/k3s/lost+found")?.ok()?;
    terraform.write_file("main.tf", &both.render())?;
    terraform.apply()?;
    wait_for_one_cluster(&lab, &["a1", "a2"])?;
    terraform.destroy()?;
    let left = lab.exec("a2", "mountpoint -q /var/lib/rancher/k3s && ls -A /var/lib/rancher/k3s")?.ok()?;
    ensure!(left == "lost+found", "{left}");
    Ok(())
}

#[test]
fn a_replaced_server_keeps_what_the_user_and_the_pods_put_there() -> Result<()> {
    const REPLACE_OPTION: &str = "-replace=etcd_k3s_server.this[\"a2\"]";
    const FILES: &str = "storage/volume/file agent/images/own.tar server/manifests/own.yaml server/audit.yaml";
    let lab = k3s_lab("k3s-replaced", &["a1", "a2"])?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let on_a2 = |script: &str| lab.exec("a2", &format!("set -e; cd /var/lib/rancher/k3s; {script}"))?.ok();
    let both = K3sConfiguration::new(&lab, &["a1", "a2"])?;
    terraform.write_config_and_init(&both.render())?;
    terraform.run_with_codes("apply", &[])?.expect_warning("k3s-volumes-deleted", &["replace_triggered_by"])?;
    for way in [REPLACE_OPTION, "-destroy"] {
        terraform.run_with_codes("plan", &[way])?.expect_warning("k3s-volumes-deleted", &["keep_data"])?;
    }

    let tainted = "etcd_k3s_server.this[\"a2\"]";
    terraform.run(&["taint", tainted])?.ok()?;
    terraform.run_with_codes("plan", &[])?.expect_warning("k3s-volumes-deleted", &["server a2 has"])?;
    terraform.run(&["untaint", tainted])?.ok()?;

    terraform.converge(&both.with_server("on_destroy", hcl_string("keep_data")).render())?;
    on_a2(&format!("for file in {FILES}; do mkdir -p $(dirname $file); echo precious >$file; done"))?;
    on_a2("echo own.tar >agent/images/.cache.json")?;
    let replaced = terraform.run_with_codes("apply", &[REPLACE_OPTION])?.expect_success()?;
    assert_eq!(on_a2("cat agent/images/.cache.json")?.trim(), "{}");
    ensure!(!replaced.warning_codes.contains("k3s-volumes-deleted"), "{replaced}");
    on_a2(&format!("cat {FILES}; ls ../k3s.removed-*/server/db/etcd/member"))?;

    // The database has a disk of its own.
    on_a2("mount --bind server/db server/db")?;
    terraform.run_with_codes("apply", &[REPLACE_OPTION])?.expect_success()?;
    on_a2(&format!("cat {FILES}; ls server/db/k3s.removed-*/etcd/member"))?;
    wait_for_one_cluster(&lab, &["a1", "a2"])
}

#[test]
fn a_replacement_follows_a_keep_data_that_is_new_in_the_same_apply() -> Result<()> {
    let lab = k3s_lab("k3s-keeps", &["a1", "a2"])?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let deleting = K3sConfiguration::new(&lab, &["a1", "a2"])?;
    terraform.converge(&deleting.render())?;
    let volume = "/var/lib/rancher/k3s/storage/file";
    lab.write_file("a2", volume, b"precious")?;
    terraform.write_file("main.tf", &deleting.with_server("on_destroy", hcl_string("keep_data")).render())?;
    let replaced = terraform.run_with_codes("apply", &["-replace=etcd_k3s_server.this[\"a2\"]"])?.expect_success()?;
    ensure!(!replaced.warning_codes.contains("k3s-volumes-deleted"), "{replaced}");
    assert_eq!(lab.read_file("a2", volume)?, "precious");
    Ok(())
}
