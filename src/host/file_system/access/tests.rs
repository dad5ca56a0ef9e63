use std::process::Command;

use super::*;
use crate::host::{DISK_SYNC_FUNCTIONS, VALUE_REPORTING_SHELL_FUNCTIONS, installed_shells_for_tests};

/// Runs `text` with each shell in a new directory whose parents are root's, and which has the file `in/key`.
fn assert_prints(text: &str, expected: &str) {
    if !etcd_lab::needs::root_privileges() {
        return;
    }
    let script = format!(
        "{VALUE_REPORTING_SHELL_FUNCTIONS}{DISK_SYNC_FUNCTIONS}{}{PRIVILEGE_FUNCTIONS}{PROBE_FUNCTIONS}{REPAIR_FUNCTION}\
         chmod 755 .; umask 022; mkdir in; key=$PWD/in/key; echo secret >$key\n{text}",
        include_str!("../../files.sh")
    );
    for shell in installed_shells_for_tests() {
        let directory = tempfile::tempdir_in("/usr/local/lib").unwrap();
        let output =
            Command::new(shell[0]).args(&shell[1..]).args(["-euc", &script]).current_dir(&directory).output().unwrap();
        let printed = String::from_utf8_lossy(&output.stdout).replace(directory.path().to_str().unwrap(), "");
        assert_eq!(printed.trim(), expected, "{shell:?}: {output:?}");
    }
}

#[test]
fn a_repair_keeps_the_contents() {
    assert_prints("repair_access $key 0:8 640; stat -c %g:%a in/*; cat $key", "8:640\nsecret");
}

#[test]
fn a_failed_repair_leaves_nothing_behind() {
    for program in ["chown", "sync", "mv"] {
        let text = format!("{program}() {{ false; }}; (repair_access $key 0:8 640) || stat -c %n:%g:%a in/*");
        assert_prints(&text, "in/key:0:644");
    }
}

#[test]
fn a_repair_skips_links_and_the_directories_of_others() {
    for change in ["chown 7 in", "chmod g+w .", "ln $key other", "mv $key other; ln -s ../other $key"] {
        assert_prints(&format!("{change}; repair_access $key 0:8 640; stat -L -c %g:%a in/*"), "0:644");
    }
}

#[test]
fn a_trial_read_judges_each_path_by_itself() {
    let text = "chown 0:9 $key; chown 0:10 in; chmod 640 $key; chmod 710 in
        for groups in 8 8,9 8,10; do echo $groups; try_read 7 $groups $key; try_read 7 $groups $PWD/in; done";
    assert_prints(text, "8\n8,9\nreadable[]=/in/key\n8,10\nreadable[]=/in");
}

#[test]
fn the_advice_opens_only_a_directory_that_a_service_passes() {
    let advice = |flag| format!("chown 7 in; only_roots $PWD/in/below {flag} 2>&1 | cut -d '`' -f 2");
    assert_prints(&advice("passable"), "chmod go-w,o+x /in && chown root:root /in");
    assert_prints(&advice(""), "chmod go-w /in && chown root /in");
}

#[test]
fn a_repair_keeps_the_readers_of_an_acl_and_adds_none() {
    if !etcd_lab::needs::program("setfacl") {
        return;
    }
    let after = |mode| {
        format!(
            "setfacl -m u:7:rw,u:9:- $key; chmod {mode} $key; repair_access $key 0:8 640
            getfacl -cn in/key | sed -n '/:[0-9]/p'; stat -c %a $key"
        )
    };
    assert_prints(&after(660), "user:7:r--\n640");
    assert_prints(&after(600), "640");
}

#[test]
fn an_acl_counts_only_if_it_admits_a_further_user() {
    if !etcd_lab::needs::program("setfacl") {
        return;
    }
    for (entry, count) in [("u:7:r", "1"), ("g:7:w", "1"), ("u:7:-", "0"), ("u:daemon:r", "0")] {
        let text = format!("user=daemon; setfacl -m {entry} $key; tell_permissions $key | sed -n /^acl/p | wc -l");
        assert_prints(&format!("{REPORT_FUNCTION}{text}"), count);
    }
}
