//! The rules for scripts that run as root, checked on their text. Also checks that `tests/slow` runs the tests that run
//! only by name.

use std::path::{Path, PathBuf};

/// Each script's path below `src`, and its lines without comments; also those that Rust files hold.
fn scripts_in_src() -> Vec<(String, Vec<String>)> {
    fn collect_source_files(dir: &Path, found: &mut Vec<PathBuf>) {
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                collect_source_files(&path, found);
            } else if path.extension().is_some_and(|kind| kind == "sh" || kind == "rs") {
                found.push(path);
            }
        }
    }
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut files = Vec::new();
    collect_source_files(&src, &mut files);
    let read = files.into_iter().map(|path| {
        let text = std::fs::read_to_string(&path).unwrap();
        let text = text.split("\nmod tests {").next().unwrap_or_default();
        let lines = text.lines().map(str::trim_start);
        let lines = lines.filter(|line| !line.starts_with('#') && !line.starts_with("//"));
        let name = path.strip_prefix(&src).unwrap().display().to_string();
        (name, lines.map(str::to_owned).collect())
    });
    read.filter(|(name, _)| !name.ends_with("tests.rs")).collect()
}

/// Checks that lines for which `wrong` is true occur only in the files `allowed`, and that each of those files has one.
fn assert_only_in(what: &str, allowed: &[&str], wrong: impl Fn(&str) -> bool) {
    let (mut found, mut there) = (Vec::new(), Vec::new());
    for (name, lines) in scripts_in_src() {
        for line in lines.iter().filter(|line| wrong(line)) {
            if allowed.contains(&name.as_str()) {
                there.push(name.clone());
            } else {
                found.push(format!("{name}: {line}"));
            }
        }
    }
    assert!(found.is_empty(), "{what}:\n{}", found.join("\n"));
    for name in allowed {
        assert!(there.iter().any(|one| one == name), "{name} is allowed what it does not do: {what}");
    }
}

/// A `key=value` line that a script printed by itself could be forged by a value with a line break.
#[test]
fn scripts_print_results_only_through_the_output_helper() {
    let key = |text: &str| {
        let key: String = text.chars().take_while(|c| c.is_ascii_alphanumeric() || "._-".contains(*c)).collect();
        !key.is_empty() && text[key.len()..].starts_with('=')
    };
    let printed = |line: &str| {
        ["echo \"", "echo '", "echo \\\"", "echo ", "printf '", "printf \""]
            .iter()
            .any(|command| line.match_indices(command).any(|(at, _)| key(&line[at + command.len()..])))
    };
    // sed and awk print them too.
    let printed = |line: &str| {
        printed(line)
            || ["/", "print \"", "print \\\""].iter().any(|before| {
                line.match_indices(before).any(|(at, _)| {
                    let rest = &line[at + before.len()..];
                    let value = rest.split_once('=').map(|(_, value)| value.trim_start_matches('\\'));
                    key(rest) && value.is_some_and(|value| value.starts_with(['1', '&', '"']))
                })
            })
    };
    assert_only_in(
        "an answer is printed without `tell`",
        // Their output goes into a file of root's, or is a line of another protocol.
        &["core/membership/preflight/network_probe/listen.sh", "backend/etcd/cluster/catch_up.sh"],
        |line| printed(line),
    );
}

#[test]
fn root_never_runs_a_binary_for_its_version() {
    assert_only_in(
        "a program is run to say its version",
        // The last two ask only programs of the system.
        &["etcd/program.sh", "fleet/programs/try.sh", "host/init.rs", "host/mounts.sh"],
        |line| {
            (line.contains(" --version ") || line.ends_with("--version)") || line.contains(" --version;"))
                && !line.contains('`')
        },
    );
    assert_only_in("a process's program is run or read", &["etcd/program.sh"], |line| {
        line.contains("/exe\"") && !line.contains("readlink")
    });
}

