//! Runs task workers on the threads that their declarations name.

use std::{collections::BTreeMap, io, sync::mpsc, thread, time::Duration};

use futures::future::LocalBoxFuture;
use tokio::{sync::oneshot, task::LocalSet};

use baton_host::{
    tasks::spawn_local,
    workers::{self, Worker},
};

/// How long an exit waits for the threads to end their commands.
const STOP_TIMEOUT: Duration = Duration::from_millis(200);

type Task = Box<dyn FnOnce() -> LocalBoxFuture<'static, ()> + Send>;

#[derive(Default)]
pub struct Tasks(BTreeMap<&'static str, Vec<Task>>);

/// The threads end when this is dropped.
pub struct Threads {
    stops: Vec<oneshot::Sender<()>>,
    ended: mpsc::Receiver<()>,
}

impl Tasks {
    pub fn add(&mut self, worker: &'static Worker, work: impl AsyncFnMut() + Send + 'static) {
        self.0.entry(worker.thread).or_default().push(Box::new(|| Box::pin(worker.run(work))));
    }

    /// Must be called in the main thread's [`LocalSet`].
    pub fn start(mut self) -> io::Result<Threads> {
        for task in self.0.remove("main").unwrap_or_default() {
            spawn_local(task());
        }
        let (running, ended) = mpsc::channel();
        let mut stops = Vec::new();
        for (name, tasks) in self.0 {
            let runtime = workers::runtime()?;
            let running = running.clone();
            let (stop, stopped) = oneshot::channel();
            stops.push(stop);
            thread::Builder::new().name(name.into()).spawn(move || {
                runtime.block_on(run(tasks, stopped));
                runtime.shutdown_background();
                drop(running);
            })?;
        }
        Ok(Threads { stops, ended })
    }
}

async fn run(tasks: Vec<Task>, stopped: oneshot::Receiver<()>) {
    let set = LocalSet::new();
    for task in tasks {
        set.spawn_local(task());
    }
    // Dropping the sender is the request to stop.
    set.run_until(stopped).await.ok();
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.stops.clear();
        // Either all threads have ended, or the process exits without a hung one.
        self.ended.recv_timeout(STOP_TIMEOUT).ok();
    }
}
