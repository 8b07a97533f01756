use std::time::Duration;

use tokio::time::{sleep, sleep_until, timeout};

use super::*;

const LIMIT: usize = 2 << 20;

/// Returns two connected pipes.
pub(crate) fn pair() -> (Pipe, Pipe) {
    Pipe::pair(LIMIT)
}

/// Passes frames through a link with an unlimited queue. Also returns the time that each frame waits in it.
fn link(
    mut frames: Frames,
    bytes_per_second: f64,
    delay: Duration,
) -> (Frames, mpsc::UnboundedReceiver<Duration>) {
    let (arrivals, arriving) = mpsc::unbounded_channel();
    let (waits, waited) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        let mut free = Instant::now();
        while let Some(Ok(frame)) = frames.next().await {
            let _ = waits.send(free - Instant::now());
            free = free.max(Instant::now())
                + Duration::from_secs_f64(frame.len() as f64 / bytes_per_second);
            let _ = arrivals.send((free + delay, frame));
        }
    });
    let delayed = stream::unfold(arriving, |mut arriving| async {
        let (at, frame) = arriving.recv().await?;
        sleep_until(at).await;
        Some((Ok(frame), arriving))
    });
    (delayed.boxed(), waited)
}

#[tokio::test(start_paused = true)]
async fn transfer_fills_a_link_but_not_its_queue() {
    for (mbit, one_way_ms) in [(3.0, 1), (20.0, 50), (100.0, 15), (1000.0, 1)] {
        let (rate, delay) = (mbit * 125e3, Duration::from_millis(one_way_ms));
        let [(one, from_one), (other, from_other)] = [queue(), queue()];
        let (forth, mut waited) = link(from_one, rate, delay);
        let mut sender = Pipe::new(one, link(from_other, rate, delay).0, LIMIT);
        let mut receiver = Pipe::new(other, forth, LIMIT);
        tokio::spawn(async move {
            let block = vec![0; FRAME_BYTES];
            while sender.writer.write(&block).await.is_ok() {}
        });
        let (began, mut received) = (Instant::now(), 0);
        while began.elapsed() < Duration::from_secs_f64(400.0 / mbit).max(delay * 300) {
            received += receiver.reader.read().await.unwrap().unwrap().len();
        }
        let share = received as f64 / rate / began.elapsed().as_secs_f64();
        let longest = std::iter::from_fn(|| waited.try_recv().ok()).max().unwrap();
        assert!(
            share > 0.8 && longest.as_millis() < 150,
            "{mbit} Mbit/s: {share} {longest:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_finished_pipe_has_an_end() {
    for (is_finished, last) in [(true, Ok(None)), (false, Err(Cut))] {
        let (mut one, mut other) = pair();
        one.writer.write(b"last words").await.unwrap();
        if is_finished {
            one.writer.finish().await;
        }
        drop(one);
        sleep(Duration::from_secs(1)).await;
        assert_eq!(other.reader.read().await, Ok(Some("last words".into())));
        assert_eq!(other.reader.read().await, last);
    }
}

#[tokio::test(start_paused = true)]
async fn unread_direction_blocks_only_its_writer() {
    let (mut one, mut other) = pair();
    let all = vec![0; LIMIT];
    assert!(
        timeout(Duration::from_secs(9), one.writer.write(&all))
            .await
            .is_err()
    );
    for _ in 0..4 * FRAMES {
        other.writer.write(b"x").await.unwrap();
        assert_eq!(one.reader.read().await, Ok(Some("x".into())));
    }
}

#[tokio::test(start_paused = true)]
async fn peer_that_ignores_the_limits_is_cut() {
    let (small, large) = (vec![DATA; 2], vec![DATA; FRAME_BYTES + 2]);
    for (frame, accepted) in [(small, FRAMES + 1), (large, 0)] {
        let flood = stream::repeat(Ok(frame)).boxed();
        let mut pipe = Pipe::new(queue().0, flood, LIMIT);
        sleep(Duration::from_secs(1)).await;
        let mut count = 0;
        while pipe.reader.read().await.is_ok() {
            count += 1;
        }
        assert_eq!(count, accepted);
    }
}