#[test]
fn only_one_module_knows_the_programs_and_paths_of_an_init_system() {
    let allowed = [
        "host/init.rs",
        "host/init/manual_commands.rs",
        "host/init/openrc.sh",
        "host/init/openrc/state.sh",
        "host/init/packaged.sh",
        "host/init/sandbox.sh",
        "host/init/systemd.sh",
        "host/init/trial.sh",
        "host/init/unit_file_builder.rs",
        "host/init/units.sh",
        // Advice in a file on the servers. Each change of it is drift.
        "backend/k3s/guard.sh",
        // Advice for k3s and for adoption, which need systemd. `membership` is pure, and can't use `host`.
        "core/membership/k3s.rs",
        "core/membership/member/refusal.rs",
    ];
    let marks = [
        "systemctl",
        "journalctl",
        "systemd-run",
        "systemd-analyze",
        "systemd-socket-activate",
        "/systemd/",
        "rc-service",
        "rc-update",
        "/etc/init.d",
        "/etc/runlevels",
        "/run/openrc",
    ];
    assert_only_in("use host/init.rs, or host/init/manual_commands.rs for advice", &allowed, |line| {
        marks.iter().any(|mark| line.contains(mark))
    });
}

/// `ServiceState` would not find a property under another key, and would take the service for stopped.
#[test]
fn unit_properties_are_reported_with_a_known_prefix() {
    let prefixes = ["unit.", "timer.", "leader-timer.", "reconnect.", "replaced.", "former."];
    assert_only_in("use a prefix of host/init/unit_properties.rs", &[], |line| {
        let keys = line.split("tell ").skip(1).filter_map(|rest| rest.split(' ').next());
        let mut keys = keys.filter(|key| ["State", "MainPID", "NRestarts"].iter().any(|end| key.ends_with(end)));
        let prefix = line.split("| tell_pairs ").nth(1).filter(|_| line.contains("service_values "));
        let is_unknown = |key: &str| !prefixes.iter().any(|known| key.starts_with(known));
        keys.any(is_unknown) || prefix.is_some_and(is_unknown)
    });
}

/// Only one module edits the hosts file. The other allowed files only name it in a message or in a schema.
#[test]
fn only_one_module_knows_the_hosts_file() {
    let marks = ["/etc/hosts", "/etc/cloud/templates", "# BEGIN etcd", "begin_mark", "edit_hosts", "edit_templates"];
    let sentences = ["its /etc/hosts", "server's /etc/hosts", "into /etc/hosts", "is /etc/hosts"];
    let mut all = scripts_in_src();
    // The guard calls `edit_hosts`. It is a file on the servers, so each change of it is drift.
    all.retain(|(name, _)| !name.starts_with("host/hosts_file") && name != "etcd/service_unit/guard.sh");
    for (name, lines) in all {
        for line in lines {
            let is_sentence = name.ends_with(".rs") && sentences.iter().any(|part| line.to_lowercase().contains(part));
            let knows = marks.iter().any(|mark| line.contains(mark));
            assert!(is_sentence || !knows, "use host/hosts_file.rs in {name}: {line}");
        }
    }
}

/// Scripts read etcd's settings through one function. The only exception is a command for the user.
#[test]
fn settings_are_read_by_one_function() {
    assert_only_in("use host/init/units.sh", &["host/init/manual_commands.rs"], |line| {
        ["^ExecStart=", "^User=", "^OnCalendar=", "^Before="].iter().any(|key| line.contains(key))
    });
    assert_only_in("use etcd/config/value.sh", &[], |line| line.contains(": *//p"));
    assert_only_in("use read_data_dir", &["etcd/config/value.sh"], |line| {
        line.contains("config_read data-dir") || line.contains("config_value data-dir")
    });
    // The supervisor of OpenRC is a file on the servers.
    let allowed = ["host/files.sh", "host/init/openrc/state.sh"];
    assert_only_in("use file_setting", &allowed, |line| line.contains("=//p") && line.contains("| head -n 1"));
}

