//! A relay between libssh2 and an agent, for two things that libssh2 can't do.
//!
//! It refuses a list of keys above 8 KiB (libssh2/libssh2#2737), so the relay lists one key at a time. And it drops the
//! flags and the counter at the end of a FIDO key's signature (OpenSSH's `PROTOCOL.u2f`), so the relay wraps them into
//! the one string that libssh2 passes on.

use std::io::{self, Read, Write as _};
use std::path::Path;

use ssh_encoding::{Decode as _, Decoder, Encode as _};
use ssh2::{Agent, ErrorCode, PublicKey, Session};

use super::codes;
use crate::host::login::known_hosts::HostKey;
use crate::host::platform::{Socket, intercept_agent};

const AGENT_KEY_LIST_TYPE: u8 = 12;
const AGENT_SIGN_RESPONSE_TYPE: u8 = 14;
/// OpenSSH's limit for a message of an agent, in bytes.
const MAX_AGENT_MESSAGE_BYTES: u64 = 256 * 1024;
/// libssh2's limit.
const MAX_AGENT_KEYS: usize = 1024;

pub(super) fn is_fido_key(key: &PublicKey) -> bool {
    HostKey::from_wire_format(key.blob()).is_some_and(|key| key.is_fido_key())
}

pub(super) fn list_keys(session: &Session, socket: Option<&Path>) -> Result<Vec<PublicKey>, ssh2::Error> {
    let mut positions = 0..;
    let mut agent = connect(session, socket, move |response| {
        let next = positions.next()?;
        list_with_one_key(response, |position, _| position == next)
    })?;
    let mut keys = Vec::new();
    while keys.len() < MAX_AGENT_KEYS {
        agent.list_identities()?;
        let Some(key) = agent.identities()?.pop() else { break };
        keys.push(key);
    }
    Ok(keys)
}

pub(super) fn log_in(session: &Session, user: &str, socket: Option<&Path>, key: &PublicKey) -> Result<(), ssh2::Error> {
    let (blob, is_fido) = (key.blob().to_vec(), is_fido_key(key));
    let mut agent = connect(session, socket, move |response| {
        list_with_one_key(response, |_, listed| listed == blob)
            .or_else(|| wrap_fido_signature_for_libssh2(response).filter(|_| is_fido))
    })?;
    agent.list_identities()?;
    agent.userauth(user, key)
}

/// Connects libssh2 to the agent. `rewrite` returns what libssh2 gets in place of a response, if that differs.
fn connect(
    session: &Session,
    socket: Option<&Path>,
    mut rewrite: impl FnMut(&[u8]) -> Option<Vec<u8>> + Send + 'static,
) -> Result<Agent, ssh2::Error> {
    let mut agent = session.agent()?;
    let sockets = intercept_agent(socket, |relay| Ok(agent.set_identity_path(relay).and_then(|()| agent.connect())?));
    let (mut library_socket, mut agent_socket) = sockets.map_err(|_| {
        ssh2::Error::new(
            ErrorCode::Session(codes::AGENT_PROTOCOL),
            "the provider could not use the security key of your SSH agent, or its long list of keys. Check that SSH_AUTH_SOCK is a Unix socket and \
             that TMPDIR is writable, on the machine that runs Terraform",
        )
    })?;
    // It ends when libssh2 closes its end.
    std::thread::spawn(move || -> io::Result<()> {
        loop {
            write_agent_message(&mut agent_socket, &read_agent_message(&mut library_socket)?)?;
            let response = read_agent_message(&mut agent_socket)?;
            write_agent_message(&mut library_socket, &rewrite(&response).unwrap_or(response))?;
        }
    });
    Ok(agent)
}

/// Shortens a list of keys to the first whose position and bytes are wanted. `None` for any other response.
fn list_with_one_key(response: &[u8], is_wanted: impl Fn(usize, &[u8]) -> bool) -> Option<Vec<u8>> {
    let mut fields = Decoder::from_bytes(response.strip_prefix(&[AGENT_KEY_LIST_TYPE])?).ok()?;
    let list = |count: u32, entry: &[u8]| [&[AGENT_KEY_LIST_TYPE][..], &count.to_be_bytes(), entry].concat();
    for position in 0..usize::try_from(u32::decode(&mut fields).ok()?).ok()? {
        let (key, comment) = (Vec::<u8>::decode(&mut fields).ok()?, Vec::<u8>::decode(&mut fields).ok()?);
        if is_wanted(position, &key) {
            return Some(list(1, &[key.encode_vec().ok()?, comment.encode_vec().ok()?].concat()));
        }
    }
    Some(list(0, &[]))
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
