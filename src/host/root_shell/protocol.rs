//! The protocol between the provider and the root shell on a server.
//!
//! One shell is started for each connection. It becomes root, for which sudo may need a password
//! (`super::sudo_dialog`), and then reads *frames*: a header line `FRAME_HEADER_MAGIC length nonce mode size`, and exactly `length` bytes, which are a script of
//! `size` bytes. So a connection that is cut never runs half a script, and no script is in an argument list. Long
//! scripts are compressed: TCP sends about 14 kB in the first round trip. Each script's output is between marks with
//! the frame's nonce, on both streams. The output of a login script comes before them and is dropped.

use std::io::Write as _;

use flate2::Compression;
use flate2::write::GzEncoder;

use super::marked_output_parser::MarkedOutputParser;
use super::sudo_dialog::{PROMPT_ARGUMENT, ROOT_MARK, START_MARK};
use crate::host::errors::BecomeRootError;
use crate::host::login::target::Sudo;
use crate::host::output::ScriptOutput;
use crate::host::server_text_sanitizing::{last_lines, to_single_line};
use crate::host::shell_quoting::quote;

const FRAME_HEADER_MAGIC: &str = "terraform-provider-etcd-frame";
/// Scripts of at least this many bytes are compressed.
const MIN_SCRIPT_BYTES_TO_COMPRESS: usize = 10 * 1024;
/// The text that the shell prints if it can't decompress a script because gzip is missing. The script does not run
/// then.
const GZIP_MISSING_MARKER: &str = "tpe:not-unpacked";

/// The exit code of a script whose end mark has no number.
const UNREADABLE_EXIT_CODE: i32 = 255;
const LINES_IN_MESSAGES: usize = 5;

/// The root shell's main loop, which reads frames and runs their scripts until its standard input ends. The script runs
/// in a subshell whose output goes through `cat`: when the connection is cut, the second `cat` swallows the rest, so
/// that the script isn't ended by a broken pipe halfway. If gzip ends early, `cat` reads the rest of the frame: the
/// shell would take it for the next header. `dd` with single bytes doesn't read beyond the frame, where the script's
/// own standard input follows (mode `input`). `head` may (busybox does), but otherwise nothing follows a frame before
/// its output has arrived.
const ROOT_SHELL_MAIN_LOOP: &str = concat!(
    "trap : HUP; trap \"\" PIPE; umask 077; LC_ALL=C; PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin; export LC_ALL PATH; unset LANGUAGE TMOUT; cd /; ",
    "drained() { cat 2>/dev/null || cat >/dev/null; }; ",
    "framed() { ( tell_mark=$nonce; eval \"$script\" ) 3>&- 4>&- 5>&-; echo $? >&5; }; ",
    "while read -r magic length nonce mode size; do ",
    "[ \"$magic\" = terraform-provider-etcd-frame ] || continue; ",
    "case $mode in input) script=$(dd bs=1 count=\"$length\" 2>/dev/null); exec 6<&0;; ",
    "packed) script=$(head -c \"$length\" | { gzip -dc 2>/dev/null || { cat >/dev/null; echo cut; }; }); exec 6</dev/null; ",
    "[ \"${#script}\" = \"$size\" ] || { script=\"echo tpe:not-unpacked >&2\"; size=${#script}; };; ",
    "*) script=$(head -c \"$length\"); exec 6</dev/null;; esac; ",
    "[ \"${#script}\" = \"$size\" ] || exit 97; ",
    "printf \"%s<\\n\" \"$nonce\"; printf \"%s<\\n\" \"$nonce\" >&2; ",
    "exec 3>&1 4>&2; ",
    "code=$( { { framed <&6 | drained >&3; } 2>&1 | drained >&4; } 5>&1 ); ",
    "printf \"\\n%s>%s\\n\" \"$nonce\" \"$code\"; printf \"\\n%s>\\n\" \"$nonce\" >&2; ",
    // Input that the script left unread must not be parsed as a frame.
    "[ \"$mode\" = input ] && exit 0; ",
    "done"
);

/// Shell text that detects sudo's `noexec`, with which the shell starts but can't run any program.
const SUDO_NOEXEC_CHECK_SCRIPT: &str =
    "cat </dev/null 2>/dev/null; if [ $? = 126 ]; then echo tpe:no-exec >&2; exit 96; fi";