/// `old_entries.sh` reads the entries of the log. `adoptable_member.rs` names its directory in a message.
#[test]
fn one_function_decides_whether_a_member_has_data() {
    let allowed = [
        "etcd/wal/has_log.sh",
        "backend/etcd/member/versions/old_entries.sh",
        "backend/etcd/member/versions/old_api.sh",
        "etcd/adoptable_member.rs",
        // This reads the log into memory.
        "fleet/members/log_preload.sh",
        // These ask for the size of the spare segments, and whether the directory is a mount point.
        "backend/etcd/cluster/data_facts.sh",
        "backend/k3s/server/steps.rs",
    ];
    assert_only_in("use has_log", &allowed, |line| line.contains("member/wal") || line.contains("*.wal"));
}

#[test]
fn the_names_of_snapshots_have_one_grammar() {
    assert_only_in("use etcd/snapshot/name.sh", &["etcd/snapshot/name.sh"], |line| line.contains("Z-r"));
}

#[test]
fn locks_are_taken_only_on_roots_files() {
    assert_only_in("a lock is taken", &["host/privilege.sh"], |line| {
        line.contains("flock -") || line.contains("flock 9") || line.contains("flock \"")
    });
}

/// Without `-T`, `mv` moves the file into a directory, or a link to one, at the destination.
#[test]
fn files_are_renamed_and_not_moved_into_directories() {
    assert_only_in("mv without -T", &[], |line| {
        let moved = line.match_indices("mv ").filter(|(at, _)| {
            let before = line[..*at].chars().last();
            before.is_none_or(|c| !c.is_ascii_alphanumeric() && c != '_' && c != '`')
        });
        let mut moved = moved.map(|(at, _)| &line[at + 3..]);
        let of_shell = line.contains("mv -") || line.contains("mv \"$") || line.contains("mv \\\"$");
        of_shell && moved.any(|rest| !rest.starts_with("-T ") && !rest.starts_with("-fT "))
    });
}

/// A bare `sync` waits for every file system of the machine. The exception syncs the one that etcd's tool has written a
/// tree of files to.
#[test]
fn one_file_knows_how_to_sync() {
    assert_only_in("use host/disk.sh", &["host/disk.sh", "etcd/restore/restore_data.sh"], |line| {
        let mut commands = line.split([';', '{', '|', '&', '"']).map(str::trim_start);
        commands.any(|command| command.starts_with("sync ") || command == "sync")
    });
}

/// A power cut must find the whole old file or the whole new one, and must not bring back a permit or a mark.
#[test]
fn changes_of_files_outlast_a_power_cut() {
    let places = ["$etc/", "$here/", "$directory/", "$links/", "$pending", "/etc/"];
    let is_kept = |path: &str| places.iter().any(|place| path.trim_start_matches(['\\', '"']).starts_with(place));
    let after = |line: &str, command: &str| line.split(command).skip(1).any(is_kept);
    assert_only_in("use remove_files", &[], |line| after(line, "rm -f "));
    assert_only_in(
        "use write_text or Script::write_file",
        // The guard writes `trusts` at each start. The other one only sets the time of a mark that is on the disk.
        &["backend/k3s/guard.sh", "backend/etcd/member/versions/snapshot.sh"],
        |line| after(line, ">") || after(line, "touch "),
    );
    // These rename what is written again when it is lost: caches, metrics and notes. `put_place` and `put_aside` leave
    // the sync to their callers, and the rest is advice to users.
    let unsynced = [
        "etcd/program.sh",
        "etcd/textfile.sh",
        "etcd/scheduled_snapshots/bucket.rs",
        "etcd/scheduled_snapshots/copy.sh",
        "backend/k3s/translation.sh",
        "host/files.sh",
        "host/privilege.sh",
        "etcd/manual_cleanup.rs",
        "backend/etcd/cluster/survivor_rebuild.rs",
        "fleet/members/raft_log/warnings.rs",
        "core/membership/bootstrap/refusal.rs",
        "core/membership/data/inner_mount.rs",
        "core/membership/k3s.rs",
    ];
    for (name, lines) in scripts_in_src() {
        let Some(last) = lines.iter().rposition(|line| line.contains("mv -T ") || line.contains("mv -fT ")) else {
            continue;
        };
        let syncs = ["sync_names ", "sync -f ", "put_restored", "remove_files "];
        let is_synced = lines[last..].iter().any(|line| syncs.iter().any(|sync| line.contains(sync)));
        assert!(
            is_synced || unsynced.contains(&name.as_str()),
            "use replace_file, or sync_names after the rename, in {name}: {}",
            lines[last]
        );
    }
}

