//! Streaming responses: events while a block works, and a final event with its outcome.

use std::pin::Pin;

use tokio::sync::mpsc;
use tokio_stream::Stream;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Status;

use crate::diagnostics::Diagnostics;

pub(super) type EventStream<E> = Pin<Box<dyn Stream<Item = Result<E, Status>> + Send>>;

/// Runs `work`, streams each item from `coming` as an event, and ends with an event for the work's diagnostics. If the
/// client disconnects, the work is dropped, which signals the block to stop.
pub(super) fn stream_events<T, E>(
    work: impl Future<Output = Diagnostics> + Send + 'static,
    mut coming: mpsc::UnboundedReceiver<T>,
    event: impl Fn(T) -> E + Send + 'static,
    end: impl FnOnce(Diagnostics) -> Option<E> + Send + 'static,
) -> EventStream<E>
where
    T: Send + 'static,
    E: Send + 'static,
{
    let (sender, receiver) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        tokio::pin!(work);
        let ended = loop {
            tokio::select! {
                biased;
                () = sender.closed() => return,
                Some(one) = coming.recv() => { let _ = sender.send(Ok(event(one))); }
                ended = &mut work => break ended,
            }
        };
        // Forward the events that are still queued.
        while let Ok(one) = coming.try_recv() {
            let _ = sender.send(Ok(event(one)));
        }
        if let Some(last) = end(ended) {
            let _ = sender.send(Ok(last));
        }
    });
    Box::pin(UnboundedReceiverStream::new(receiver))
}