/// The command to execute for a root shell. It holds no newline, exclamation mark or secret: it is seen in the process
/// list, and the user's login shell may be any.
pub fn root_shell_command(sudo: &Sudo) -> String {
    let announcement = match sudo {
        Sudo::Enabled { password: Some(_) } => format!("echo {ROOT_MARK} >&2; "),
        Sudo::Enabled { password: None } | Sudo::Disabled => String::new(),
    };
    let root_script = quote(&format!("{SUDO_NOEXEC_CHECK_SCRIPT}; {announcement}{ROOT_SHELL_MAIN_LOOP}"));
    // doas reads passwords from a terminal alone, so it has to allow this user without one.
    let doas_fallback = format!(
        "command -v sudo >/dev/null 2>&1 || {{ command -v doas >/dev/null 2>&1 && exec doas -n sh -c {root_script}; echo tpe:no-sudo >&2; exit 96; }}; "
    );
    let become_root = match sudo {
        Sudo::Disabled => "echo tpe:not-root >&2; exit 96".to_owned(),
        // sudo asks for a password before it refuses a command. It lists the user's rules without one if any of them
        // needs none.
        Sudo::Enabled { password: None } => format!(
            "{doas_fallback}sudo -n sh -c {root_script}; code=$?; [ $code = 1 ] && rules=$(sudo -n -l 2>/dev/null) && \
             case $rules in *\") ALL\"* | *\" PASSWD: ALL\"*) ;; *) echo tpe:some-commands >&2 ;; esac; exit $code"
        ),
        Sudo::Enabled { password: Some(_) } => {
            format!("{doas_fallback}echo {START_MARK} >&2; exec sudo -S -p {PROMPT_ARGUMENT} sh -c {root_script}")
        }
    };
    let login_script = format!(
        "LC_ALL=C; PATH=$PATH:/usr/sbin:/usr/bin:/sbin:/bin; export LC_ALL PATH; unset LANGUAGE TMOUT; \
         [ \"$(id -u)\" = 0 ] && exec sh -c {root_script}; {become_root}"
    );
    format!("exec sh -c {}", quote(&login_script))
}

/// Where a script's standard input comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptStdin {
    Empty,
    /// The script reads all bytes that follow its frame, until the channel ends. It is the shell's last script.
    RemainingChannelInput,
}

/// Ends the script with the no-op `:`. Command substitution drops trailing newlines, so the script must have none.
fn with_final_noop(script: &str) -> String {
    format!("{}\n:", script.trim_end_matches('\n'))
}

#[derive(Debug)]
pub struct ScriptFrame {
    nonce: String,
}

impl ScriptFrame {
    /// Creates a frame. `nonce` must be unguessable, so that a script's output can't fake the end mark.
    pub fn new(nonce: u128) -> Self {
        Self { nonce: format!("{nonce:032x}") }
    }

    pub fn encode(&self, script: &str, input: ScriptStdin) -> Vec<u8> {
        let mode = match input {
            ScriptStdin::Empty => "quiet",
            ScriptStdin::RemainingChannelInput => "input",
        };
        let script = with_final_noop(script);
        self.prepend_header(script.len(), mode, script.as_bytes())
    }

    /// Encodes a script as a gzip-compressed frame. `None` if the script is too short to be worth compressing.
    pub fn encode_compressed(&self, script: &str) -> Option<Vec<u8>> {
        let script = with_final_noop(script);
        if script.len() < MIN_SCRIPT_BYTES_TO_COMPRESS {
            return None;
        }
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        encoder.write_all(script.as_bytes()).ok()?;
        Some(self.prepend_header(script.len(), "packed", &encoder.finish().ok()?))
    }

    fn prepend_header(&self, size: usize, mode: &str, bytes: &[u8]) -> Vec<u8> {
        let header = format!("{FRAME_HEADER_MAGIC} {} {} {mode} {size}\n", bytes.len(), self.nonce);
        [header.as_bytes(), bytes].concat()
    }

    /// Whether the script did not run, because the machine has no gzip.
    pub fn gzip_was_missing(output: &ScriptOutput) -> bool {
        output.stderr.trim_end() == GZIP_MISSING_MARKER && output.stdout.is_empty()
    }

    /// Creates a parser for the script's standard output or standard error, which accepts up to `max` bytes.
    pub fn new_output_stream_parser(&self, max: usize) -> MarkedOutputParser {
        let start = format!("{}<\n", self.nonce);
        let end = format!("\n{}>", self.nonce);
        MarkedOutputParser::new(start.into_bytes(), end.into_bytes(), max)
    }

