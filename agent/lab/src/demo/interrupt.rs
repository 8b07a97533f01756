//! Handles Ctrl-C during the demo: ends the lab, then the program.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

use tokio::signal::unix::{SignalKind, signal};

use super::super::lab;

/// Exit status that shells report after SIGINT.
const INTERRUPTED: i32 = 130;

/// Handler of the signals that stop the demo.
pub(super) struct Interrupt {
    seen: Arc<AtomicBool>,
}

impl Interrupt {
    /// On a signal, ends the named lab and then the process.
    pub(super) fn watch(name: &str) -> Self {
        let seen = Arc::new(AtomicBool::new(false));
        let (name, flag) = (name.to_owned(), Arc::clone(&seen));
        // Without this thread, the kernel and the launcher clean up a little later.
        let _ = thread::Builder::new()
            .name("interrupt".to_owned())
            .spawn(move || {
                if wait_for_signal().is_ok() {
                    flag.store(true, Ordering::SeqCst);
                    let ended = lab::down(&name);
                    eprintln!("weft: interrupted");
                    if let Err(error) = ended {
                        eprintln!("weft: {error}");
                    }
                    std::process::exit(INTERRUPTED);
                }
            });
        Self { seen }
    }

    /// After a signal, steps fail because the lab is ending. Blocks, so that only the handler
    /// reports the end.
    pub(super) fn wait_if_interrupted(&self) {
        while self.seen.load(Ordering::SeqCst) {
            thread::park();
        }
    }
}

fn wait_for_signal() -> std::io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        let mut hangup = signal(SignalKind::hangup())?;
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
        Ok(())
    })
}
