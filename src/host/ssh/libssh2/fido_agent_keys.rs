//! FIDO keys of an agent.
//!
//! Their signatures end in flags and a counter (OpenSSH's `PROTOCOL.u2f`). libssh2 drops both (`agent_sign` in
//! `agent.c`), and the server refuses. So a relay between libssh2 and the agent wraps them into the one string that
//! libssh2 passes on.

use std::io::{self, Read, Write as _};
use std::path::Path;

use ssh2::{ErrorCode, PublicKey, Session};

use crate::host::login_identity::read_ssh_string;
use crate::host::platform::{Socket, intercept_agent};

const AGENT_SIGN_RESPONSE_TYPE: u8 = 14;
/// OpenSSH's limit for a message of an agent, in bytes.
const MAX_AGENT_MESSAGE_BYTES: u64 = 256 * 1024;
/// The libssh2 error code `LIBSSH2_ERROR_AGENT_PROTOCOL`.
const AGENT_PROTOCOL_ERROR: i32 = -42;

pub(super) fn log_in(session: &Session, user: &str, socket: Option<&Path>, key: &PublicKey) -> Result<(), ssh2::Error> {
    let mut agent = session.agent()?;
    let ends = intercept_agent(socket, |relay| {
        Ok(agent.set_identity_path(relay).and_then(|()| agent.connect())?)
    });
    let (near, far) = ends.map_err(|_| {
        ssh2::Error::new(
            ErrorCode::Session(AGENT_PROTOCOL_ERROR),
            "the provider could not use the security key of your SSH agent. Check that SSH_AUTH_SOCK is a Unix socket and that TMPDIR is writable, on \
             the machine that runs Terraform",
        )
    })?;
    // It ends when libssh2 closes its end.
    std::thread::spawn(move || relay_agent_messages(near, far));
    agent.list_identities()?;
    agent.userauth(user, key)
}

fn relay_agent_messages(mut near: Socket, mut far: Socket) -> io::Result<()> {
    loop {
        far.write_all(&encode_ssh_string(&read_agent_message(&mut near)?))?;
        let answer = read_agent_message(&mut far)?;
        near.write_all(&encode_ssh_string(
            &wrap_fido_signature_for_libssh2(&answer).unwrap_or(answer),
        ))?;
    }
}

fn read_agent_message(from: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    let mut message = Vec::new();
    from.read_exact(&mut length)?;
    from.take(MAX_AGENT_MESSAGE_BYTES.min(u32::from_be_bytes(length).into()))
        .read_to_end(&mut message)?;
    Ok(message)
}

fn encode_ssh_string(bytes: &[u8]) -> Vec<u8> {
    [&u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_be_bytes(), bytes].concat()
}

fn wrap_fido_signature_for_libssh2(answer: &[u8]) -> Option<Vec<u8>> {
    let mut signature = read_ssh_string(&mut answer.strip_prefix(&[AGENT_SIGN_RESPONSE_TYPE])?)?;
    let algorithm = read_ssh_string(&mut signature)?;
    Some(
        [
            vec![AGENT_SIGN_RESPONSE_TYPE],
            encode_ssh_string(&[encode_ssh_string(algorithm), encode_ssh_string(signature)].concat()),
        ]
        .concat(),
    )
}
