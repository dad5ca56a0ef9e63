//! Gives sudo its password, but only when it asks for one.
//!
//! If sudo doesn't ask, as with `NOPASSWD` or a timestamp, its command would get the password as input, and `log_input`
//! would record it. So nothing is sent until standard error shows either sudo's prompt or the root shell's mark.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;

use crate::host::secret::Secret;

/// The line before sudo starts. What precedes it comes from the user's login scripts.
pub(super) const START_MARK: &str = "tpe:sudo";
pub(super) const PROMPT: &str = "tpe:ask";
/// The line with which the root shell asks for frames.
pub(super) const ROOT_MARK: &str = "tpe:root";

/// Without sudo's `passprompt_override`, a PAM module shows its own prompt. That is an unfinished line which nothing
/// follows for so long.
const OTHER_PROMPT_DELAY: Duration = Duration::from_secs(2);
const MAX_BYTES: usize = 1 << 20;

pub(super) enum Outcome {
    Root,
    /// The shell has ended, with this standard error.
    Ended(String),
}

/// Answers sudo's first prompt, and waits for the root shell. A second prompt ends the input, so that a wrong password
/// counts once.
pub(super) async fn become_root(
    password: &Secret,
    stdin: &mut (impl AsyncWrite + Unpin),
    stderr: &mut (impl AsyncRead + Unpin),
) -> io::Result<Outcome> {
    let mut said = Vec::new();
    let mut answers = 0;
    let mut other_prompts = 0;
    let mut length_at_last_answer = 0;
    loop {
        let text = String::from_utf8_lossy(&said);
        if text.contains(&format!("{ROOT_MARK}\n")) {
            return Ok(Outcome::Root);
        }
        let from_sudo = text.split_once(START_MARK).map_or("", |(_, rest)| rest);
        let own_prompts = from_sudo.matches(PROMPT).count();
        let may_be_other_prompt = own_prompts == 0
            && !from_sudo.is_empty()
            && !from_sudo.ends_with('\n')
            && said.len() > length_at_last_answer;
        if own_prompts + other_prompts > answers {
            answers += 1;
            length_at_last_answer = said.len();
            let line = format!("{}\n", password.expose().lines().next().unwrap_or_default());
            // If the shell has ended, the rest of its standard error says why.
            let _ = if answers == 1 { stdin.write_all(line.as_bytes()).await } else { stdin.shutdown().await };
            continue;
        }

        let has_room = said.len() < MAX_BYTES;
        let read = stderr.read_buf(&mut said);
        let count = if may_be_other_prompt { timeout(OTHER_PROMPT_DELAY, read).await.ok() } else { Some(read.await) };
        match count.transpose()? {
            None => other_prompts += 1,
            Some(0) => {
                let text = String::from_utf8_lossy(&said).replace(&format!("{START_MARK}\n"), "");
                return Ok(Outcome::Ended(text.replace(PROMPT, "")));
            }
            Some(_) if !has_room => return Err(io::Error::other("the server sent too much before sudo was done")),
            Some(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
            &[(0, "tpe:sudo\ntpe:"), (1, "ask"), (9, "tpe:root\n")][..],
            &[(0, "tpe:sudo\n[sudo: tpe:ask"), (1, "] Password: "), (9, "tpe:root\n")],
            &[(0, "tpe:sudo\nLDAP password: "), (9, "tpe:root\n")],
        ] {
            assert_eq!(play(parts).await, (true, "secret\n".to_owned()), "{parts:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_wrong_password_is_sent_once() {
        for prompt in [PROMPT, "LDAP password: "] {
            let parts = [(0, "tpe:sudo\n"), (0, prompt), (9, "Sorry, try again.\n"), (0, prompt), (9, "\n")];
            assert_eq!(play(&parts).await, (false, "secret\n".to_owned()), "{prompt}");
        }
    }
}
