use std::collections::BTreeSet;
use std::process::Command;

use super::*;

#[test]
fn both_init_systems_have_every_documented_function() {
    let table = include_str!("../init.rs").lines().filter_map(|line| line.strip_prefix("//! | `")?.split('|').next());
    let names: BTreeSet<&str> =
        table.flat_map(|cell| cell.split(", `")).filter_map(|call| call.split([' ', '`']).next()).collect();
    assert!(names.len() > 20, "{names:?}");
    for init in [ScriptInitSystem::Systemd, ScriptInitSystem::OpenRc] {
        for name in &names {
            assert!(init.shell_functions().contains(&format!("\n{name}() {{")), "{init:?} lacks {name}");
        }
    }
}

/// OpenRC's calendar is due at each time that systemd computes, and at no minute in between.
#[test]
fn the_calendar_of_openrc_agrees_with_systemd() {
    if !etcd_lab::needs::program("systemd-analyze") {
        return;
    }
    let ask = r#"systemd-analyze calendar --iterations=9 --base-time=@1800000000 "$@" | sed -n 's/^ *\(Next elapse\|Iter.*[0-9]\): //p' | date -f - +%s"#;
    let compare = r#"while [ $# -gt 0 ]; do
          before=1800000000
          for time in $2; do
            calendar_due "$1" $((time - 60)) "$time" || echo "$1 misses $time"
            if calendar_due "$1" "$before" $((time - 60)); then echo "$1 is early for $time"; fi
            before=$time
          done
          shift 2
        done"#;
    let script = [include_str!("openrc/calendar.sh"), compare].concat();
    let shorthands = "minutely hourly daily weekly monthly quarterly semi-annually Yearly".split(' ');
    let expressions = shorthands.chain([
        "*:0/15",
        "08,09:08",
        "0/6:30:10",
        "9..17/3:5..7",
        "Mon..Fri 03:00",
        "Saturday,Sun, 1:1",
        "Tue-Thu *-*-1..7 4:00",
        "*-02-29",
        "28..40-3/4-31",
        "*-*~1",
        "Mon *-05~07/1",
        "*-*~2..7/2",
        "daily UTC",
    ]);
    let expressions: Vec<&str> = expressions.collect();
    let run = |shell: &[&str], script: &str, arguments: &[&str]| {
        let ran = Command::new(shell[0])
            .args(&shell[1..])
            .args(["-c", script, "sh"])
            .args(arguments)
            .env("TZ", "UTC")
            .output()
            .unwrap();
        assert!(ran.status.success() && ran.stderr.is_empty(), "{shell:?}: {ran:?}");
        String::from_utf8(ran.stdout).unwrap()
    };
    let named = run(&["sh"], ask, &expressions);
    let times: Vec<&str> = named.lines().collect();
    assert_eq!(times.len(), 9 * expressions.len(), "{named}");
    let times: Vec<String> = times.chunks(9).map(|nine| nine.join(" ")).collect();
    let pairs = expressions.iter().zip(&times);
    let arguments: Vec<&str> = pairs.flat_map(|(one, times)| [*one, times.as_str()]).collect();
    for shell in crate::host::installed_shells_for_tests() {
        assert_eq!(run(shell, &script, &arguments), "", "{shell:?}");
    }
}

#[test]
fn the_manual_stop_command_works_with_either_init_system() {
    for (missing, expected) in [("none", "stop etcd-main\n"), ("systemctl", "etcd-main stop\n")] {
        // A function's name can't have a hyphen in every shell.
        let command = manual_commands::stop_on_any_init_system("etcd-main").replace("rc-service", "echo");
        let script = format!("systemctl() {{ [ {missing} != systemctl ] && echo \"$@\"; }}; {command}");
        let ran = Command::new("sh").arg("-c").arg(script).output().unwrap();
        assert_eq!(String::from_utf8(ran.stdout).unwrap(), expected);
    }
}

