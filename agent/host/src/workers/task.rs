//! Workers that are tasks. Such a worker counts as busy while it is polled, and during a [`step`].

use std::{
    future::{pending, poll_fn},
    panic::{AssertUnwindSafe, catch_unwind},
    pin::{Pin, pin},
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context, Poll},
    time::Duration,
};

use futures_util::future::{BoxFuture, LocalBoxFuture};
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{Instant, sleep},
};

use baton_types::time::nanos;

use super::{Worker, faults, restart_delay, run::Run};
use crate::{
    clock,
    tasks::{spawn_blocking, spawn_boxed},
    timer,
};

/// The limit of a [`step`] that waits for a disk or the kernel.
pub const IO_LIMIT: Duration = Duration::from_secs(60);
/// The limit of a [`step`] that waits for services or other members.
pub const OPERATION_LIMIT: Duration = Duration::from_secs(3_600);

impl Worker {
    /// Calls `work` again after each failure, and never returns. With nothing to do, `work` must wait forever.
    pub async fn run(&'static self, mut work: impl AsyncFnMut()) {
        let mut delay = Duration::ZERO;
        loop {
            let began = Instant::now();
            self.run_once(Box::pin(work())).await;
            delay = restart_delay(delay, began.elapsed());
            sleep(delay).await;
        }
    }

    /// Returns when the worker must start again.
    pub async fn run_once(&'static self, work: LocalBoxFuture<'_, ()>) {
        let run = Run::register(self, watch::Sender::default());
        run.lead(work).await;
        if !run.enter(|| self.fail()) {
            pending().await
        }
    }

    /// Runs a worker that may return. The result is `None` if it has failed.
    pub async fn finish<T>(&'static self, work: LocalBoxFuture<'_, T>) -> Option<T> {
        let run = Run::register(self, watch::Sender::default());
        let result = run.lead(work).await;
        if result.is_none() {
            run.enter(|| self.fail());
        }
        result
    }
}

impl Run {
    /// Runs a task's main future, and then ends its parts.
    async fn lead<T>(self: &Arc<Self>, mut work: LocalBoxFuture<'_, T>) -> Option<T> {
        let work = poll_fn(|context| {
            self.waker.register(context.waker());
            faults::strike(self.worker);
            work.as_mut().poll(context)
        });
        let result = self.until_ended(pin!(work)).await;
        self.has_ended.send_replace(true);
        result
    }

    /// Tells the supervision and the panic hook whose code is executing.
    fn enter<T>(self: &Arc<Self>, work: impl FnOnce() -> T) -> T {
        let outer = Self::make_current(Some(Arc::clone(self)));
        self.begin_work();
        let result = work();
        self.rest();
        Self::make_current(outer);
        result
    }

    /// The result is `None` after a panic.
    fn poll<F: Future + ?Sized>(
        self: &Arc<Self>,
        work: Pin<&mut F>,
        context: &mut Context<'_>,
    ) -> Poll<Option<F::Output>> {
        let polled = self.enter(|| catch_unwind(AssertUnwindSafe(|| work.poll(context))));
        polled.map_or(Poll::Ready(None), |poll| poll.map(Some))
    }

    async fn until_ended<F: Future + ?Sized>(self: &Arc<Self>, mut work: Pin<&mut F>) -> Option<F::Output> {
        let mut has_ended = self.has_ended.subscribe();
        tokio::select! {
            biased;
            _ = has_ended.wait_for(|has_ended| *has_ended) => None,
            result = poll_fn(|context| self.poll(work.as_mut(), context)) => result,
        }
    }
}

/// Makes a future a part of the current task worker. It ends with that worker, and its panic ends the worker.
pub fn part(work: impl Future<Output = ()> + Send + 'static) -> BoxFuture<'static, ()> {
    boxed_part(Box::pin(work))
}

fn boxed_part(mut work: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
    let Some(parent) = Run::current() else { return work };
    let run = Run::register(parent.worker, parent.has_ended.clone());
    Box::pin(async move {
        if run.until_ended(work.as_mut()).await.is_none() {
            run.has_ended.send_replace(true);
        }
    })
}

/// Starts a [`part`] as a task.
pub fn spawn(work: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    spawn_boxed(part(work))
}

/// Runs the requests that a task worker has accepted. A panic in one is reported, but ends no other.
#[derive(Clone, Debug)]
pub struct Requests(Option<Arc<Run>>);

impl Requests {
    pub fn of_this_worker() -> Self {
        Self(Run::current())
    }

    pub async fn run<T>(self, mut work: BoxFuture<'_, T>) -> Option<T> {
        let Some(run) = self.0 else { return Some(work.await) };
        let result = poll_fn(|context| run.poll(work.as_mut(), context)).await;
        if result.is_none() {
            run.worker.failures.fetch_add(1, Relaxed);
        }
        result
    }
}

/// Makes a future one of the current worker's [`Requests`].
pub fn request<T>(work: impl Future<Output = T> + Send + 'static) -> impl Future<Output = Option<T>> {
    Requests::of_this_worker().run(Box::pin(work))
}

/// Awaits work that has no timeout of its own. The task is hung if that takes much longer than `limit`.
pub async fn step<T>(limit: Duration, work: impl Future<Output = T>) -> T {
    // With a run of its own, a step stands still even if something else keeps waking its task.
    let seconds = u32::try_from(limit.as_secs()).unwrap_or(u32::MAX);
    let _run = Run::current().map(|task| Run::register_step(task.worker, task.has_ended.clone(), Some(seconds)));
    work.await
}

/// Runs a [`step`] in the blocking pool. Its panic is that of the calling worker.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match step(IO_LIMIT, spawn_blocking(work)).await.map_err(|error| error.try_into_panic()) {
        Ok(result) => result,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down.
        Err(Err(_)) => pending().await,
    }
}

/// Sleeps until the next even second, so that the periodic workers of a thread share one wake-up.
pub async fn tick() {
    ticks(Duration::ZERO).await;
}

/// Sleeps until the last [`tick`] within an interval, or else until the first one.
pub async fn ticks(interval: Duration) {
    const TICK: u64 = 2_000_000_000;
    timer::sleep_until((clock::now() / TICK + (nanos(interval) / TICK).max(1)) * TICK).await;
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;
    use crate::workers::Need;

    #[tokio::test]
    async fn a_panic_in_a_part_restarts_the_worker_and_one_in_a_request_does_not() {
        static WORKER: Worker = Worker::new("test", Need::Optional, "");
        let (starts, mut started) = mpsc::unbounded_channel();
        let work = WORKER.run(async || {
            let other_part = spawn(pending());
            assert_eq!(tokio::spawn(request(async { panic!("on purpose") })).await.unwrap(), None::<()>);
            starts.send((WORKER.failures(), other_part)).unwrap();
            spawn(async { panic!("on purpose") });
            pending().await
        });
        let observe = async {
            let (failures, other_part) = started.recv().await.unwrap();
            other_part.await.unwrap();
            assert_eq!([failures, started.recv().await.unwrap().0], [1, 3]);
        };
        tokio::select! {
            () = work => panic!("the worker has returned"),
            () = observe => {}
        }
    }
}
