//! A running timer script whose etcdctl, `ss` and clock are answered by the test.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

pub(crate) const CURRENT: &str = concat!(
    include_str!("../../src/etcd/hear.sh"),
    include_str!("../../src/etcd/leader_timer.sh"),
    include_str!("../../src/etcd/leader_timer/leader.sh")
);
/// The script that servers keep running until an apply reaches them.
pub(crate) const RELEASED: &str = include_str!("released.txt");

/// Each stand-in prints its call, and reads an exit code and an output.
const STAND_INS: &str = r#"exec 3>&1 4<&0 2>&1
ask() { echo "? $*" >&3; read -r asked_code asked_output <&4 || exit; printf %b "$asked_output"; return "$asked_code"; }
etcdctl() { shift 2; if [ "$1" = txn ]; then ask txn $(cat); else ask "$@"; fi; }
ss() { ask ss "$@"; }
sleep() { ask sleep "$@"; }
cluster=main etcdctl=etcdctl hosts_file=hosts
"#;

pub(crate) struct Timer {
    process: Child,
    output: BufReader<ChildStdout>,
    pub log: String,
    /// The command with which the script last went to sleep.
    pub last_sleep: String,
}

impl Timer {
    /// Starts a script that has its clock, its hosts file and its notes in `dir`. It begins asleep.
    pub(crate) fn start(script: &str, preferred: &str, dir: &Path) -> Self {
        let script = script.replace("/proc/uptime", "uptime").replace("=/run/", "=./");
        let mut process = Command::new("sh")
            .arg("-c")
            .arg(format!("{STAND_INS}preferred='{preferred}'\nsleep\n{script}"))
            .current_dir(dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let output = BufReader::new(process.stdout.take().unwrap());
        let mut timer = Self { process, output, log: String::new(), last_sleep: String::new() };
        assert_eq!(timer.next_call(), "sleep");
        timer
    }

    /// Lets the script run until it sleeps again. `answer` returns the output of a call, or `None` to fail it.
    pub(crate) fn wake(&mut self, mut answer: impl FnMut(&str) -> Option<String>) {
        let mut output = Some(String::new());
        loop {
            let line = output.map_or("1".to_owned(), |text| format!("0 {}", text.replace('\n', "\\n")));
            writeln!(self.process.stdin.as_mut().unwrap(), "{line}").unwrap();
            match self.next_call().as_str() {
                call if call.starts_with("sleep") => return call.clone_into(&mut self.last_sleep),
                call => output = answer(call),
            }
        }
    }

    /// Sends SIGTERM, as the service manager does, and returns the script's next call.
    pub(crate) fn terminate(&mut self) -> String {
        assert!(Command::new("sh").arg("-c").arg(format!("kill {}", self.process.id())).status().unwrap().success());
        // Some shells run a trap only once their read has ended.
        writeln!(self.process.stdin.as_mut().unwrap(), "0").unwrap();
        self.next_call()
    }

    fn next_call(&mut self) -> String {
        loop {
            let mut line = String::new();
            self.output.read_line(&mut line).unwrap();
            if let Some(call) = line.strip_prefix("? ") {
                return call.trim_end().to_owned();
            }
            assert!(line.starts_with("The leader"), "the script has failed: {line}");
            self.log += &line;
        }
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
