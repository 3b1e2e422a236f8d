//! Logs from a node to a user.

use muster_proto::v1::{
    self, LogEntry,
    agent_message::{LogChunk, Message as Said},
    manager_message::{Message as Received, OpenLog},
};
use muster_types::service::{STACK_LABEL, ServiceSpec};

use crate::{
    agent::Agent,
    bench::{Bench, replicated, soon},
};

/// Together with [`LINE_BYTES`], this is more than all buffers on the way hold.
const LINES: u32 = 400;
const LINE_BYTES: usize = 32 << 10;

fn wanted(follow: bool) -> v1::ServiceLogsRequest {
    v1::ServiceLogsRequest {
        service_id: "web".to_owned(),
        follow,
        tail: Some(7),
        ..v1::ServiceLogsRequest::default()
    }
}

async fn running(bench: &mut Bench, replicas: u32) -> Agent {
    let mut agent = Agent::connect(bench).await;
    bench
        .create(&replicated("web", "app:1", replicas))
        .await
        .expect("created");
    agent
        .obey_until("running", |agent| agent.assigned.len() == replicas as usize)
        .await;
    agent
}

async fn opened(agent: &mut Agent) -> OpenLog {
    agent
        .receive_until("a log request", |agent| !agent.log_requests.is_empty())
        .await;
    match agent.log_requests.remove(0) {
        Received::OpenLog(open) => open,
        other => panic!("{other:?}"),
    }
}

fn text(number: u32) -> Vec<u8> {
    format!("{number:>LINE_BYTES$}\n").into_bytes()
}

fn chunk(stream: u64, number: u32) -> LogChunk {
    let line = LogEntry {
        stderr: false,
        text: text(number),
        timestamp: "T".to_owned(),
    };
    LogChunk {
        stream,
        lines: vec![line],
        ..LogChunk::default()
    }
}

fn end(stream: u64, error: Option<&str>) -> LogChunk {
    LogChunk {
        stream,
        end: true,
        error: error.map(str::to_owned),
        ..LogChunk::default()
    }
}

/// Sends chunks while there is credit, and otherwise waits for more.
async fn send(agent: &mut Agent, stream: u64, credit: &mut u32, numbers: std::ops::Range<u32>) {
    for number in numbers {
        while *credit == 0 {
            agent
                .receive_until("credit", |agent| !agent.log_requests.is_empty())
                .await;
            match agent.log_requests.remove(0) {
                Received::LogCredit(more) => *credit += more.chunks,
                other => panic!("{other:?}"),
            }
        }
        *credit -= 1;
        agent.say(Said::Log(chunk(stream, number))).await;
    }
}

#[tokio::test]
async fn a_slow_reader_loses_no_line_and_delays_no_heartbeat() {
    let mut bench = Bench::start().await;
    let mut agent = running(&mut bench, 1).await;
    let mut lines = soon("logs", bench.control.service_logs(wanted(false)))
        .await
        .expect("opened")
        .into_inner();
    let OpenLog {
        stream,
        tail,
        follow,
        mut credit,
        ..
    } = opened(&mut agent).await;
    assert_eq!((tail, follow), (Some(7), false));

    // Uses up the credit before anyone reads. The session still receives messages.
    let ahead = credit;
    send(&mut agent, stream, &mut credit, 0..ahead).await;
    agent.heartbeat(1, None).await;
    agent
        .receive_until("a response", |agent| agent.heartbeats_acked == 1)
        .await;

    let reader = async {
        for number in 0..LINES {
            let line = soon("a line", lines.message())
                .await
                .expect("no error")
                .expect("a line");
            assert_eq!((line.text, line.notice), (text(number), false));
            assert_eq!(line.timestamp, "", "not requested");
        }
        assert_eq!(
            soon("the end", lines.message()).await.expect("no error"),
            None
        );
    };
    let sender = async {
        send(&mut agent, stream, &mut credit, ahead..LINES).await;
        agent.say(Said::Log(end(stream, None))).await;
    };
    tokio::join!(reader, sender);
    bench.stop().await;
}

#[tokio::test]
async fn logs_that_nobody_reads_any_more_are_closed_at_the_agent() {
    let mut bench = Bench::start().await;
    let mut agent = running(&mut bench, 1).await;
    let lines = soon("logs", bench.control.service_logs(wanted(true)))
        .await
        .expect("opened")
        .into_inner();
    let open = opened(&mut agent).await;
    assert!(open.follow);
    drop(lines);
    agent
        .receive_until("the close", |agent| !agent.log_requests.is_empty())
        .await;
    let Some(Received::CloseLog(close)) = agent.log_requests.pop() else {
        panic!("a close")
    };
    assert_eq!(close.stream, open.stream);
    bench.stop().await;
}

