//! Gives sudo its password, but only when it asks for one.
//!
//! If sudo doesn't ask, as with `NOPASSWD` or a timestamp, its command would get the password as input, and `log_input`
//! would record it. So nothing is sent until standard error shows either sudo's prompt or the root shell's mark.
//!
//! If a `.bashrc` pipes standard error through a line-based filter, the prompt never arrives and the login hangs.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;

use crate::host::secret::Secret;

/// The line before sudo starts. What precedes it comes from the user's login scripts.
pub(super) const START_MARK: &str = "tpe:sudo";
/// sudo shows `%%` as `%`. So a shell that traces its commands (`set -x`) never prints the prompt.
pub(super) const PROMPT_ARGUMENT: &str = "tpe:%%ask";
const PROMPT: &str = "tpe:%ask";
/// The line with which the root shell asks for frames.
pub(super) const ROOT_MARK: &str = "tpe:root";

/// Without sudo's `passprompt_override`, a PAM module shows its own prompt. That is an unfinished line which nothing
/// follows for so long.
const OTHER_PROMPT_DELAY: Duration = Duration::from_secs(2);
/// An unfinished line may also come from a wrapper of sudo that reads nothing. The next prompt then finds the password
/// in its input. A prompt that nothing follows for so long has found none.
const UNANSWERED_PROMPT_DELAY: Duration = Duration::from_secs(10);
const MAX_BYTES: usize = 1 << 20;

pub(super) enum Outcome {
    Root,
    /// The shell has ended, with this standard error.
    Ended(String),
}

/// What the password was sent in response to.
enum Answered {
    Nothing,
    OwnPrompt,
    /// An unfinished line, which ended sudo's output at `end`.
    OtherPrompt {
        text: String,
        end: usize,
    },
    /// The password was refused, and the input has ended.
    Closed,
}

/// When to send the password, or to end the input if the password was sent: after so much silence. `None` is never.
fn delay_of_next_answer(from_sudo: &str, answered: &Answered) -> Option<Duration> {
    let own_prompts = from_sudo.matches(PROMPT).count();
    let unfinished_line = unfinished_line(from_sudo);
    match answered {
        Answered::Closed => None,
        _ if own_prompts > 1 => Some(Duration::ZERO),
        Answered::Nothing if own_prompts == 1 => Some(Duration::ZERO),
        Answered::OwnPrompt => None,
        _ if unfinished_line.is_empty() => None,
        Answered::Nothing => Some(OTHER_PROMPT_DELAY),
        Answered::OtherPrompt { end, .. } if from_sudo.len() == *end => None,
        Answered::OtherPrompt { text, .. } if unfinished_line == text => Some(OTHER_PROMPT_DELAY),
        Answered::OtherPrompt { .. } => Some(UNANSWERED_PROMPT_DELAY),
    }
}

fn unfinished_line(text: &str) -> &str {
    text.rsplit('\n').next().unwrap_or_default()
}