/// `rm -r` goes through whatever is mounted below. `delete_trees` does not. The exceptions delete a script's own
/// directories, an unpacked release, or a directory of the member's user as that user. The last two tell a user what to
/// run by hand.
#[test]
fn nothing_is_deleted_through_mounts() {
    let others = [
        "host/mounts.sh",
        "etcd/release/fetch.sh",
        "etcd/program.sh",
        "host/hosts_file/edit.sh",
        "etcd/restore/restore_data.sh",
        "backend/etcd/cluster/unstage.sh",
        "etcd/manual_cleanup.rs",
        "fleet/servers/warnings.rs",
        "backend/k3s/service_units.rs",
    ];
    assert_only_in("rm -r", &others, |line| {
        line.contains("rm -r") || line.contains("rm -fr") || (line.contains("find ") && line.contains(" -delete"))
    });
}

/// Covers every place that follows links, or reads without a limit, in a directory that belongs to the member's user.
#[test]
fn the_data_directory_is_worked_in_as_its_owner() {
    // `$work` is a directory of root's in the first two. A member that is taken over has two users, and its data is
    // renamed from the one's directory to the other's; nothing is followed there.
    let others = [
        "etcd/release/fetch.sh",
        "host/hosts_file/edit.sh",
        "backend/etcd/member/adoption/hand_over.sh",
        "backend/etcd/member/adoption/go_back.sh",
    ];
    assert_only_in("root works in the data directory", &others, |line| {
        let touches = ["rm -rf", "mv ", "cat ", "chown ", "cp ", "<\"$data", ">\"$data", "head ", "sed -"];
        let below = ["$data/", "\"$work", "$data\"/", "\"$data\""].iter().any(|path| line.contains(path));
        let owner = ["as_user", "as_process", "without_root", "put_aside"].iter().any(|command| line.contains(command));
        below && !owner && touches.iter().any(|command| line.contains(command))
    });
}

/// The ignored acceptance tests, with their module paths. Leaves out those that `tests/upgrade` runs.
fn tests_run_only_by_name() -> Vec<String> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/acceptance");
    let entries = |dir| std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let subjects = entries(dir).filter(|path| path.is_dir() && !path.ends_with("k3s"));
    let files = subjects.flat_map(entries);
    let files = files.filter(|path| path.extension().is_some_and(|kind| kind == "rs"));
    let trials = files.flat_map(|path| {
        let module = path.file_stem().unwrap().to_str().unwrap().to_owned();
        let text = std::fs::read_to_string(&path).unwrap();
        let after = text.split("#[ignore").skip(1);
        let names = after.filter_map(|rest| rest.split("\nfn ").nth(1)?.split('(').next());
        names.map(|name| format!("{module}::{name}")).collect::<Vec<_>>()
    });
    // These need programs that only their caller has.
    trials.filter(|name| !name.starts_with("upgrades::") && !name.starts_with("kubernetes::")).collect()
}

/// nextest would run nothing for a name that no test has.
#[test]
fn the_sets_name_acceptance_tests() {
    let read = |name: &str| std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(name)).unwrap();
    let sets = read(".config/nextest.toml");
    let names = Vec::from_iter(sets.split("test(=").skip(1).map(|rest| rest.split(')').next().unwrap()));
    assert!(names.len() > 15, "{names:?}");
    for name in names {
        let (module, function) = name.rsplit_once("::").unwrap();
        let source = read(&format!("tests/acceptance/{}.rs", module.replace("::", "/")));
        assert!(source.contains(&format!("#[test]\nfn {function}(")), "{name} is no test, or is ignored");
    }
}

