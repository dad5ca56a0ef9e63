//! Servers that are created before they are destroyed, a cluster at another address in the configuration, and one that
//! is protected.

use super::*;
use crate::changes::deposed::{DEPENDENT_RESOURCE_HCL, apply_with_parallelism, kill_between_creates_and_deletes};
use crate::changes::moved_blocks::check_rename_names_moved;

const HOSTS: [&str; 3] = ["a1", "a2", "b1"];

/// The process of k3s on each server.
fn k3s_processes(lab: &Lab) -> Result<Vec<String>> {
    let show = "systemctl show -p MainPID --value k3s";
    HOSTS.iter().map(|host| lab.exec(host, show)?.ok()).collect()
}

#[test]
fn a_cluster_whose_state_was_lost_is_imported() -> Result<()> {
    let lab = k3s_lab("k3s-import", &HOSTS)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let text = K3sConfiguration::new(&lab, &HOSTS)?.render();
    terraform.write_config_and_init(&text)?;
    terraform.apply()?;
    let (before, members) = (k3s_processes(&lab)?, assert_one_cluster(&lab, &HOSTS)?);
    terraform.delete_state()?;
    let refused = terraform.run(&["apply", "-auto-approve", "-input=false", "-no-color"])?;
    ensure!(!refused.success(), "{}", refused.stdout);

    // By identity too. The servers of Terraform are in the new state by now.
    let mut imports = format!(
        "locals {{\n  servers = {}\n}}\nimport {{\n  to = etcd_k3s_cluster.main\n  id = jsonencode({{ name = \"main\", servers = local.servers }})\n}}\n",
        crate::takeover::adoption::servers_for_import(&lab, &HOSTS)?
    );
    for host in HOSTS {
        let _ = writeln!(
            imports,
            "import {{\n  to = etcd_k3s_server.this[{host:?}]\n  identity = {{ cluster = \"main\", server = {host:?}, servers = jsonencode(local.servers) }}\n}}"
        );
    }
    terraform.write_file("main.tf", &(text.clone() + &imports))?;
    let planned = terraform.run(&["plan", "-input=false", "-no-color"])?.ok()?;
    ensure!(planned.contains("4 to import, 0 to add"), "{planned}");

    // The blocks are used as the error prints them.
    terraform.write_file("main.tf", &(text.clone() + &crate::messages::advice::import_blocks(&refused.stderr)?))?;
    let applied = terraform.apply()?;
    // `on_destroy` is on no server.
    ensure!(applied.contains("4 imported, 0 added, 3 changed, 0 destroyed"), "{applied}");
    terraform.write_file("main.tf", &text)?;
    terraform.assert_empty_plan()?;
    ensure!(k3s_processes(&lab)? == before, "k3s was restarted");
    ensure!(assert_one_cluster(&lab, &HOSTS)? == members, "members have other addresses");

    // It is a cluster like any other from then on. The plan warns once before a step that can't be undone.
    let next = K3sConfiguration::new(&lab, &HOSTS)?.with_server("version", hcl_string("v1.37.1+stand-in"));
    terraform.write_file("main.tf", &next.render())?;
    let planned = terraform.run(&["plan", "-input=false", "-no-color"])?.ok()?;
    let warning = "Cluster main can't be downgraded from k3s v1.37 to v1.36";
    ensure!(planned.matches(warning).count() == 1, "{planned}");
    // A step that k3s does not take is refused.
    for (version, says) in
        [("v1.35.9+stand-in", "can't be downgraded to an earlier minor version"), ("v1.38.0+stand-in", "Install v1.37")]
    {
        for host in HOSTS {
            let script = format!(
                "mkdir -p /opt/k3s-bin/other; ln -f {K3S_BINARY} /opt/k3s-bin/other/k3s; echo {version} >/opt/k3s-bin/other/k3s.version"
            );
            lab.exec(host, &script)?.ok()?;
        }
        terraform.write_file("main.tf", &text.replace(K3S_BINARY, "/opt/k3s-bin/other/k3s"))?;
        let refused = terraform.apply_expecting_failure()?;
        ensure!(refused.split_whitespace().collect::<Vec<_>>().join(" ").contains(says), "{refused}");
    }
    ensure!(k3s_processes(&lab)? == before, "k3s was restarted");
    terraform.write_file("main.tf", &text)?;
    terraform.destroy()?;
    for host in HOSTS {
        let left = leftovers(&lab, host)?;
        ensure!(left.is_empty(), "{host} has {left}");
    }
    Ok(())
}

