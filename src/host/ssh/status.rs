//! Tracks why an SSH connection closed, and how many received bytes were never delivered.
//!
//! libssh2 keeps unrequested packets without a limit. A peer could fill the memory with them, even before it shows a
//! host key. So this module compares the bytes received with the bytes delivered.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::host::platform;

/// The limit on bytes received before the login completes. Handshake and authentication are some 10 kB.
const MAX_BYTES_BEFORE_LOGIN: u64 = 1 << 20;
/// The limit on undelivered bytes after login: SSH's own packets, and up to 2 MiB for each unread channel.
const MAX_UNDELIVERED_BYTES: u64 = 16 << 20;

/// The process's memory is checked each time that the undelivered bytes have grown by this amount. For small packets,
/// libssh2 may need four times as much memory.
const MEMORY_CHECK_INTERVAL_BYTES: u64 = 4 << 20;
/// How much the memory of this process may grow while a server sends more bytes than are delivered.
const MAX_MEMORY_GROWTH_BYTES: u64 = 32 << 20;

/// The shared status of an SSH connection: why it closed, and the byte counts that detect a server that floods it.
#[derive(Debug, Default)]
pub(crate) struct ConnectionStatus {
    close_reason: OnceLock<String>,
    is_aborted_by_provider: AtomicBool,
    /// Whether a new connection would fail in the same way, so that a retry is useless.
    is_permanent_failure: AtomicBool,
    is_logged_in: AtomicBool,
    /// Whether the credential that the login tries is an agent.
    uses_agent: AtomicBool,
    /// Whether the last bytes came from the server, and did not go to it.
    server_spoke_last: AtomicBool,
    /// The bytes received from the server. The count restarts when the login completes.
    received_bytes: AtomicU64,
    /// The bytes of channel data that were delivered to callers.
    delivered_bytes: AtomicU64,
    /// The number of undelivered bytes at which the process's memory is checked next.
    undelivered_bytes_for_next_check: AtomicU64,
    /// The memory of this process at the first check, in bytes.
    process_memory_at_first_check: OnceLock<u64>,
}

impl ConnectionStatus {
    /// Records why the connection closed. Only the first reason is kept.
    pub(crate) fn record_close_reason(&self, reason: impl Into<String>) {
        // A second reason only follows from the first.
        let _ = self.close_reason.set(reason.into());
    }

    /// Why the connection ended; `None` while it lives.
    pub(crate) fn close_reason(&self) -> Option<&str> {
        self.close_reason.get().map(String::as_str)
    }

    /// Marks the connection as aborted by the provider, with this reason. No more data from the server is read.
    pub(crate) fn abort(&self, reason: impl Into<String>) {
        self.record_close_reason(reason);
        self.is_aborted_by_provider.store(true, Ordering::Release);
    }

    /// Records that a new connection would fail in the same way.
    pub(crate) fn mark_permanent_failure(&self) {
        self.is_permanent_failure.store(true, Ordering::Release);
    }

    pub(crate) fn is_permanent_failure(&self) -> bool {
        self.is_permanent_failure.load(Ordering::Acquire)
    }

    /// The reason for which the provider aborted the connection. `None` if it did not.
    pub(crate) fn abort_reason(&self) -> Option<&str> {
        self.close_reason().filter(|_| self.is_aborted_by_provider.load(Ordering::Acquire))
    }

    pub(crate) fn set_uses_agent(&self, uses_agent: bool) {
        self.uses_agent.store(uses_agent, Ordering::Relaxed);
    }

    pub(crate) fn note_sent(&self) {
        self.server_spoke_last.store(false, Ordering::Relaxed);
    }

    /// Whether a stalled login waits for the agent, and not for the server. One call of libssh2 does both.
    pub(crate) fn is_waiting_for_agent(&self) -> bool {
        self.uses_agent.load(Ordering::Relaxed) && self.server_spoke_last.load(Ordering::Relaxed)
    }

    pub(crate) fn mark_logged_in(&self) {
        self.received_bytes.store(0, Ordering::Relaxed);
        self.is_logged_in.store(true, Ordering::Release);
    }

    /// Counts bytes received from the server, and aborts the connection if they exceed a limit.
    pub(crate) fn count_received_or_abort(&self, count: usize) {
        self.server_spoke_last.store(true, Ordering::Relaxed);
        self.count_received_with_memory_probe(count, platform::memory);
    }