/// Answers sudo's first prompt, and waits for the root shell. If sudo asks again, its input ends, so that a wrong
/// password counts once.
pub(super) async fn become_root(
    password: &Secret,
    stdin: &mut (impl AsyncWrite + Unpin),
    stderr: &mut (impl AsyncRead + Unpin),
) -> io::Result<Outcome> {
    let (start_line, root_line) = (format!("{START_MARK}\n"), format!("{ROOT_MARK}\n"));
    let mut said = Vec::new();
    let mut answered = Answered::Nothing;
    loop {
        let text = String::from_utf8_lossy(&said).into_owned();
        if text.contains(&root_line) {
            return Ok(Outcome::Root);
        }
        let from_sudo = text.split_once(&start_line).map_or("", |(_, rest)| rest);
        let read = stderr.read_buf(&mut said);
        let count = match delay_of_next_answer(from_sudo, &answered) {
            Some(Duration::ZERO) => None,
            Some(delay) => timeout(delay, read).await.ok(),
            None => Some(read.await),
        };
        // If the shell has ended, a write fails, and the rest of its standard error says why.
        match (count.transpose()?, &answered) {
            (None, Answered::Nothing) => {
                let line = format!("{}\n", password.expose().lines().next().unwrap_or_default());
                let _ = stdin.write_all(line.as_bytes()).await;
                answered = match from_sudo.contains(PROMPT) {
                    true => Answered::OwnPrompt,
                    false => {
                        Answered::OtherPrompt { text: unfinished_line(from_sudo).to_owned(), end: from_sudo.len() }
                    }
                };
            }
            (None, _) => {
                let _ = stdin.shutdown().await;
                answered = Answered::Closed;
            }
            (Some(0), _) => return Ok(Outcome::Ended(text.replace(&start_line, "").replace(PROMPT, ""))),
            (Some(_), _) if text.len() >= MAX_BYTES => {
                return Err(io::Error::other("the server sent too much before sudo was done"));
            }
            (Some(_), _) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::login::target::Sudo;
    use crate::host::root_shell::protocol::root_shell_command;

    /// Plays a standard error whose parts each follow a pause of so many seconds. Returns whether the shell became root,
    /// and the input that it got.
    async fn play(parts: &[(u64, &str)]) -> (bool, String) {
        let (mut server, mut stderr) = tokio::io::duplex(1024);
        let mut stdin = Vec::new();
        let say = async move {
            for (seconds, part) in parts {
                tokio::time::sleep(Duration::from_secs(*seconds)).await;
                server.write_all(part.as_bytes()).await.unwrap();
            }
        };
        let password = Secret::new("secret");
        let (outcome, ()) = tokio::join!(become_root(&password, &mut stdin, &mut stderr), say);
        (matches!(outcome.unwrap(), Outcome::Root), String::from_utf8(stdin).unwrap())
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_prompt_gets_the_password() {
        for parts in [
            &[(0, "tpe:sudo\n"), (9, "tpe:root\n")][..],
            &[(0, "a login script: "), (9, "tpe:sudo\ntpe:root\n")],
            &[(0, "tpe:sudo\nsudo: "), (1, "unable to resolve host\n"), (9, "tpe:root\n")],
        ] {
            assert_eq!(play(parts).await, (true, String::new()), "{parts:?}");
        }
        for parts in [
            &[(0, "tpe:sudo\ntpe:"), (1, "%ask"), (9, "tpe:root\n")][..],
            &[(0, "tpe:sudo\n[sudo: tpe:%ask"), (1, "] Password: "), (9, "tpe:root\n")],
            &[(0, "tpe:sudo\nLDAP password: "), (9, "tpe:root\n")],
        ] {
            assert_eq!(play(parts).await, (true, "secret\n".to_owned()), "{parts:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_traced_command_is_no_prompt() {
        let command = root_shell_command(&Sudo::Enabled { password: Some(Secret::new("secret")) });
        let trace = format!("+ {command}\n");
        assert_eq!(
            play(&[(0, &trace), (0, "tpe:sudo\n"), (0, &trace), (9, "tpe:root\n")]).await,
            (true, String::new())
        );
    }

    /// Whether the input has ended 30 seconds after the last part, each of which follows a pause of three.
    async fn input_ends_after(parts: &[&str]) -> bool {
        let (mut server, mut stderr) = tokio::io::duplex(1024);
        let (mut stdin, mut input) = tokio::io::duplex(1024);
        let say = async move {
            for part in parts {
                tokio::time::sleep(Duration::from_secs(3)).await;
                server.write_all(part.as_bytes()).await.unwrap();
            }
            let mut received = String::new();
            let has_ended = timeout(Duration::from_secs(30), input.read_to_string(&mut received)).await.is_ok();
            assert!(!has_ended || received == "secret\n");
            has_ended
        };
        let password = Secret::new("secret");
        tokio::join!(become_root(&password, &mut stdin, &mut stderr), say).1
    }

    #[tokio::test(start_paused = true)]
    async fn the_input_stays_open_after_the_unfinished_line_of_a_wrapper() {
        assert!(!input_ends_after(&["tpe:sudo\nChecking", PROMPT, "tpe:root\n"]).await);
        assert!(!input_ends_after(&["tpe:sudo\nChecking", ".", ".", "LDAP password: ", "tpe:root\n"]).await);
        assert!(input_ends_after(&["tpe:sudo\nChecking", PROMPT, "Sorry, try again.\n", PROMPT]).await);
        // The first module has read the password, and the second one asks again.
        assert!(input_ends_after(&["tpe:sudo\nLDAP password: ", PROMPT]).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_wrong_password_is_sent_once() {
        for prompt in [PROMPT, "LDAP password: "] {
            let parts = [(0, "tpe:sudo\n"), (0, prompt), (9, "Sorry, try again.\n"), (0, prompt), (9, "\n")];
            assert_eq!(play(&parts).await, (false, "secret\n".to_owned()), "{prompt}");
        }
    }
}