#[tokio::test]
async fn following_takes_in_tasks_that_start_later() {
    let mut bench = Bench::start().await;
    let mut agent = running(&mut bench, 1).await;
    let mut lines = soon("logs", bench.control.service_logs(wanted(true)))
        .await
        .expect("opened")
        .into_inner();
    let first = opened(&mut agent).await;
    agent
        .say(Said::Log(LogChunk {
            stream: first.stream,
            caught_up: true,
            ..LogChunk::default()
        }))
        .await;
    bench
        .update(&replicated("web", "app:1", 2), false)
        .await
        .expect("scaled");
    agent
        .obey_until("a second task", |agent| agent.assigned.len() == 2)
        .await;
    let second = opened(&mut agent).await;
    assert_ne!(first.task_id, second.task_id);
    agent.say(Said::Log(chunk(second.stream, 1))).await;
    let line = soon("a line", lines.message())
        .await
        .expect("no error")
        .expect("a line");
    assert_eq!(
        (line.task_id, line.task_name),
        (second.task_id, "web.2".to_owned())
    );
    bench.stop().await;
}

/// Lines that were written at these seconds.
fn written(stream: u64, seconds: &[u32]) -> LogChunk {
    let line = |second: &u32| LogEntry {
        text: format!("{second}\n").into_bytes(),
        timestamp: format!("2026-11-22T00:00:{second:02}.000000000Z"),
        ..LogEntry::default()
    };
    LogChunk {
        stream,
        lines: seconds.iter().map(line).collect(),
        ..LogChunk::default()
    }
}

#[tokio::test]
async fn tasks_are_shown_in_order_of_time() {
    let mut bench = Bench::start().await;
    let mut agent = running(&mut bench, 2).await;
    for follow in [false, true] {
        let mut lines = soon("logs", bench.control.service_logs(wanted(follow)))
            .await
            .expect("opened")
            .into_inner();
        let mut opened = [opened(&mut agent).await, opened(&mut agent).await];
        let name = |open: &OpenLog| agent.assigned[&open.task_id].slot.clone();
        opened.sort_by_key(|open| format!("{:?}", name(open)));
        let [first, second] = opened.map(|open| open.stream);
        // The later lines arrive first, and in parts.
        agent.say(Said::Log(written(second, &[2, 5]))).await;
        agent.say(Said::Log(written(first, &[1, 2]))).await;
        agent.say(Said::Log(written(first, &[3, 6]))).await;
        let last = |stream| LogChunk {
            stream,
            end: !follow,
            caught_up: follow,
            ..LogChunk::default()
        };
        agent.say(Said::Log(last(first))).await;
        agent.say(Said::Log(last(second))).await;
        let mut shown = Vec::new();
        for _ in 0..6 {
            let line = soon("a line", lines.message())
                .await
                .expect("no error")
                .expect("a line");
            shown.push(format!(
                "{} {}",
                line.task_name,
                String::from_utf8(line.text).expect("text").trim()
            ));
        }
        assert_eq!(
            shown,
            [
                "web.1 1", "web.1 2", "web.2 2", "web.1 3", "web.2 5", "web.1 6"
            ],
            "follow: {follow}"
        );
        if follow {
            agent.say(Said::Log(written(second, &[9]))).await;
            assert_eq!(
                soon("a line", lines.message())
                    .await
                    .expect("no error")
                    .expect("a line")
                    .text,
                b"9\n"
            );
        } else {
            assert_eq!(
                soon("the end", lines.message()).await.expect("no error"),
                None
            );
        }
    }
    bench.stop().await;
}

