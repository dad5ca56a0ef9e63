//! FIDO keys of an agent.
//!
//! Their signatures end in flags and a counter (OpenSSH's `PROTOCOL.u2f`). libssh2 drops both (`agent_sign` in
//! `agent.c`), and the server refuses. So a relay between libssh2 and the agent wraps them into the one string that
//! libssh2 passes on.

use std::io::{self, Read, Write as _};
use std::path::Path;

use ssh_encoding::{Decode as _, Decoder, Encode as _};
use ssh2::{ErrorCode, PublicKey, Session};

use super::codes;
use crate::host::platform::{Socket, intercept_agent};

const AGENT_SIGN_RESPONSE_TYPE: u8 = 14;
/// OpenSSH's limit for a message of an agent, in bytes.
const MAX_AGENT_MESSAGE_BYTES: u64 = 256 * 1024;

pub(super) fn log_in(session: &Session, user: &str, socket: Option<&Path>, key: &PublicKey) -> Result<(), ssh2::Error> {
    let mut agent = session.agent()?;
    let sockets = intercept_agent(socket, |relay| Ok(agent.set_identity_path(relay).and_then(|()| agent.connect())?));
    let (library_socket, agent_socket) = sockets.map_err(|_| {
        ssh2::Error::new(
            ErrorCode::Session(codes::AGENT_PROTOCOL),
            "the provider could not use the security key of your SSH agent. Check that SSH_AUTH_SOCK is a Unix socket and that TMPDIR is writable, on \
             the machine that runs Terraform",
        )
    })?;
    // It ends when libssh2 closes its end.
    std::thread::spawn(move || relay_agent_messages(library_socket, agent_socket));
    agent.list_identities()?;
    agent.userauth(user, key)
}

fn relay_agent_messages(mut library_socket: Socket, mut agent_socket: Socket) -> io::Result<()> {
    loop {
        write_agent_message(&mut agent_socket, &read_agent_message(&mut library_socket)?)?;
        let response = read_agent_message(&mut agent_socket)?;
        write_agent_message(&mut library_socket, &wrap_fido_signature_for_libssh2(&response).unwrap_or(response))?;
    }
}

fn read_agent_message(reader: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    let mut message = Vec::new();
    reader.read_exact(&mut length)?;
    reader.take(MAX_AGENT_MESSAGE_BYTES.min(u32::from_be_bytes(length).into())).read_to_end(&mut message)?;
    Ok(message)
}

fn write_agent_message(socket: &mut Socket, message: &[u8]) -> io::Result<()> {
    socket.write_all(&message.encode_vec().map_err(|_| io::ErrorKind::InvalidData)?)
}

fn wrap_fido_signature_for_libssh2(response: &[u8]) -> Option<Vec<u8>> {
    let mut fields = Decoder::from_bytes(response.strip_prefix(&[AGENT_SIGN_RESPONSE_TYPE])?).ok()?;
    let signature = Vec::<u8>::decode(&mut fields).ok()?;
    let mut parts = Decoder::from_bytes(&signature).ok()?;
    let algorithm = String::decode(&mut parts).ok()?;
    let after_algorithm = &signature[signature.len() - parts.remaining_len()..];
    let wrapped = [algorithm.encode_vec().ok()?, after_algorithm.encode_vec().ok()?].concat();
    Some([vec![AGENT_SIGN_RESPONSE_TYPE], wrapped.encode_vec().ok()?].concat())
}
