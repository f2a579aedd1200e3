//! Records the wake-ups of one future within a task, so that the future is polled only after it was woken.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};

use futures::task::AtomicWaker;

pub struct WakeFlag {
    flag: Arc<Flag>,
    waker: Waker,
}

struct Flag {
    woken: AtomicBool,
    task: AtomicWaker,
}

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.woken.store(true, Ordering::Release);
        self.task.wake();
    }
}

impl WakeFlag {
    /// Starts in the woken state, so that the future gets its first poll.
    pub fn new() -> WakeFlag {
        let flag = Arc::new(Flag { woken: AtomicBool::new(true), task: AtomicWaker::new() });
        WakeFlag { waker: flag.clone().into(), flag }
    }

    /// Returns the context with which to poll the future.
    pub fn context(&self) -> Context<'_> {
        Context::from_waker(&self.waker)
    }

    pub fn stop_forwarding(&self) {
        self.flag.task.take();
    }

    /// Returns whether there was a wake-up since the last call.
    pub fn take_woken(&self) -> bool {
        self.flag.woken.swap(false, Ordering::AcqRel)
    }

    /// Forwards future wake-ups to `task`, and wakes it now if one is pending.
    pub fn forward_to(&self, task: &Waker) {
        self.flag.task.register(task);
        if self.flag.woken.load(Ordering::Acquire) {
            self.flag.task.wake();
        }
    }
}
