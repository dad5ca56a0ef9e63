//! The I/O thread that owns an SSH session and moves the bytes of all its channels.
//!
//! Two rules of libssh2 shape it. A write that sent half a packet must be repeated before anything else is written, so
//! nothing is written unless the socket has space for a whole packet ([`SessionSocket`]). And libssh2 reads incoming
//! packets only during an operation on a channel, so a spare channel is kept while there is no other.

use std::collections::VecDeque;
use std::io::Read as _;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, TryRecvError};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec};

use super::channel_pump::{ChannelPump, FatalSessionError, is_fatal_for_session, would_block};
use crate::host::platform::Socket;
use crate::host::ssh::{ChannelDestination, ConnectionStatus, IoThreadContext, OpenChannelRequest, SessionSocket};

pub(super) struct SessionLoop {
    session: ssh2::Session,
    session_socket: SessionSocket,
    channel_requests: Receiver<OpenChannelRequest>,
    wakeup_socket: Socket,
    status: Arc<ConnectionStatus>,
    pending_requests: VecDeque<OpenChannelRequest>,
    pumps: Vec<ChannelPump>,
    spare_channel: SpareChannel,
    keep_alive_interval: Duration,
    last_received_at: Instant,
    next_keep_alive: Instant,
}

/// A session channel that is opened in advance. It saves the first command a round trip, and lets libssh2 read packets
/// while there is no other channel.
enum SpareChannel {
    None,
    Opening,
    Ready(ssh2::Channel),
    Refused,
}

/// The result of one pass over all channels.
#[derive(Default)]
struct ChannelPassResult {
    made_progress: bool,
    send_buffer_is_full: bool,
}

impl SessionLoop {
    pub(super) fn new(session: ssh2::Session, channels: IoThreadContext) -> Self {
        let IoThreadContext {
            session_socket,
            channel_requests,
            wakeup_socket,
            keep_alive_interval: keep_alive,
            status,
            opens_spare_channel,
        } = channels;
        session.set_blocking(false);
        // libssh2 counts in whole seconds, and takes none for never.
        let keep_alive = round_up_to_seconds(keep_alive);
        session.set_keepalive(true, u32::try_from(keep_alive.as_secs()).unwrap_or(u32::MAX));
        let now = Instant::now();
        Self {
            session,
            session_socket,
            channel_requests,
            wakeup_socket,
            status,
            pending_requests: VecDeque::new(),
            pumps: Vec::new(),
            spare_channel: if opens_spare_channel {
                SpareChannel::Opening
            } else {
                SpareChannel::None
            },
            keep_alive_interval: keep_alive,
            last_received_at: now,
            next_keep_alive: now + keep_alive,
        }
    }

    /// Serves the session until its last handle is dropped or the connection ends. All local sockets are closed then.
    pub(super) fn run(mut self) {
        let reason = match self.loop_until_closed() {
            Ok(()) => "closed".to_owned(),
            Err(FatalSessionError(reason)) => reason,
        };
        tracing::debug!(reason, "SSH connection ended");
        self.status.record_close_reason(reason);
        for command in self.pending_requests.drain(..).chain(self.channel_requests.try_iter()) {
            let _ = command
                .open_result_sender
                .send(Err(self.status.close_reason().unwrap_or_default().to_owned()));
        }
        // A courtesy; the peer notices the end of the connection anyway.
        let _ = self.session.disconnect(None, "done", None);
    }

    fn loop_until_closed(&mut self) -> Result<(), FatalSessionError> {
        loop {
            match self.channel_requests.try_recv() {
                Ok(command) => {
                    self.pending_requests.push_back(command);
                    continue;
                }
                Err(TryRecvError::Empty) => {}
                // Channels that are still in use (a bastion's tunnel) keep the connection open.
                Err(TryRecvError::Disconnected) if self.pumps.is_empty() && self.pending_requests.is_empty() => {
                    return Ok(());
                }
                Err(TryRecvError::Disconnected) => {}
            }
            if let Some(reason) = self.status.abort_reason() {
                return Err(FatalSessionError(reason.to_owned()));
            }
            let round = self.pump_all_channels()?;
            self.send_keep_alive()?;
            if !round.made_progress {
                self.wait_for_events(round.send_buffer_is_full)?;
            }
        }
    }