#[test]
fn create_before_destroy_leaves_k3s_servers_running() -> Result<()> {
    let lab = k3s_lab("k3s-objects", &HOSTS)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let three = K3sConfiguration::new(&lab, &HOSTS)?.with_cluster("deletion_protection", "true");
    terraform.write_config_and_init(&three.render())?;
    terraform.apply()?;
    terraform.assert_refresh_changes_nothing()?;
    terraform.assert_empty_plan()?;
    terraform.assert_refresh_changes_nothing()?;
    let processes = || k3s_processes(&lab);
    let before = processes()?;
    let writer = Writer::start(&lab, &HOSTS)?;
    let server = "server = each.key\n";
    let first = three.render().replace(server, &format!("{server}  lifecycle {{ create_before_destroy = true }}\n"));
    terraform.write_file("main.tf", &first)?;
    for replaced in [&HOSTS[1..2], &HOSTS[..]] {
        let addresses: Vec<String> =
            replaced.iter().map(|host| format!("-replace=etcd_k3s_server.this[\"{host}\"]")).collect();
        let mut apply = vec!["apply", "-auto-approve", "-input=false", "-no-color"];
        apply.extend(addresses.iter().map(String::as_str));
        let output = terraform.run(&apply)?.ok()?;
        ensure!(output.contains(&format!("{0} added, 0 changed, {0} destroyed", replaced.len())), "{output}");
        assert_one_cluster(&lab, &HOSTS)?;
        ensure!(processes()? == before, "k3s was restarted");
        terraform.assert_empty_plan()?;
    }

    // Killed between the creates and the deletes; with one server down afterwards; and with another name of the block.
    let trigger = "  lifecycle { replace_triggered_by = [terraform_data.trigger] }\n";
    let depends = DEPENDENT_RESOURCE_HCL.replace("etcd_member", "etcd_k3s_server");
    let inherited = three.render().replace(server, &format!("{server}{trigger}")) + &depends;
    terraform.write_config_and_init(&inherited)?;
    terraform.apply()?;
    for (round, down) in [(2, false), (3, true)] {
        kill_between_creates_and_deletes(&terraform, &inherited, round)?;
        if down {
            lab.power_off("b1")?;
            terraform.checker.allow_degraded_on("machine-not-checked");
        }
        let output = terraform.run(&["apply", "-auto-approve", "-input=false", "-no-color", "-refresh=false"])?;
        let output = output.ok()?;
        ensure!(output.contains("on server b1 was not removed"), "down: {down}: {output}");
        if down {
            lab.power_on("b1")?;
        }
        wait_for_one_cluster(&lab, &HOSTS)?;
    }
    terraform.write_file("main.tf", &three.render())?;
    terraform.apply()?;
    let before = processes()?;
    let named = three.render().replace("\"etcd_k3s_server\" \"this\"", "\"etcd_k3s_server\" \"other\"");
    for text in [named, three.render()] {
        terraform.write_file("main.tf", &text)?;
        let output = terraform.apply()?;
        ensure!(output.contains("3 added, 0 changed, 3 destroyed"), "{output}");
        ensure!(processes()? == before, "k3s was restarted");
        assert_one_cluster(&lab, &HOSTS)?;
        terraform.assert_empty_plan()?;
    }

    let refused = |text: &str, arguments: &[&str]| -> Result<String> {
        terraform.write_file("main.tf", text)?;
        let output = terraform.run(&[&["plan", "-input=false", "-no-color"], arguments].concat())?;
        ensure!(!output.success(), "{}", output.stdout);
        Ok(output.stderr.split_whitespace().collect::<Vec<_>>().join(" "))
    };
    let elsewhere = three.render().replace("\"etcd_k3s_cluster\" \"main\"", "\"etcd_k3s_cluster\" \"other\"");
    let elsewhere = elsewhere.replace("etcd_k3s_cluster.main", "etcd_k3s_cluster.other");
    let output = refused(&elsewhere.replace("deletion_protection = true", "deletion_protection = false"), &[])?;
    ensure!(
        output.contains("Code: cluster-replaced-by-empty") && output.contains("from = etcd_k3s_cluster.<old>"),
        "{output}"
    );
    let output = refused(&three.render(), &["-destroy"])?;
    ensure!(output.contains("is protected from being"), "{output}");
    ensure!(processes()? == before, "k3s was restarted");
    let free = three.with_cluster("deletion_protection", "false");
    terraform.write_file("main.tf", &free.render())?;
    terraform.apply()?;
    // Terraform deletes all servers before it creates one.
    k3s_etcdctl(&lab, "a1", "put /kept kept")?;
    let named = free.render().replace("\"etcd_k3s_server\" \"this\"", "\"etcd_k3s_server\" \"other\"");
    terraform.write_file("main.tf", &named)?;
    let output = apply_with_parallelism(&terraform, 1)?;
    ensure!(output.contains("3 added, 0 changed, 3 destroyed"), "{output}");
    assert_one_cluster(&lab, &HOSTS)?;
    ensure!(k3s_etcdctl(&lab, "b1", "get /kept")?.contains("kept\nkept"), "another cluster was founded");
    terraform.assert_empty_plan()?;

    let written = writer.stop()?;
    eprintln!("{written}");
    written.assert_nothing_lost()?;

    // Stopped k3s holds what a new cluster would move aside.
    for host in HOSTS {
        lab.exec(host, "systemctl stop k3s")?.ok()?;
    }
    terraform.run(&["taint", "etcd_k3s_cluster.main"])?.ok()?;
    let refused = terraform.apply_expecting_failure()?;
    ensure!(refused.contains("terraform untaint"), "{refused}");
    terraform.run(&["untaint", "etcd_k3s_cluster.main"])?.ok()?;
    terraform.apply()?;
    wait_for_one_cluster(&lab, &HOSTS)?;
    ensure!(k3s_etcdctl(&lab, "b1", "get /kept")?.contains("kept\nkept"), "another cluster was founded");
    terraform.destroy()?;
    for host in HOSTS {
        let left = leftovers(&lab, host)?;
        ensure!(left.is_empty(), "{host} has {left}");
    }
    Ok(())
}

#[test]
fn a_renamed_k3s_server_needs_moved() -> Result<()> {
    let lab = k3s_lab("k3s-moved", &HOSTS)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let configuration = K3sConfiguration::new(&lab, &HOSTS)?;
    let applied = configuration.render();
    terraform.converge(&applied)?;
    let before = k3s_processes(&lab)?;
    let changed = configuration.with_cluster("deletion_protection", "true").render();
    check_rename_names_moved(&terraform, "etcd_k3s_server", &applied, &changed)?;
    ensure!(k3s_processes(&lab)? == before, "k3s was restarted");
    Ok(())
}