#[test]
fn every_slow_trial_is_in_the_nightly_run() {
    let read = |name: &str| std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(name)).unwrap();
    let (slow, nightly) = (read("tests/slow"), read(".github/workflows/nightly.yml"));
    let list = slow.split("TRIAL_LIST=\"\n").nth(1).unwrap().split("\n\"\n").next().unwrap();
    let listed: Vec<&str> = list.lines().filter_map(|line| line.split(' ').next()).collect();
    let nightly = nightly.split("trial:\n").nth(1).unwrap();
    let at_night: Vec<&str> = nightly.lines().map_while(|line| line.trim().strip_prefix("- ")).collect();
    assert_eq!(listed, at_night);

    let runs = slow.lines().filter_map(|line| line.split(" run ").nth(1));
    let words: Vec<&str> = runs.flat_map(|line| line.trim_end_matches(" ;;").split(' ')).collect();
    let trials = tests_run_only_by_name();
    assert!(trials.len() > 10, "{trials:?}");
    for trial in trials {
        assert!(words.iter().any(|word| trial.contains(word)), "tests/slow runs no {trial}");
    }
}

/// The loops that replace a path with its parent, each with the name of its variable.
fn loops_that_climb_a_path(lines: &[String]) -> Vec<(String, String)> {
    let starts = lines.iter().enumerate().filter(|(_, line)| line.starts_with("while ["));
    let loops = starts.filter_map(|(start, head)| {
        let rest = lines[start..].join("\n");
        let end = ["; done", "\ndone"].iter().filter_map(|end| Some(rest.find(end)? + end.len())).min()?;
        let text = &rest[..end];
        let mut words = head.split(|letter: char| !letter.is_ascii_lowercase() && letter != '_');
        let variable = words.find(|name| {
            text.contains(&format!("{name}=${{{name}%/*}}")) || text.contains(&format!("{name}=$(dirname \"${name}\")"))
        })?;
        Some((variable.to_owned(), text.to_owned()))
    });
    loops.collect()
}

/// `${path%/*}` leaves a name without a slash as it is, and `dirname` never gets beyond `.`.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "it needs Linux")]
fn every_loop_that_climbs_a_path_ends() {
    // The loops run without programs, in an empty directory. These functions give the answers that keep them going.
    let stubs = r#"PATH=/nowhere top=no
        dirname() { case $1 in /*/* | [!/]*/*) echo "${1%/*}" ;; /*) echo / ;; *) echo . ;; esac; }
        stat() { echo "No such file"; return 1; }
        others_write() { echo somebody; }"#;
    let directory = tempfile::tempdir().unwrap();
    let (mut count, mut endless) = (0, Vec::new());
    for (name, lines) in scripts_in_src() {
        for (variable, text) in loops_that_climb_a_path(&lines) {
            count += 1;
            // This loop climbs from a path below `top` to `top`.
            let paths: &[&str] =
                if text.contains("!= \"$top\"") { &["no/such"] } else { &["no/such", "/no/such", "~/no", ""] };
            let ends = |path: &&str| {
                let script = format!("{stubs}\n{variable}='{path}'\n{text}\necho ended");
                let mut shell = std::process::Command::new("timeout");
                shell.args(["5", "sh", "-c", &script]).current_dir(&directory).stderr(std::process::Stdio::null());
                shell.output().unwrap().stdout.ends_with(b"ended\n")
            };
            endless.extend(paths.iter().find(|path| !ends(path)).map(|path| format!("{name}: {variable}={path:?}")));
        }
    }
    assert!(count >= 13, "only {count} loops were found");
    assert!(endless.is_empty(), "{endless:#?}");
}
