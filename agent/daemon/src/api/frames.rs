//! Converts between the halves of a stream between nodes and [`Frames`].

use futures_util::{StreamExt, stream};
use weft_swarm::Frames;
use weft_transport::{FrameReceiver, FrameSender};

pub(super) fn received(receiver: FrameReceiver) -> Frames {
    let frames = stream::try_unfold(receiver, |mut receiver| async {
        let frame = receiver.recv().await.map_err(|error| error.to_string())?;
        Ok(frame.map(|frame| (frame.into(), receiver)))
    });
    frames.boxed()
}

/// Returns at the end of the frames, or when the peer stops reading.
pub(super) async fn send_all(mut sender: FrameSender, mut frames: Frames) {
    loop {
        let frame = tokio::select! {
            frame = frames.next() => frame,
            () = sender.closed() => return,
        };
        let Some(frame) = frame else {
            return sender.finish();
        };
        // Dropping the stream tells the peer of the failure.
        let Ok(frame) = frame else { return };
        if sender.send(frame).await.is_err() {
            return;
        }
    }
}