#[tokio::test]
async fn an_unreadable_log_is_reported() {
    let mut bench = Bench::start().await;
    let mut agent = running(&mut bench, 1).await;
    let mut lines = soon("logs", bench.control.service_logs(wanted(false)))
        .await
        .expect("opened")
        .into_inner();
    let open = opened(&mut agent).await;
    agent
        .say(Said::Log(end(open.stream, Some("no such container"))))
        .await;
    let notice = soon("a notice", lines.message())
        .await
        .expect("no error")
        .expect("a notice");
    let text = String::from_utf8(notice.text).expect("text");
    assert_eq!(
        (text.as_str(), notice.notice),
        ("web.1: the log cannot be read: no such container\n", true)
    );
    assert_eq!(
        soon("the end", lines.message()).await.expect("no error"),
        None
    );

    drop(agent);
    let notice = soon("a node without a session", async {
        loop {
            let mut lines = bench
                .control
                .service_logs(wanted(false))
                .await
                .expect("opened")
                .into_inner();
            // Until the manager notices that the connection is gone, it opens the log there and
            // sees it break off.
            let notice = lines.message().await.expect("no error").expect("a notice");
            assert!(notice.notice);
            let text = String::from_utf8(notice.text).expect("text");
            if text.contains("no session") {
                return text;
            }
        }
    });
    assert!(notice.await.starts_with("web.1: "));
    bench.stop().await;
}

fn of_stack(stack: &str, name: &str) -> ServiceSpec {
    ServiceSpec {
        labels: [(STACK_LABEL.to_owned(), stack.to_owned())].into(),
        ..replicated(&format!("{stack}_{name}"), "app:1", 1)
    }
}

fn stack_logs(services: &[&str], follow: bool) -> v1::ServiceLogsRequest {
    v1::ServiceLogsRequest {
        stack: "shop".to_owned(),
        stack_services: services.iter().map(|name| (*name).to_owned()).collect(),
        follow,
        ..v1::ServiceLogsRequest::default()
    }
}

async fn add(bench: &mut Bench, agent: &mut Agent, spec: &ServiceSpec) {
    let tasks = agent.assigned.len() + 1;
    bench.create(spec).await.expect("created");
    agent
        .obey_until("running", |agent| agent.assigned.len() == tasks)
        .await;
}

/// Returns the task and the text of the next line.
async fn next(lines: &mut tonic::Streaming<v1::LogLine>) -> Option<(String, String)> {
    let line = soon("a line", lines.message()).await.expect("no error")?;
    Some((line.task_name, String::from_utf8(line.text).expect("text")))
}

#[tokio::test]
async fn the_services_of_a_stack_are_merged_in_order_of_time() {
    let mut bench = Bench::start().await;
    let mut agent = Agent::connect(&bench).await;
    for (stack, name) in [("shop", "web"), ("shop", "db"), ("blog", "web")] {
        add(&mut bench, &mut agent, &of_stack(stack, name)).await;
    }
    let db = bench.tasks("shop_db").await.remove(0).id;
    let all = [("shop_web.1", 1), ("shop_db.1", 2), ("shop_web.1", 3)];
    for (services, logs, expected) in [(&[][..], 2, &all[..]), (&["shop_db"][..], 1, &all[1..2])] {
        let request = bench.control.service_logs(stack_logs(services, false));
        let mut lines = soon("logs", request).await.expect("opened").into_inner();
        let mut opens = Vec::new();
        for _ in 0..logs {
            opens.push(opened(&mut agent).await);
        }
        for open in opens {
            let seconds: &[u32] = if open.task_id == db { &[2] } else { &[1, 3] };
            let chunk = LogChunk {
                end: true,
                ..written(open.stream, seconds)
            };
            agent.say(Said::Log(chunk)).await;
        }
        for (task, second) in expected {
            let line = ((*task).to_owned(), format!("{second}\n"));
            assert_eq!(next(&mut lines).await, Some(line));
        }
        assert_eq!(next(&mut lines).await, None);
    }
    let missing = bench.control.service_logs(stack_logs(&["blog_web"], false));
    let status = soon("logs", missing).await.expect_err("of another stack");
    assert_eq!(status.code(), tonic::Code::NotFound);
    bench.stop().await;
}

#[tokio::test]
async fn following_a_stack_takes_in_services_that_are_added_later() {
    let mut bench = Bench::start().await;
    let mut agent = Agent::connect(&bench).await;
    add(&mut bench, &mut agent, &of_stack("shop", "web")).await;
    let request = bench.control.service_logs(stack_logs(&[], true));
    let mut lines = soon("logs", request).await.expect("opened").into_inner();
    let first = opened(&mut agent).await;
    agent.say(Said::Log(end(first.stream, None))).await;
    add(&mut bench, &mut agent, &of_stack("blog", "web")).await;
    add(&mut bench, &mut agent, &of_stack("shop", "db")).await;
    let second = opened(&mut agent).await;
    agent.say(Said::Log(written(second.stream, &[7]))).await;
    let line = ("shop_db.1".to_owned(), "7\n".to_owned());
    assert_eq!(next(&mut lines).await, Some(line));
    bench.stop().await;
}
