use std::thread::{self, ThreadId};
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::*;

const DEADLINE: Duration = Duration::from_secs(60);

/// Spawns a task, and returns once it waits.
async fn waiting<T: Send + 'static>(
    future: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    let mut host = Box::pin(eager(future));
    let first = std::future::poll_fn(|context| Poll::Ready(host.as_mut().poll(context)));
    assert!(first.await.is_pending());
    let (is_hosted, hosted) = oneshot::channel();
    let task = tokio::spawn(async move {
        let mut is_hosted = Some(is_hosted);
        std::future::poll_fn(|context| {
            let polled = host.as_mut().poll(context);
            is_hosted.take().map(|is_hosted| is_hosted.send(()));
            polled
        })
        .await
    });
    hosted.await.expect("polled");
    task
}

/// Tasks of which each wakes the next, and returns the thread that it ran on.
async fn chain(count: usize) -> (oneshot::Sender<()>, Vec<JoinHandle<ThreadId>>) {
    let (first, mut woken) = oneshot::channel();
    let mut tasks = Vec::new();
    for _ in 0..count {
        let (next, following) = oneshot::channel();
        let own = std::mem::replace(&mut woken, following);
        let task = waiting(async move {
            own.await.expect("woken");
            let _ = next.send(());
            thread::current().id()
        });
        tasks.push(task.await);
    }
    (first, tasks)
}

/// How many of the tasks ran on this thread.
async fn ran_on(thread: ThreadId, tasks: Vec<JoinHandle<ThreadId>>) -> usize {
    let mut count = 0;
    for task in tasks {
        let ran = timeout(DEADLINE, task).await.expect("in time");
        count += usize::from(ran.expect("no panic") == thread);
    }
    count
}

fn on_another_thread(work: impl FnOnce() + Send + 'static) -> ThreadId {
    let thread = thread::spawn(work);
    let id = thread.thread().id();
    let _ = thread.join();
    id
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scope_runs_a_chain_up_to_its_bound_and_the_runtime_the_rest() {
    let (first, tasks) = chain(SCOPE_TASKS_MAX + 5).await;
    let waker = on_another_thread(|| scope(|| first.send(())).expect("waits"));
    assert_eq!(ran_on(waker, tasks).await, SCOPE_TASKS_MAX);
}

#[tokio::test(flavor = "multi_thread")]
async fn of_many_tasks_woken_at_once_a_scope_takes_few() {
    let (mut wakes, mut tasks) = (Vec::new(), Vec::new());
    for _ in 0..WAITING_MAX + 5 {
        let (first, task) = chain(1).await;
        wakes.push(first);
        tasks.extend(task);
    }
    let waker = on_another_thread(|| scope(|| wakes.into_iter().for_each(|w| _ = w.send(()))));
    assert_eq!(ran_on(waker, tasks).await, WAITING_MAX);
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_scope_or_after_its_panic_the_runtime_polls() {
    let (first, tasks) = chain(2).await;
    let waker = on_another_thread(|| first.send(()).expect("waits"));
    assert_eq!(ran_on(waker, tasks).await, 0);

    let (first, tasks) = chain(2).await;
    let waker = on_another_thread(|| {
        scope(|| {
            first.send(()).expect("waits");
            panic!("on purpose");
        });
    });
    assert_eq!(ran_on(waker, tasks).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn consensus_and_the_other_threads_keep_their_own_tasks() {
    let threads = crate::ConsensusThreads::start().expect("starts");
    let consensus = threads.runtime();
    let (first, tasks) = consensus.run(chain(2)).await.expect("runs");
    let waker = on_another_thread(|| scope(|| first.send(())).expect("waits"));
    assert_eq!(ran_on(waker, tasks).await, 0);

    let (first, tasks) = chain(2).await;
    let waker = consensus.run(async {
        scope(|| first.send(())).expect("waits");
        thread::current().id()
    });
    assert_eq!(ran_on(waker.await.expect("runs"), tasks).await, 0);
}

#[tokio::test]
async fn a_runtime_of_one_thread_keeps_its_tasks() {
    let (first, tasks) = chain(2).await;
    on_another_thread(|| scope(|| first.send(())).expect("waits"));
    assert_eq!(ran_on(thread::current().id(), tasks).await, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_panic_is_the_tasks_and_an_abort_drops_the_future() {
    let (wake, woken) = oneshot::channel::<()>();
    let task = waiting(async move { woken.await.expect_err("on purpose") }).await;
    scope(|| wake.send(())).expect("waits");
    assert!(task.await.expect_err("it panicked").is_panic());

    let (wake, woken) = oneshot::channel::<()>();
    let task = waiting(woken).await;
    task.abort();
    assert!(task.await.expect_err("aborted").is_cancelled());
    assert!(wake.is_closed());
}

/// If the self-waking task were polled in a loop, it would starve the task that it waits for on the only thread.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_task_that_always_wakes_itself_lets_others_run() {
    let task = tokio::spawn(eager(async {
        let other = tokio::spawn(async {});
        std::future::poll_fn(|context| {
            context.waker().wake_by_ref();
            if other.is_finished() {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }));
    let ended = timeout(DEADLINE, task).await;
    ended.expect("in time").expect("no panic");
}

/// Task-local values must not leak between tasks: they may hold a token.
#[tokio::test(flavor = "multi_thread")]
async fn a_task_sees_no_local_value_of_the_one_that_woke_it() {
    tokio::task_local!(static SECRET: u8);
    let (wake, woken) = oneshot::channel();
    let task = waiting(async move {
        woken.await.expect("woken");
        SECRET.try_get().ok()
    });
    let task = task.await;
    let wakes = SECRET.scope(7, async move { scope(|| wake.send(())) });
    let woke = tokio::spawn(eager(wakes)).await.expect("no panic");
    woke.expect("waits");
    assert_eq!(task.await.expect("no panic"), None);
}

/// Threads with and without a scope wake a task while it runs, yields and waits.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_wake_is_lost() {
    const THREADS: usize = 4;
    const EACH: usize = 5_000;
    let (ask, mut asked) = mpsc::unbounded_channel::<std::sync::mpsc::Sender<()>>();
    let task = tokio::spawn(eager(async move {
        let mut count = 0;
        while let Some(answer) = asked.recv().await {
            count += 1;
            if count % 7 == 0 {
                tokio::task::yield_now().await;
            }
            answer.send(()).expect("waits");
        }
        count
    }));
    for number in 0..THREADS {
        let ask = ask.clone();
        thread::spawn(move || {
            let (answer, answered) = std::sync::mpsc::channel();
            for _ in 0..EACH {
                let send = || ask.send(answer.clone()).expect("runs");
                if number == 0 {
                    send()
                } else {
                    scope(send)
                }
                answered.recv_timeout(DEADLINE).expect("answered");
            }
        });
    }
    drop(ask);
    assert_eq!(task.await.expect("no panic"), THREADS * EACH);
}
