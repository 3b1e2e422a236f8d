//! The history alone, without a manager.

use std::fs;

use muster_types::{
    event::{Action, EventSubject},
    id::ServiceId,
};

use super::*;

fn positioned(command: u64, bytes: usize) -> PositionedEvent {
    let mut event = Event::new(
        EventSubject::Service(ServiceId::from_bits(command.into())),
        Action::Create,
        "web",
    );
    event.details = "x".repeat(bytes);
    PositionedEvent {
        position: Position { command, number: 0 },
        at: Timestamp::from_millis(command),
        from_snapshot: false,
        event,
    }
}

fn open(dir: &tempfile::TempDir) -> History {
    History::open(Some(dir.path().join("events"))).expect("a thread")
}

/// Returns the commands of all events, and the floor.
async fn all(history: &History) -> (Vec<u64>, (Position, Timestamp)) {
    let mut commands = Vec::new();
    let mut after = Position::default();
    loop {
        let page = history.read(after).await.expect("a history");
        let Some(last) = page.events.last() else {
            return (commands, page.floor);
        };
        after = last.position.expect("a position").into();
        let positions = page.events.iter().filter_map(|event| event.position);
        commands.extend(positions.map(|position| position.command));
    }
}

#[tokio::test]
async fn events_survive_a_restart_and_come_only_once() {
    let dir = tempfile::tempdir().unwrap();
    let history = open(&dir);
    history.add(vec![positioned(1, 0), positioned(2, 0)]);
    history.close().await;
    let history = open(&dir);
    // The log is applied again from the last snapshot on.
    history.add(vec![positioned(2, 0), positioned(3, 0)]);
    assert_eq!(all(&history).await.0, [1, 2, 3]);
    assert_eq!(
        history.newest().await,
        Some(Position {
            command: 3,
            number: 0
        })
    );
}

#[tokio::test]
async fn the_oldest_events_are_dropped() {
    let dir = tempfile::tempdir().unwrap();
    let history = open(&dir);
    for first in (1..=12_000).step_by(1_000) {
        history.add(
            (first..first + 1_000)
                .map(|command| positioned(command, 0))
                .collect(),
        );
    }
    let (commands, (floor, at)) = all(&history).await;
    assert_eq!((commands.len(), commands[0]), (10_000, 2_001));
    assert_eq!((floor.command, at.millis()), (2_000, 2_000));
    // Large events leave room for fewer others.
    history.add(
        (12_001..13_001)
            .map(|command| positioned(command, 3_000))
            .collect(),
    );
    let (commands, _) = all(&history).await;
    assert!((500..800).contains(&commands.len()), "{}", commands.len());
    history.close().await;
    let (again, _) = all(&open(&dir)).await;
    assert_eq!(again, commands);
}

#[tokio::test]
async fn a_damaged_history_is_emptied_and_says_so() {
    let dir = tempfile::tempdir().unwrap();
    let history = open(&dir);
    history.add((1..=1_000).map(|command| positioned(command, 0)).collect());
    history.close().await;
    let files = fs::read_dir(dir.path().join("events")).unwrap();
    for path in files
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.is_file())
    {
        let length = fs::metadata(&path).unwrap().len();
        fs::write(path, vec![0xa5; usize::try_from(length).unwrap()]).unwrap();
    }
    let history = open(&dir);
    let state = State::default();
    history.begin(&state);
    history.note(WriterRequest::Begin {
        command: 1_000,
        at: Timestamp::from_millis(7),
    });
    history.add(vec![positioned(1_001, 0)]);
    let page = history.read(Position::default()).await.unwrap();
    let actions: Vec<&str> = page
        .events
        .iter()
        .map(|event| event.action.as_str())
        .collect();
    assert_eq!(actions, ["gap", "create"]);
}

#[tokio::test]
async fn a_directory_that_cannot_be_used_is_replaced_by_memory() {
    let dir = tempfile::tempdir().unwrap();
    // A file is in the place of the parent directory.
    fs::write(dir.path().join("events"), "").unwrap();
    let history = History::open(Some(dir.path().join("events/history"))).unwrap();
    history.add(vec![positioned(1, 0)]);
    assert_eq!(all(&history).await.0, [1]);
}

#[tokio::test]
async fn nothing_is_missed_without_a_note() {
    let dir = tempfile::tempdir().unwrap();
    let history = open(&dir);
    let begin = |command| WriterRequest::Begin {
        command,
        at: Timestamp::EPOCH,
    };
    history.add(vec![positioned(1, 0)]);
    history.note(WriterRequest::Keep { command: 5 });
    history.note(begin(5));
    assert_eq!(
        all(&history).await.0,
        [1],
        "the other commands had no events"
    );
    history.note(begin(9));
    assert_eq!(all(&history).await.0, [1, 9], "a gap");
}

#[tokio::test]
async fn events_that_are_written_together_come_once_and_keep_the_size_limit() {
    let dir = tempfile::tempdir().unwrap();
    let history = open(&dir);
    for command in (1..=1_000).chain(990..=1_010) {
        history.add(vec![positioned(command, 3_000)]);
    }
    let (commands, (floor, _)) = all(&history).await;
    assert!((500..800).contains(&commands.len()), "{}", commands.len());
    assert!(commands.into_iter().eq(floor.command + 1..=1_010));
}

#[test]
fn a_burst_that_was_never_saved_returns_from_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let events = |commands: std::ops::RangeInclusive<u64>| -> Vec<v1::Event> {
        let event = |command| writer::gap(Position { command, number: 0 }, Timestamp::EPOCH);
        commands.map(event).collect()
    };
    let first = |store: &mut store::Store| {
        let page = store.page(Position::default()).unwrap();
        (
            page.floor.0.command,
            page.events[0].position.unwrap().command,
        )
    };
    let mut store = store::Store::open(dir.path()).unwrap();
    store.add(&events(1..=10)).unwrap();
    store.keep(10).unwrap();
    store.add(&events(11..=12_000)).unwrap();
    drop(store);
    let mut store = store::Store::open(dir.path()).unwrap();
    assert_eq!(store.known(), 10);
    store.add(&events(5..=20)).unwrap();
    assert_eq!(first(&mut store), (10, 11));
    store.add(&events(21..=12_000)).unwrap();
    assert_eq!(first(&mut store), (2_000, 2_001));
    drop(store);
    let mut store = store::Store::open(dir.path()).unwrap();
    assert_eq!(first(&mut store), (2_000, 2_001));
}

#[test]
fn events_return_to_the_disk_once_and_with_their_floor() {
    // The disk has the events 1 and 2, and knows that command 3 had none.
    for (last, first_kept, floor) in [(4, [1, 2, 4], 0), (10_500, [501, 502, 503], 500)] {
        let dir = tempfile::tempdir().unwrap();
        let event = |command| gap(Position::after(command), Timestamp::from_millis(command));
        let mut disk = store::Store::open(dir.path()).unwrap();
        disk.add(&[1, 2].map(event)).unwrap();
        disk.keep(3).unwrap();
        drop(disk);
        let mut memory = store::Store::in_memory();
        memory
            .add(&(2..=last).map(event).collect::<Vec<_>>())
            .unwrap();
        drop(memory.merged_into(dir.path()).unwrap());

        let mut disk = store::Store::open(dir.path()).unwrap();
        let page = disk.page(Position::default()).unwrap();
        assert_eq!(page.events[..3], first_kept.map(event));
        assert_eq!((page.floor.0.command, disk.known()), (floor, last));
    }
}