/// etcd's user can rename its process after a break-in.
#[cfg(target_os = "linux")]
#[test]
fn a_renamed_process_cannot_hide_from_the_openrc_supervisor() {
    let renames = r#"
        rc_start_time $$; before=$rc_ticks
        for name in 'a\nb' ') Z \n' '\n) Z 1' ' /*\n'; do
          printf '%b' "$name" >/proc/$$/comm
          rc_start_time $$
          [ "$rc_ticks" = "$before" ]
        done
        if rc_start_time 0; then exit 1; fi
    "#;
    let script = [include_str!("openrc/state.sh"), renames].concat();
    for shell in crate::host::installed_shells_for_tests() {
        let ran = Command::new(shell[0]).args(&shell[1..]).args(["-euc", &script]).output();
        let ran = ran.unwrap();
        assert!(ran.status.success(), "{shell:?}: {ran:?}");
    }
}

/// On a busy machine both signals wait for the same turn of the shell, and SIGWINCH is handled last.
#[test]
fn a_renewal_does_not_undo_the_stop_of_a_listener() {
    let stops = r#"
        $0 -c "$init_renewable" sh sh -c 'trap "" TERM; echo $$ >listener; exec sleep 60' >/dev/null 2>&1 &
        wrapper=$!
        rc_await 300 [ ! -s listener ]
        for signal in STOP TERM WINCH CONT; do kill -$signal $wrapper; done
        rc_await 300 rc_start_time $wrapper
        if rc_start_time "$(cat listener)"; then exit 1; fi
    "#;
    let script = [include_str!("openrc/state.sh"), include_str!("renewable.sh"), stops].concat();
    for shell in crate::host::installed_shells_for_tests() {
        let folder = tempfile::tempdir().unwrap();
        let mut command = Command::new(shell[0]);
        command.args(&shell[1..]).args(["-euc", &script, &shell.join(" ")]).current_dir(&folder);
        let ran = command.output().unwrap();
        assert!(ran.status.success(), "{shell:?}: {ran:?}");
    }
}

/// The keys of our units that OpenRC's supervisor does not read, by the reason.
const KEYS_IGNORED_BY_OPENRC: [&str; 5] = [
    // It has no sandbox.
    "ExecPaths InaccessiblePaths LockPersonality MemoryDenyWriteExecute NoExecPaths PrivateDevices PrivateTmp ProtectClock ProtectControlGroups
     ProtectHome ProtectHostname ProtectKernelLogs ProtectKernelModules ProtectKernelTunables ProtectProc ProtectSystem ReadWritePaths RemoveIPC
     RestrictAddressFamilies RestrictNamespaces RestrictRealtime RestrictSUIDSGID SystemCallArchitectures SystemCallErrorNumber SystemCallFilter",
    // It treats all units alike in these.
    "After ExecReload Group NoNewPrivileges OnActiveSec PartOf Persistent RequiresMountsFor RuntimeDirectoryMode StartLimitIntervalSec TimeoutStopSec
     UMask Unit UnsetEnvironment WantedBy",
    // It has no journal, and describes a service itself.
    "Description Documentation LogLevelMax SyslogIdentifier SyslogLevel",
    // They tune systemd, or the share of the disk.
    "AccuracySec IOSchedulingPriority NotifyAccess Slice",
    // Only k3s and adoption, which need systemd, depend on them.
    "Before ConditionPathExists Delegate KillMode LimitCORE LimitNPROC RemainAfterExit TasksMax",
];

#[test]
fn openrc_reads_each_key_of_our_units_or_ignores_it_on_purpose() {
    let sources = [include_str!("unit_file_builder.rs"), include_str!("sandbox.rs")];
    let code = sources.map(|source| source.split("#[cfg(test)]").next().unwrap().replace("\\n", "\n")).concat();
    let words = code.split(['"', '\n']).filter_map(|text| text.split('=').next());
    let is_key = |word: &&str| word.starts_with(char::is_uppercase) && word.chars().all(char::is_alphanumeric);
    let keys = words.filter(is_key).filter(|word| !["Service", "Timer", "Path"].contains(word));

    let readers =
        concat!(include_str!("openrc.sh"), include_str!("openrc/state.sh"), include_str!("openrc/supervisor.sh"));
    let is_read = |key: &str| [format!(" {key})"), format!("{key}=")].iter().any(|usage| readers.contains(usage));
    let ignored: BTreeSet<&str> = keys.filter(|key| !is_read(key)).collect();
    assert_eq!(ignored, KEYS_IGNORED_BY_OPENRC.iter().flat_map(|keys| keys.split_whitespace()).collect());
}
