//! Streaming responses: events while a block works, and a final event with its outcome.

use std::pin::Pin;

use tokio::sync::mpsc;
use tokio_stream::Stream;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Status;

use crate::diagnostics::Diagnostics;

pub(super) type EventStream<E> = Pin<Box<dyn Stream<Item = Result<E, Status>> + Send>>;

/// Runs `work`, streams each item from `items` as an event, and ends with an event for the work's diagnostics. If the
/// client disconnects, the work is dropped, which signals the block to stop.
pub(super) fn stream_events<T, E>(
    work: impl Future<Output = Diagnostics> + Send + 'static,
    mut items: mpsc::UnboundedReceiver<T>,
    to_event: impl Fn(T) -> E + Send + 'static,
    to_final_event: impl FnOnce(Diagnostics) -> Option<E> + Send + 'static,
) -> EventStream<E>
where
    T: Send + 'static,
    E: Send + 'static,
{
    let (sender, receiver) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        tokio::pin!(work);
        let diagnostics = loop {
            tokio::select! {
                biased;
                () = sender.closed() => return,
                Some(item) = items.recv() => { let _ = sender.send(Ok(to_event(item))); }
                diagnostics = &mut work => break diagnostics,
            }
        };
        // Forward the events that are still queued.
        while let Ok(item) = items.try_recv() {
            let _ = sender.send(Ok(to_event(item)));
        }
        if let Some(final_event) = to_final_event(diagnostics) {
            let _ = sender.send(Ok(final_event));
        }
    });
    Box::pin(UnboundedReceiverStream::new(receiver))
}
