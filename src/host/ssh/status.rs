//! How a connection ended, and how many received bytes were never delivered.
//!
//! libssh2 keeps unrequested packets without a limit. A peer could fill the memory with them, even before it shows a host key. So this module
//! compares the bytes received with the bytes delivered.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::host::platform;

/// The limit on bytes received before the login completes. Handshake and authentication are some 10 kB.
const MOST_BEFORE_LOGIN: u64 = 1 << 20;
/// The limit on undelivered bytes after login: SSH's own packets, and up to 2 MiB for each unread channel.
const MOST_UNASKED: u64 = 16 << 20;

/// After so many bytes too many the memory is looked at, and again after as many more. libssh2 may need four times as much for small packets.
const MEMORY_CHECK_INTERVAL_BYTES: u64 = 4 << 20;
/// How much more memory this process may take while a server sends more than is handed on, in bytes.
const MOST_GROWTH: u64 = 32 << 20;

/// How a connection ended, if it did.
#[derive(Debug, Default)]
pub(crate) struct ConnectionStatus {
    reason: OnceLock<String>,
    ended: AtomicBool,
    /// Another connection would end in the same way.
    is_final: AtomicBool,
    logged_in: AtomicBool,
    /// Bytes that came from the peer, since the login once that is through.
    came: AtomicU64,
    /// Bytes of channels that were handed on.
    handed_on: AtomicU64,
    /// At how many bytes too many the memory is looked at next.
    next_memory_check_at_bytes: AtomicU64,
    /// The memory of this process at the first look.
    memory: OnceLock<u64>,
}

impl ConnectionStatus {
    /// Keeps the first reason that is given.
    pub(crate) fn seal(&self, reason: impl Into<String>) {
        // A second reason only follows from the first.
        let _ = self.reason.set(reason.into());
    }

    /// Why the connection ended; `None` while it lives.
    pub(crate) fn reason(&self) -> Option<&str> {
        self.reason.get().map(String::as_str)
    }

    /// Seals it, because the peer is not to be listened to any longer.
    pub(crate) fn end(&self, reason: impl Into<String>) {
        self.seal(reason);
        self.ended.store(true, Ordering::Release);
    }

    /// Notes that another connection would end in the same way.
    pub(crate) fn note_final(&self) {
        self.is_final.store(true, Ordering::Release);
    }

    pub(crate) fn is_final(&self) -> bool {
        self.is_final.load(Ordering::Acquire)
    }

    /// Whether we ended it, and why.
    pub(crate) fn ended(&self) -> Option<&str> {
        self.reason().filter(|_| self.ended.load(Ordering::Acquire))
    }

    pub(crate) fn logged_in(&self) {
        self.came.store(0, Ordering::Relaxed);
        self.logged_in.store(true, Ordering::Release);
    }

    /// So many bytes came from the peer. Ends the connection if they are too many.
    pub(crate) fn came(&self, count: usize) {
        self.came_with(count, platform::memory);
    }

    fn came_with(&self, count: usize, memory: impl FnOnce() -> Option<u64>) {
        let came = self.came.fetch_add(count as u64, Ordering::Relaxed) + count as u64;
        if !self.logged_in.load(Ordering::Acquire) {
            if came > MOST_BEFORE_LOGIN {
                let most = MOST_BEFORE_LOGIN >> 10;
                self.end(format!(
                    "the server sent more than {most} KiB before the login was complete"
                ));
            }
            return;
        }
        let handed_on = self.handed_on.load(Ordering::Relaxed);
        // A packet of SSH's may be as long again as what it carries, where that is little.
        let surely = came.saturating_sub(2 * handed_on) > MOST_UNASKED;
        if surely || self.fills_memory(came.saturating_sub(handed_on), memory) {
            let most = MOST_UNASKED >> 20;
            self.end(format!(
                "the server sent more than {most} MiB that the provider had not requested"
            ));
        }
    }

    /// Whether what may be packets that nothing asks for has filled the memory of this process. In a long transfer they could hide among the others.
    fn fills_memory(&self, more: u64, memory: impl FnOnce() -> Option<u64>) -> bool {
        let look_at = self
            .next_memory_check_at_bytes
            .load(Ordering::Relaxed)
            .max(MEMORY_CHECK_INTERVAL_BYTES);
        if more <= look_at {
            return false;
        }
        self.next_memory_check_at_bytes
            .store(more + MEMORY_CHECK_INTERVAL_BYTES, Ordering::Relaxed);
        let Some(memory) = memory() else { return false };
        // The first look is what the later ones are compared with.
        let before = self.memory.get_or_init(|| memory);
        memory > before + MOST_GROWTH
    }

    /// So many bytes of channels were handed on.
    pub(crate) fn handed_on(&self, count: usize) {
        self.handed_on.fetch_add(count as u64, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unrequested_data_ends_the_connection() {
        let fate = ConnectionStatus::default();
        fate.came(1 << 20);
        assert_eq!(fate.reason(), None);
        fate.logged_in();
        for _ in 0..16_000 {
            fate.came_with(16 << 16, || Some(0));
            fate.handed_on(15 << 16);
        }
        assert_eq!(fate.reason(), None, "a long snapshot");
        let other = ConnectionStatus::default();
        other.logged_in();
        other.came(17 << 20);
        assert!(other.ended().is_some_and(|why| why.contains("16 MiB")));
        // As much junk as data: small packets look the same, but leave no memory filled.
        let mixed = ConnectionStatus::default();
        let (some, before) = (MEMORY_CHECK_INTERVAL_BYTES + 1, 50 << 20);
        assert!(!mixed.fills_memory(some - 1, || panic!("it is not looked at")));
        assert!(!mixed.fills_memory(some, || Some(before)));
        assert!(!mixed.fills_memory(some + 1, || panic!("it was just looked at")));
        assert!(!mixed.fills_memory(2 * some, || Some(before + MOST_GROWTH)));
        assert!(mixed.fills_memory(3 * some, || Some(before + MOST_GROWTH + 1)));
        let early = ConnectionStatus::default();
        early.came((1 << 20) + 1);
        assert!(early.ended().is_some_and(|why| why.contains("before the login")));
        let closed = ConnectionStatus::default();
        closed.seal("the server closed the connection");
        closed.end("too much");
        assert_eq!(closed.reason(), Some("the server closed the connection"));
    }
}