    fn pump_all_channels(&mut self) -> Result<ChannelPassResult, FatalSessionError> {
        let mut round = ChannelPassResult::default();
        self.open_pending_channels(&mut round)?;
        let session = &self.session;
        let session_socket = &self.session_socket;
        let mut finished = Vec::new();
        for (index, lane) in self.pumps.iter_mut().enumerate() {
            let progress = lane.copy_both_ways_once(session, &mut || session_socket.can_send_whole_packet())?;
            self.status.count_delivered_bytes(progress.delivered_bytes);
            round.made_progress |= progress.made_progress;
            round.send_buffer_is_full |= progress.send_buffer_is_full;
            if progress.channel_is_closed {
                finished.push(index);
            }
        }
        for index in finished.into_iter().rev() {
            self.pumps.swap_remove(index);
        }
        if self.pumps.is_empty()
            && let SpareChannel::Ready(channel) = &mut self.spare_channel
        {
            let mut nothing = [0; 1];
            match channel.read(&mut nothing) {
                Ok(0) => self.spare_channel = SpareChannel::Refused,
                Ok(_) => {}
                Err(error)
                    if matches!(
                        error.kind(),
                        std::io::ErrorKind::WouldBlock | std::io::ErrorKind::Interrupted
                    ) => {}
                Err(error) => return Err(FatalSessionError(error.to_string())),
            }
        }
        Ok(round)
    }

    /// Opens the spare channel and the requested channels, in order. libssh2 opens one channel at a time, so each must
    /// complete before the next begins.
    fn open_pending_channels(&mut self, round: &mut ChannelPassResult) -> Result<(), FatalSessionError> {
        if matches!(self.spare_channel, SpareChannel::Opening) {
            match self.session.channel_session() {
                Ok(channel) => self.spare_channel = SpareChannel::Ready(channel),
                Err(error) if would_block(&error) => {
                    round.send_buffer_is_full |= self.is_blocked_on_write();
                    return Ok(());
                }
                Err(error) if is_fatal_for_session(&error) => {
                    return Err(FatalSessionError(error.message().to_owned()));
                }
                Err(_) => self.spare_channel = SpareChannel::Refused,
            }
            round.made_progress = true;
        }
        while let Some(command) = self.pending_requests.front() {
            // Commands also start one at a time: libssh2 loses a channel's response if it reads another channel's
            // first.
            if matches!(command.destination, ChannelDestination::Command(_))
                && self.pumps.iter().any(ChannelPump::command_is_starting)
            {
                return Ok(());
            }
            let channel = match &command.destination {
                ChannelDestination::Command(_) => {
                    match std::mem::replace(&mut self.spare_channel, SpareChannel::None) {
                        SpareChannel::Ready(channel) => Ok(channel),
                        other => {
                            self.spare_channel = other;
                            self.session.channel_session()
                        }
                    }
                }
                ChannelDestination::Tcp { host, port } => self.session.channel_direct_tcpip(host, *port, None),
            };
            if let Err(error) = &channel {
                if would_block(error) {
                    round.send_buffer_is_full |= self.is_blocked_on_write();
                    return Ok(());
                }
                if is_fatal_for_session(error) {
                    return Err(FatalSessionError(error.message().to_owned()));
                }
            }
            round.made_progress = true;
            let Some(command) = self.pending_requests.pop_front() else {
                break;
            };
            match channel {
                Ok(channel) => {
                    let starting = match command.destination {
                        ChannelDestination::Command(text) => Some(text),
                        ChannelDestination::Tcp { .. } => None,
                    };
                    let local = command.local_socket;
                    let local_stderr = command.local_stderr_socket;
                    self.pumps.push(ChannelPump::new(
                        channel,
                        starting,
                        local,
                        local_stderr,
                        command.open_result_sender,
                    ));
                }
                Err(error) => {
                    let _ = command.open_result_sender.send(Err(error.message().to_owned()));
                }
            }
        }
        Ok(())
    }