    /// The prefix of the lines on which the script reports values.
    pub fn reported_value_line_prefix(&self) -> &str {
        &self.nonce
    }

    /// Returns the script's output once both streams have their end marks, and `None` until then. `mark` is the prefix
    /// of the lines on which the script reports values.
    pub fn output_if_complete(
        mark: &str,
        stdout: &MarkedOutputParser,
        stderr: &MarkedOutputParser,
    ) -> Option<ScriptOutput> {
        let (stdout_bytes, code) = stdout.text_and_exit_code()?;
        let (stderr_bytes, _) = stderr.text_and_exit_code()?;
        let code = std::str::from_utf8(code).ok().and_then(|code| code.parse().ok());
        Some(ScriptOutput::new(
            &String::from_utf8_lossy(stdout_bytes),
            String::from_utf8_lossy(stderr_bytes).into_owned(),
            code.unwrap_or(UNREADABLE_EXIT_CODE),
            mark,
        ))
    }
}

/// Determines from standard error (in the C locale) why the root shell ended before it ran any script.
pub fn parse_become_root_error(stderr: &str) -> BecomeRootError {
    if stderr.contains("is not allowed to execute") {
        return BecomeRootError::SudoLimitedToSomeCommands;
    }
    // A line that quotes the command, such as the trace of `set -x`, has all marks.
    let lines: Vec<&str> = stderr.lines().filter(|line| !line.contains(FRAME_HEADER_MAGIC)).collect();
    let stderr = &lines.join("\n");
    let has = |part: &str| stderr.contains(part);
    let line_with =
        |parts: &[&str]| stderr.lines().find(|line| parts.iter().any(|part| line.contains(part))).map(to_single_line);
    if has("tpe:not-root") {
        return BecomeRootError::SudoDisabled;
    }
    if has("tpe:no-exec") {
        return BecomeRootError::SudoNoExec;
    }
    if has("tpe:no-sudo") {
        return BecomeRootError::SudoNotInstalled;
    }
    if has("you must have a tty") {
        return BecomeRootError::SudoNeedsTerminal;
    }
    // The last one is the refusal of sudo-rs.
    let refusals =
        ["is not in the sudoers file", "is not allowed to", "may not run sudo", "I'm afraid I can't do that"];
    if let Some(message) = line_with(&refusals) {
        return BecomeRootError::NoSudoRights { message };
    }
    if let Some(message) = line_with(&["doas: "]) {
        return BecomeRootError::NoDoasRights { message };
    }
    if has("Sorry, try again")
        || has("incorrect password")
        || has("Authentication failed")
        || has("incorrect authentication attempt")
    {
        return BecomeRootError::SudoPasswordWrong;
    }
    if has("a password is required")
        || has("no password was provided")
        || has("a terminal is required")
        || has("no askpass program")
        || has("interactive authentication is required")
    {
        return match has("tpe:some-commands") {
            true => BecomeRootError::SudoLimitedToSomeCommands,
            false => BecomeRootError::SudoPasswordNeeded,
        };
    }
    let message = match stderr.trim().is_empty() {
        true => "the login shell exited without any output. On the server, check the SSH user's shell in /etc/passwd, and the shell's startup files \
            (~/.bashrc)".to_owned(),
        false => last_lines(stderr, LINES_IN_MESSAGES),
    };
    BecomeRootError::Other { message }
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::secret::Secret;
    use proptest::prelude::*;
    use std::process::{Command, Stdio};

    /// Sends frames to a local shell, and returns its output.
    fn run_frames_in_local_shell(shell: &[&str], input: &[u8]) -> (Vec<u8>, Vec<u8>) {
        let mut child = Command::new(shell[0])
            .args(&shell[1..])
            .arg("-c")
            .arg(root_shell_command(&Sudo::Disabled))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the shell runs");
        let mut stdin = child.stdin.take().expect("piped");
        let input = input.to_vec();
        let writer = std::thread::spawn(move || stdin.write_all(&input));
        let output = child.wait_with_output().expect("it ends");
        let _ = writer.join();
        (output.stdout, output.stderr)
    }

    fn parse_frame_output(frame: &ScriptFrame, stdout: &[u8], stderr: &[u8]) -> Option<ScriptOutput> {
        let [mut out, mut err] = [frame.new_output_stream_parser(1 << 20), frame.new_output_stream_parser(1 << 20)];
        out.feed(stdout).expect("not too much");
        err.feed(stderr).expect("not too much");
        ScriptFrame::output_if_complete(frame.reported_value_line_prefix(), &out, &err)
    }

    #[test]
    fn scripts_run_one_after_the_other() {
        if !etcd_lab::needs::program("busybox") {
            return;
        }
        if !etcd_lab::needs::root_privileges() {
            return;
        }
        for shell in [vec!["dash"], vec!["bash"], vec!["busybox", "sh"]] {
            let frame = ScriptFrame::new(7);
            let (out, err) = run_frames_in_local_shell(
                &shell,
                &[b"\n".to_vec(), frame.encode("echo out; echo err >&2; exit 3\n\n", ScriptStdin::Empty)].concat(),
            );
            let output = parse_frame_output(&frame, &out, &err).unwrap_or_else(|| {
                panic!("{shell:?}: {} {}", String::from_utf8_lossy(&out), String::from_utf8_lossy(&err))
            });
            assert_eq!(
                (output.stdout.as_str(), output.stderr.as_str(), output.exit_code),
                ("out\n", "err\n", 3),
                "{shell:?}"
            );
        }
    }

    #[test]
    fn a_long_script_is_compressed_where_the_machine_has_gzip() {
        if !etcd_lab::needs::program("busybox") {
            return;
        }
        if !etcd_lab::needs::root_privileges() {
            return;
        }
        let script = format!("{}echo \"${{#text}}\"", "text=$text.\n".repeat(2000));
        let frame = ScriptFrame::new(10);
        let packed = frame.encode_compressed(&script).expect("it is long");
        assert!(packed.len() * 20 < script.len());
        assert_eq!(frame.encode_compressed("echo short"), None);
        for shell in [vec!["dash"], vec!["bash"], vec!["busybox", "sh"]] {
            let (out, err) = run_frames_in_local_shell(&shell, &[b"\n", packed.as_slice()].concat());
            let output = parse_frame_output(&frame, &out, &err).expect("answered");
            assert_eq!(output.stdout.trim(), "2000", "{shell:?}");
            assert!(!ScriptFrame::gzip_was_missing(&output));
        }
        // As without gzip.
        let mut other = packed.clone();
        let middle = other.len() / 2;
        other[middle] ^= 0xff;
        let (out, err) = run_frames_in_local_shell(&["dash"], &[b"\n", other.as_slice()].concat());
        assert!(ScriptFrame::gzip_was_missing(&parse_frame_output(&frame, &out, &err).expect("answered")));
    }

    /// The shell must not take the rest of a script for the next one's header.
    #[test]
    fn a_frame_is_consumed_even_without_gzip() {
        if !etcd_lab::needs::root_privileges() {
            return;
        }
        let noise: String =
            (0..60_000_u64).map(|number| format!("{:x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15))).collect();
        let long = ScriptFrame::new(11);
        let next = ScriptFrame::new(12);
        let mut packed = long.encode_compressed(&format!("# {noise}")).expect("it is long");
        assert!(packed.len() > 300_000);
        // With another first byte gzip ends at once. A server without gzip does the same.
        let header = packed.iter().position(|byte| *byte == b'\n').expect("a header");
        packed[header + 1] ^= 0xff;
        let next_bytes = next.encode("echo next", ScriptStdin::Empty);
        // The `head` of busybox reads on, so nothing may follow a frame there before it is answered.
        for shell in [["dash"], ["bash"]] {
            let (out, err) = run_frames_in_local_shell(&shell, &[b"\n", packed.as_slice(), &next_bytes].concat());
            assert!(ScriptFrame::gzip_was_missing(&parse_frame_output(&long, &out, &err).expect("answered")));
            assert_eq!(parse_frame_output(&next, &out, &err).expect("answered").stdout.trim(), "next");
        }
    }

    #[test]
    fn a_script_can_read_the_bytes_after_its_frame() {
        if !etcd_lab::needs::root_privileges() {
            return;
        }
        let frame = ScriptFrame::new(8);
        let mut input =
            [b"secret\n".to_vec(), frame.encode("cat | wc -c", ScriptStdin::RemainingChannelInput)].concat();
        input.extend(vec![0xff; 200_000]);
        let (out, err) = run_frames_in_local_shell(&["sh"], &input);
        assert_eq!(parse_frame_output(&frame, &out, &err).expect("answered").stdout.trim(), "200000");
        assert!(!String::from_utf8_lossy(&out).contains("secret"));
    }

    #[test]
    fn half_a_script_never_runs() {
        if !etcd_lab::needs::root_privileges() {
            return;
        }
        let complete = ScriptFrame::new(9).encode("echo ran; echo ran; echo ran", ScriptStdin::Empty);
        for cut in [complete.len() - 1, complete.len() - 9, 40, 10] {
            let (out, _) = run_frames_in_local_shell(&["sh"], &[b"\n", &complete[..cut]].concat());
            assert_eq!(String::from_utf8_lossy(&out), "", "cut at {cut}");
        }
        let frame = ScriptFrame::new(9);
        let packed = frame.encode_compressed(&"echo ran\n".repeat(2000)).expect("it is long");
        for cut in [packed.len() - 1, packed.len() - 9, packed.len() / 2] {
            let (out, err) = run_frames_in_local_shell(&["sh"], &[b"\n", &packed[..cut]].concat());
            assert!(!String::from_utf8_lossy(&out).contains("ran"), "cut at {cut}");
            assert!(parse_frame_output(&frame, &out, &err).is_none_or(|output| ScriptFrame::gzip_was_missing(&output)));
        }
    }

    #[test]
    fn the_root_shell_command_contains_no_secret() {
        let sudo = Sudo::Enabled { password: Some(Secret::new("hunter2")) };
        let command = root_shell_command(&sudo);
        assert!(!command.contains("hunter2") && !command.contains('\n') && !command.contains('!'));
    }

    #[test]
    fn sudo_errors_are_classified() {
        for (said, error) in [
            ("sudo: a password is required\n", BecomeRootError::SudoPasswordNeeded),
            (
                "Sorry, try again.\nsudo: no password was provided\nsudo: 1 incorrect password attempt\n",
                BecomeRootError::SudoPasswordWrong,
            ),
            ("sudo: sorry, you must have a tty to run sudo\n", BecomeRootError::SudoNeedsTerminal),
            (
                "bob is not in the sudoers file.\n",
                BecomeRootError::NoSudoRights { message: "bob is not in the sudoers file.".to_owned() },
            ),
            (
                "sudo: I'm sorry bob. I'm afraid I can't do that\n",
                BecomeRootError::NoSudoRights { message: "sudo: I'm sorry bob. I'm afraid I can't do that".to_owned() },
            ),
            (
                "doas: Authentication required\n",
                BecomeRootError::NoDoasRights { message: "doas: Authentication required".to_owned() },
            ),
            ("tpe:no-sudo\n", BecomeRootError::SudoNotInstalled),
            ("tpe:not-root\n", BecomeRootError::SudoDisabled),
            (
                "This account is currently not available.\n",
                BecomeRootError::Other { message: "This account is currently not available.".to_owned() },
            ),
        ] {
            assert_eq!(parse_become_root_error(said), error);
        }
    }

    #[test]
    fn a_mark_in_the_quoted_command_does_not_count() {
        let command = root_shell_command(&Sudo::Enabled { password: None });
        let refusal = format!("Sorry, user bob is not allowed to execute '{command}' as root on a1.\n");
        assert_eq!(parse_become_root_error(&refusal), BecomeRootError::SudoLimitedToSomeCommands);
        let traced = |said: &str| parse_become_root_error(&format!("+ {command}\n{said}\n"));
        assert_eq!(traced("sudo: a password is required"), BecomeRootError::SudoPasswordNeeded);
        assert_eq!(traced("tpe:no-exec"), BecomeRootError::SudoNoExec);
        assert_eq!(traced("sudo: broken"), BecomeRootError::Other { message: "sudo: broken".to_owned() });
    }

    proptest! {
        #[test]
        fn the_output_is_between_the_marks(before in "[a-z\n]{0,20}", text in proptest::collection::vec(any::<u8>(), 0..200), code in 0u8..=255) {
            let frame = ScriptFrame::new(0x1234);
            let mut stream = before.into_bytes();
            stream.extend(b"00000000000000000000000000001234<\n");
            stream.extend(&text);
            let mut out = frame.new_output_stream_parser(200);
            out.feed(&stream).expect("not too much");
            prop_assert_eq!(out.text_and_exit_code(), None);
            out.feed(format!("\n00000000000000000000000000001234>{code}\n").as_bytes()).expect("not too much");
            let code = code.to_string();
            prop_assert_eq!(out.text_and_exit_code(), Some((text.as_slice(), code.as_bytes())));
        }
    }
}
