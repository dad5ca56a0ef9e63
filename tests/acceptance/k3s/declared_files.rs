//! The attribute `files` of a k3s server.

use super::*;
use crate::harness::observe::run_on;
use crate::harness::reinstall::{HostKey, reinstall};

const DIRECTORY: &str = "/etc/rancher/k3s";

#[test]
fn files_restart_k3s_only_for_a_new_text_and_no_other_text_is_lost() -> Result<()> {
    let lab = k3s_lab("k3s-files", &["a1"])?;
    let mut terraform = Terraform::new(&lab, "1.15")?;
    let log = terraform.log_everything();
    let on_server = |script: &str| run_on(&lab, "a1", &format!("set -e; cd {DIRECTORY}; {script}"));
    let k3s = K3sConfiguration::new(&lab, &["a1"])?;
    terraform.write_config_and_init(&k3s.render())?;
    terraform.apply()?;
    let apply = |k3s: K3sConfiguration, restarts: bool| {
        let before = k3s_processes(&lab, &["a1"])?;
        terraform.write_file("main.tf", &k3s.render())?;
        let applied = terraform.run_with_codes("apply", &[])?.expect_success()?;
        ensure!((k3s_processes(&lab, &["a1"])? != before) == restarts, "{applied}");
        ensure!(applied.warning_codes.contains("k3s-files-restart") == restarts, "{applied}");
        terraform.assert_empty_plan().map(|()| applied)
    };
    let with = |files: &str| k3s.clone().with_server("files", format!("{{ {files} }}"));

    on_server(
        "printf one >same; chmod 644 same; printf mine >other; printf target >/root/target; ln -s /root/target link",
    )?;
    apply(with(r#"same = "one", absent = null"#), false)?;
    ensure!(on_server("stat -c %a:%U same")? == "600:root");

    let text = "\u{feff}# hunter2 é\r\n\r\n  # $(reboot) `x` '\"\\\nEND-OF-FILE\nEND-OF-TEXT\n\n".repeat(15_000);
    terraform.write_file("text", &text)?;
    let all = with(r#"same = "one", other = file("text"), link = """#);
    apply(all.clone(), true)?.expect_warning("k3s-file-moved-aside", &["other.replaced-2", "link.replaced-2"])?;
    lab.write_file("a1", "/root/text", text.as_bytes())?;
    on_server("cmp other /root/text")?;
    ensure!(on_server("cat link other.replaced-* /root/target")? == "minetarget");
    ensure!(!std::fs::read_to_string(log)?.contains("hunter2"));

    on_server("printf two >same; rm link")?;
    let ignored = all.clone().with_server("timeouts", "{ update = \"9m\" }\n  lifecycle { ignore_changes = [files] }");
    apply(ignored, false)?;
    ensure!(on_server("cat same")? == "two");
    apply(all, true)?.expect_warning("k3s-files-restart", &["link, same.", "writes stop"])?;
    ensure!(on_server("cat same link")? == "one");

    on_server("printf edited >other")?;
    apply(with(r#"same = "one", link = """#), false)?.expect_warning("k3s-file-kept", &["k3s/other"])?;
    apply(with(r#"same = "one", last = "x""#), true)?;
    on_server("printf edited >last; rm ./*.replaced-*")?;
    terraform.run_with_codes("destroy", &[])?.expect_warning("k3s-file-kept", &["k3s/last"])?;
    ensure!(on_server("echo *")? == "last other");
    Ok(())
}

#[test]
fn a_replaced_machine_has_its_files_before_k3s_starts() -> Result<()> {
    const HOSTS: [&str; 3] = ["a1", "a2", "b1"];
    let lab = k3s_lab("k3s-files-replaced", &HOSTS)?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let k3s =
        K3sConfiguration::new(&lab, &HOSTS)?.with_server("files", r#"{ "registries.yaml" = file("registries.yaml") }"#);
    terraform.write_file("registries.yaml", "mirrors: {}\n")?;
    terraform.write_config_and_init(&k3s.render())?;
    terraform.apply()?;

    reinstall(&lab, "b1", HostKey::Kept)?;
    install_k3s_binary(&lab, "b1")?;
    let record = format!("[Service]\nExecStartPre=-/bin/sh -c 'cat {DIRECTORY}/registries.yaml >>/root/seen 2>&1'\n");
    lab.write_file("b1", "/etc/systemd/system/k3s.service.d/seen.conf", record.as_bytes())?;
    terraform.apply()?;
    ensure!(run_on(&lab, "b1", "uniq /root/seen")? == "mirrors: {}");

    let before = k3s_processes(&lab, &HOSTS)?;
    terraform.write_file("registries.yaml", "configs: {}\n")?;
    terraform.run_with_codes("plan", &[])?.expect_warning("k3s-files-restart", &["registries.yaml"])?;
    terraform.apply()?;
    ensure!(k3s_processes(&lab, &HOSTS)?.iter().zip(&before).all(|(now, before)| now != before));
    ensure!(run_on(&lab, "b1", "tail -n 1 /root/seen")? == "configs: {}");
    assert_one_cluster(&lab, &HOSTS).map(drop)
}

#[test]
fn a_typo_in_the_registries_of_a_new_cluster_is_shown_and_can_be_corrected() -> Result<()> {
    let lab = k3s_lab("k3s-files-typo", &["a1"])?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let k3s = K3sConfiguration::new(&lab, &["a1"])?
        .with_server("files", r#"{ "registries.yaml" = file("registries.yaml") }"#);
    terraform.write_file("registries.yaml", "configs hunter2\n")?;
    terraform.write_config_and_init(&k3s.clone().with_server("timeouts", "{ create = \"40s\" }").render())?;
    let error = terraform.apply_expecting_failure()?;
    ensure!(error.contains("server is not ready: yaml: line 1") && !error.contains("hunter2"), "{error}");

    terraform.write_file("registries.yaml", "configs: {}\n")?;
    terraform.write_file("main.tf", &k3s.render())?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("k3s-no-permit", &["`systemctl stop k3s`"])?;
    run_on(&lab, "a1", "systemctl stop k3s")?;
    terraform.converge(&k3s.render()).map(drop)
}