    fn is_blocked_on_write(&self) -> bool {
        matches!(
            self.session.block_directions(),
            ssh2::BlockDirections::Outbound | ssh2::BlockDirections::Both
        )
    }

    fn send_keep_alive(&mut self) -> Result<(), FatalSessionError> {
        if self.keep_alive_interval.is_zero() {
            return Ok(());
        }
        let now = Instant::now();
        let time_limit = self.keep_alive_interval.saturating_mul(3);
        if now.duration_since(self.last_received_at) > time_limit {
            return Err(FatalSessionError(format!(
                "the server sent nothing for {} s, not even answers to keep-alives",
                time_limit.as_secs()
            )));
        }
        if now >= self.next_keep_alive && self.session_socket.can_send_whole_packet() {
            let seconds = self
                .session
                .keepalive_send()
                .map_err(|error| FatalSessionError(error.message().to_owned()))?;
            self.next_keep_alive = now + Duration::from_secs(u64::from(seconds.max(1)));
        }
        Ok(())
    }

    /// Waits for the server, a local socket, a channel request or the next keep-alive.
    fn wait_for_events(&mut self, outbound_full: bool) -> Result<(), FatalSessionError> {
        let opening = !self.pending_requests.is_empty() || matches!(self.spare_channel, SpareChannel::Opening);
        let idle = self.pumps.is_empty();
        let listens = opening
            || self.pumps.iter().any(ChannelPump::wants_incoming_data)
            || (idle && !matches!(self.spare_channel, SpareChannel::Refused));
        let mut flags = PollFlags::empty();
        flags.set(PollFlags::IN, listens);
        flags.set(PollFlags::OUT, outbound_full);
        let mut polled = vec![
            PollFd::new(&self.session_socket.socket, flags),
            PollFd::new(&self.wakeup_socket, PollFlags::IN),
            PollFd::new(&self.session_socket.data_arrival_signal_socket, PollFlags::IN),
        ];
        for lane in &self.pumps {
            lane.add_poll_fds(&mut polled);
        }
        let until = if self.keep_alive_interval.is_zero() {
            Duration::from_secs(3600)
        } else {
            self.next_keep_alive.saturating_duration_since(Instant::now())
        };
        // Wait at least a moment, so that a keep-alive that finds the socket full does not spin.
        let until = until.max(Duration::from_millis(10));
        let timeout = Timespec::try_from(until).ok();
        match rustix::event::poll(&mut polled, timeout.as_ref()) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(FatalSessionError(format!("poll: {error}"))),
        }
        let of_socket = polled[0].revents();
        let came = polled[2].revents().contains(PollFlags::IN);
        drop(polled);
        if came {
            self.last_received_at = Instant::now();
        }
        // Neither blocks, and only that there was a byte counts.
        for mut waker in [&self.wakeup_socket, &self.session_socket.data_arrival_signal_socket] {
            let _ = waker.read(&mut [0; 64]);
        }
        if of_socket.contains(PollFlags::IN) {
            if idle && !opening && matches!(self.spare_channel, SpareChannel::None) {
                self.spare_channel = SpareChannel::Opening;
            }
        } else if of_socket.intersects(PollFlags::HUP | PollFlags::ERR) {
            return Err(FatalSessionError("the connection was closed".to_owned()));
        }
        Ok(())
    }
}

/// Rounds a duration up to whole seconds, and limits it to one hour so that deadlines can't overflow.
fn round_up_to_seconds(time: Duration) -> Duration {
    let more = u64::from(time.subsec_nanos() > 0);
    Duration::from_secs(time.as_secs().saturating_add(more).min(3600))
}
