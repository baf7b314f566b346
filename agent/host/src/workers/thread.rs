//! Workers that are threads. Such a worker counts as busy, except in [`wait`] and while its runtime is idle.

use std::{
    future::poll_fn,
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    sync::{
        Arc,
        atomic::Ordering::Relaxed,
        mpsc::{Receiver, RecvTimeoutError},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use tokio::{runtime::Runtime, sync::watch};

use super::{Need, Worker, faults, restart_delay, run::Run};

impl Worker {
    /// Starts the thread of an essential worker.
    pub fn spawn_once(&'static self, work: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
        debug_assert_eq!(self.need, Need::Essential);
        let mut work = Some(work);
        self.spawn(move || {
            if let Some(work) = work.take() {
                work();
            }
        })
    }

    /// Starts a thread that calls `work` again after each failure.
    pub fn spawn(&'static self, work: impl FnMut() + Send + 'static) -> io::Result<JoinHandle<()>> {
        self.spawn_boxed(Box::new(work))
    }

    fn spawn_boxed(&'static self, mut work: Box<dyn FnMut() + Send>) -> io::Result<JoinHandle<()>> {
        thread::Builder::new().name(self.thread.into()).stack_size(self.stack_bytes).spawn(move || {
            let run = Run::register(self, watch::Sender::default());
            Run::make_current(Some(Arc::clone(&run)));
            let mut delay = Duration::ZERO;
            loop {
                let began = Instant::now();
                run.begin_work();
                // The panic hook has logged a panic.
                drop(catch_unwind(AssertUnwindSafe(&mut work)));
                run.rest();
                if run.is_dismissed.load(Relaxed) || !self.fail() {
                    return;
                }
                delay = restart_delay(delay, began.elapsed());
                thread::sleep(delay);
            }
        })
    }
}

/// Declares that this thread's owner has told it to end.
pub fn dismiss() {
    if let Some(run) = Run::current() {
        run.is_dismissed.store(true, Relaxed);
    }
}

/// Makes a panic in a temporary thread cost what one in the current worker does. That worker must join the thread.
pub fn assist<T>(work: impl FnOnce() -> T) -> impl FnOnce() -> T {
    let run = Run::current();
    move || {
        Run::make_current(run);
        work()
    }
}

/// Waits for work. `sleep` gets the time limit, which a test of the workers may shorten.
pub fn wait<T>(limit: Option<Duration>, sleep: impl FnOnce(Option<Duration>) -> T) -> T {
    let Some(run) = Run::current() else { return sleep(limit) };
    faults::strike(run.worker);
    run.rest();
    let result = sleep(faults::shorten(limit));
    run.begin_work();
    result
}

/// Waits for a message. The end of the channel [`dismiss`]es the worker.
pub fn receive<T>(messages: &Receiver<T>, limit: Option<Duration>) -> Result<T, RecvTimeoutError> {
    let began = Instant::now();
    loop {
        let left = limit.map(|limit| limit.saturating_sub(began.elapsed()));
        match wait(left, |left| messages.recv_timeout(left.unwrap_or(Duration::MAX))) {
            Err(RecvTimeoutError::Timeout) if limit.is_none_or(|limit| began.elapsed() < limit) => {}
            Err(RecvTimeoutError::Disconnected) => {
                dismiss();
                return Err(RecvTimeoutError::Disconnected);
            }
            result => return result,
        }
    }
}

/// Returns a runtime for one thread.
pub fn runtime() -> io::Result<Runtime> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .on_thread_park(|| Run::current().iter().for_each(|run| run.rest()))
        .on_thread_unpark(|| Run::current().iter().for_each(|run| run.begin_work()))
        .build()
}

/// Runs a thread's main future on its [`runtime`].
pub fn block_on<T>(runtime: &Runtime, work: impl Future<Output = T>) -> T {
    let run = Run::current();
    let mut work = pin!(work);
    runtime.block_on(poll_fn(|context| {
        if let Some(run) = &run {
            run.waker.register(context.waker());
            run.begin_work();
            faults::strike(run.worker);
        }
        work.as_mut().poll(context)
    }))
}
