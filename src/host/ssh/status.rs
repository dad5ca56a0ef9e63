//! How a connection ended, and how many received bytes were never delivered.
//!
//! libssh2 keeps unrequested packets without a limit. A peer could fill the memory with them, even before it shows a host key. So this module
//! compares the bytes received with the bytes delivered.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::host::platform;

/// The limit on bytes received before the login completes. Handshake and authentication are some 10 kB.
const MAX_BYTES_BEFORE_LOGIN: u64 = 1 << 20;
/// The limit on undelivered bytes after login: SSH's own packets, and up to 2 MiB for each unread channel.
const MAX_UNDELIVERED_BYTES: u64 = 16 << 20;

/// After so many bytes too many the memory is looked at, and again after as many more. libssh2 may need four times as much for small packets.
const MEMORY_CHECK_INTERVAL_BYTES: u64 = 4 << 20;
/// How much more memory this process may take while a server sends more than is handed on, in bytes.
const MAX_MEMORY_GROWTH_BYTES: u64 = 32 << 20;

/// How a connection ended, if it did.
#[derive(Debug, Default)]
pub(crate) struct ConnectionStatus {
    close_reason: OnceLock<String>,
    is_aborted: AtomicBool,
    /// Another connection would end in the same way.
    is_permanent_failure: AtomicBool,
    is_logged_in: AtomicBool,
    /// Bytes that came from the peer, since the login once that is through.
    received_bytes: AtomicU64,
    /// Bytes of channels that were handed on.
    delivered_bytes: AtomicU64,
    /// At how many bytes too many the memory is looked at next.
    next_memory_check_at_bytes: AtomicU64,
    /// The memory of this process at the first look.
    baseline_memory: OnceLock<u64>,
}

impl ConnectionStatus {
    /// Keeps the first reason that is given.
    pub(crate) fn record_close_reason(&self, reason: impl Into<String>) {
        // A second reason only follows from the first.
        let _ = self.close_reason.set(reason.into());
    }

    /// Why the connection ended; `None` while it lives.
    pub(crate) fn close_reason(&self) -> Option<&str> {
        self.close_reason.get().map(String::as_str)
    }

    /// Seals it, because the peer is not to be listened to any longer.
    pub(crate) fn abort(&self, reason: impl Into<String>) {
        self.record_close_reason(reason);
        self.is_aborted.store(true, Ordering::Release);
    }

    /// Notes that another connection would end in the same way.
    pub(crate) fn mark_permanent_failure(&self) {
        self.is_permanent_failure.store(true, Ordering::Release);
    }

    pub(crate) fn is_permanent_failure(&self) -> bool {
        self.is_permanent_failure.load(Ordering::Acquire)
    }

    /// Whether we ended it, and why.
    pub(crate) fn abort_reason(&self) -> Option<&str> {
        self.close_reason().filter(|_| self.is_aborted.load(Ordering::Acquire))
    }

    pub(crate) fn mark_logged_in(&self) {
        self.received_bytes.store(0, Ordering::Relaxed);
        self.is_logged_in.store(true, Ordering::Release);
    }

    /// So many bytes came from the peer. Ends the connection if they are too many.
    pub(crate) fn record_received(&self, count: usize) {
        self.record_received_with_memory(count, platform::memory);
    }

    fn record_received_with_memory(&self, count: usize, memory: impl FnOnce() -> Option<u64>) {
        let came = self.received_bytes.fetch_add(count as u64, Ordering::Relaxed) + count as u64;
        if !self.is_logged_in.load(Ordering::Acquire) {
            if came > MAX_BYTES_BEFORE_LOGIN {
                let most = MAX_BYTES_BEFORE_LOGIN >> 10;
                self.abort(format!(
                    "the server sent more than {most} KiB before the login was complete"
                ));
            }
            return;
        }
        let handed_on = self.delivered_bytes.load(Ordering::Relaxed);
        // A packet of SSH's may be as long again as what it carries, where that is little.
        let surely = came.saturating_sub(2 * handed_on) > MAX_UNDELIVERED_BYTES;
        if surely || self.exceeds_memory_growth_limit(came.saturating_sub(handed_on), memory) {
            let most = MAX_UNDELIVERED_BYTES >> 20;
            self.abort(format!(
                "the server sent more than {most} MiB that the provider had not requested"
            ));
        }
    }

    /// Whether what may be packets that nothing asks for has filled the memory of this process. In a long transfer they could hide among the others.
    fn exceeds_memory_growth_limit(&self, more: u64, memory: impl FnOnce() -> Option<u64>) -> bool {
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
        let before = self.baseline_memory.get_or_init(|| memory);
        memory > before + MAX_MEMORY_GROWTH_BYTES
    }

    /// So many bytes of channels were handed on.
    pub(crate) fn record_delivered(&self, count: usize) {
        self.delivered_bytes.fetch_add(count as u64, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unrequested_data_ends_the_connection() {
        let fate = ConnectionStatus::default();
        fate.record_received(1 << 20);
        assert_eq!(fate.close_reason(), None);
        fate.mark_logged_in();
        for _ in 0..16_000 {
            fate.record_received_with_memory(16 << 16, || Some(0));
            fate.record_delivered(15 << 16);
        }
        assert_eq!(fate.close_reason(), None, "a long snapshot");
        let other = ConnectionStatus::default();
        other.mark_logged_in();
        other.record_received(17 << 20);
        assert!(other.abort_reason().is_some_and(|why| why.contains("16 MiB")));
        // As much junk as data: small packets look the same, but leave no memory filled.
        let mixed = ConnectionStatus::default();
        let (some, before) = (MEMORY_CHECK_INTERVAL_BYTES + 1, 50 << 20);
        assert!(!mixed.exceeds_memory_growth_limit(some - 1, || panic!("it is not looked at")));
        assert!(!mixed.exceeds_memory_growth_limit(some, || Some(before)));
        assert!(!mixed.exceeds_memory_growth_limit(some + 1, || panic!("it was just looked at")));
        assert!(!mixed.exceeds_memory_growth_limit(2 * some, || Some(before + MAX_MEMORY_GROWTH_BYTES)));
        assert!(mixed.exceeds_memory_growth_limit(3 * some, || Some(before + MAX_MEMORY_GROWTH_BYTES + 1)));
        let early = ConnectionStatus::default();
        early.record_received((1 << 20) + 1);
        assert!(early.abort_reason().is_some_and(|why| why.contains("before the login")));
        let closed = ConnectionStatus::default();
        closed.record_close_reason("the server closed the connection");
        closed.abort("too much");
        assert_eq!(closed.close_reason(), Some("the server closed the connection"));
    }
}
