//! libssh2's error codes: `LIBSSH2_ERROR_*` in `libssh2.h`.

pub(super) const SOCKET_NONE: i32 = -1;
pub(super) const INVALID_MAC: i32 = -4;
/// The handshake found no common algorithm, or ended before the algorithms were compared.
pub(super) const KEX_FAILURE: i32 = -5;
pub(super) const SOCKET_SEND: i32 = -7;
pub(super) const TIMEOUT: i32 = -9;
pub(super) const DECRYPT: i32 = -12;
pub(super) const SOCKET_DISCONNECT: i32 = -13;
pub(super) const PROTO: i32 = -14;
pub(super) const FILE: i32 = -16;
/// The server refused a credential. The session is still usable.
pub(super) const AUTHENTICATION_FAILED: i32 = -18;
pub(super) const PUBLICKEY_UNVERIFIED: i32 = -19;
pub(super) const SOCKET_TIMEOUT: i32 = -30;
pub(super) const EAGAIN: i32 = -37;
pub(super) const AGENT_PROTOCOL: i32 = -42;
pub(super) const SOCKET_RECV: i32 = -43;
pub(super) const KEYFILE_AUTH_FAILED: i32 = -48;