    fn count_received_with_memory_probe(&self, count: usize, memory: impl FnOnce() -> Option<u64>) {
        let received_bytes = self.received_bytes.fetch_add(count as u64, Ordering::Relaxed) + count as u64;
        if !self.is_logged_in.load(Ordering::Acquire) {
            if received_bytes > MAX_BYTES_BEFORE_LOGIN {
                let max = MAX_BYTES_BEFORE_LOGIN >> 10;
                self.abort(format!("the server sent more than {max} KiB before the login was complete"));
            }
            return;
        }
        let delivered_bytes = self.delivered_bytes.load(Ordering::Relaxed);
        // For small payloads, SSH's overhead may be as large as the payload.
        let exceeds_byte_limit = received_bytes.saturating_sub(2 * delivered_bytes) > MAX_UNDELIVERED_BYTES;
        if exceeds_byte_limit
            || self.exceeds_memory_growth_limit(received_bytes.saturating_sub(delivered_bytes), memory)
        {
            let max = MAX_UNDELIVERED_BYTES >> 20;
            self.abort(format!("the server sent more than {max} MiB that the provider had not requested"));
        }
    }

    /// Whether the process's memory has grown too much while undelivered bytes piled up. This detects unrequested
    /// packets that hide in a long transfer. `undelivered_bytes` is the number of undelivered bytes.
    fn exceeds_memory_growth_limit(&self, undelivered_bytes: u64, memory: impl FnOnce() -> Option<u64>) -> bool {
        let threshold = self.undelivered_bytes_for_next_check.load(Ordering::Relaxed).max(MEMORY_CHECK_INTERVAL_BYTES);
        if undelivered_bytes <= threshold {
            return false;
        }
        self.undelivered_bytes_for_next_check.store(undelivered_bytes + MEMORY_CHECK_INTERVAL_BYTES, Ordering::Relaxed);
        let Some(memory) = memory() else { return false };
        // The first check sets the baseline for the later ones.
        let baseline = self.process_memory_at_first_check.get_or_init(|| memory);
        memory > baseline + MAX_MEMORY_GROWTH_BYTES
    }

    /// Counts bytes of channel data that were delivered to callers.
    pub(crate) fn count_delivered_bytes(&self, count: usize) {
        self.delivered_bytes.fetch_add(count as u64, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unrequested_data_ends_the_connection() {
        let status = ConnectionStatus::default();
        status.count_received_or_abort(1 << 20);
        assert_eq!(status.close_reason(), None);
        status.mark_logged_in();
        for _ in 0..16_000 {
            status.count_received_with_memory_probe(16 << 16, || Some(0));
            status.count_delivered_bytes(15 << 16);
        }
        assert_eq!(status.close_reason(), None, "a long snapshot");
        let other = ConnectionStatus::default();
        other.mark_logged_in();
        other.count_received_or_abort(17 << 20);
        assert!(other.abort_reason().is_some_and(|why| why.contains("16 MiB")));
        // As much junk as data: small packets look the same, but leave no memory filled.
        let mixed = ConnectionStatus::default();
        let some = MEMORY_CHECK_INTERVAL_BYTES + 1;
        let before = 50 << 20;
        assert!(!mixed.exceeds_memory_growth_limit(some - 1, || panic!("it is not looked at")));
        assert!(!mixed.exceeds_memory_growth_limit(some, || Some(before)));
        assert!(!mixed.exceeds_memory_growth_limit(some + 1, || panic!("it was just looked at")));
        assert!(!mixed.exceeds_memory_growth_limit(2 * some, || Some(before + MAX_MEMORY_GROWTH_BYTES)));
        assert!(mixed.exceeds_memory_growth_limit(3 * some, || Some(before + MAX_MEMORY_GROWTH_BYTES + 1)));
        let early = ConnectionStatus::default();
        early.count_received_or_abort((1 << 20) + 1);
        assert!(early.abort_reason().is_some_and(|why| why.contains("before the login")));
        let closed = ConnectionStatus::default();
        closed.record_close_reason("the server closed the connection");
        closed.abort("too much");
        assert_eq!(closed.close_reason(), Some("the server closed the connection"));
    }
}
