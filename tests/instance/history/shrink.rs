//! Shortens a failing history. Each attempt starts a store, so the number of attempts is limited.

use super::events::Event;
use super::runner::Failure;

/// Removes events for as long as the same kind of violation occurs.
pub fn shrink<T>(
    mut failure: Failure,
    mut remaining_runs: u64,
    run: impl Fn(&[Event]) -> Result<T, Failure>,
) -> Failure {
    let mut attempt = |failure: &mut Failure, history: Vec<Event>| {
        if remaining_runs == 0 || history.len() == failure.history.len() {
            return false;
        }
        remaining_runs -= 1;
        let shorter = run(&history).err();
        let shorter = shorter.filter(|f| f.violation.kind == failure.violation.kind);
        shorter.map(|shorter| *failure = shorter).is_some()
    };
    // Most violations need only their own data subjects, those that share an event with them, or
    // those of the last event.
    let mut subjects = failure.violation.subjects.clone();
    subjects.extend(failure.history.last().map_or(Vec::new(), |e| e.subjects()));
    let mut related = failure.history.clone();
    related.retain(|event| event.subjects().iter().all(|s| subjects.contains(s)));
    attempt(&mut failure, related);
    let mut size = failure.history.len();
    while size > 1 {
        size = size.div_ceil(2);
        let mut end = failure.history.len();
        while end > 0 {
            let start = end.saturating_sub(size);
            let history = [&failure.history[..start], &failure.history[end..]].concat();
            attempt(&mut failure, history);
            end = start.min(failure.history.len());
        }
    }
    failure
}

#[test]
fn keeps_only_the_events_that_the_violation_needs() {
    let needed = [Event::SignUp(2), Event::Hold(2), Event::RenameIdentifier];
    let run = |history: &[Event]| match needed.iter().all(|event| history.contains(event)) {
        true => super::oracle::ViolationKind::HeldRowErased
            .of(&[2], "customer")
            .map_err(|violation| Failure {
                history: history.to_vec(),
                violation,
            }),
        false => Ok(()),
    };
    let mut history = super::events::generate(5).0;
    history.retain(|event| !needed[1..].contains(event));
    history.insert(20, needed[1]);
    history.insert(30, needed[2]);
    assert_eq!(shrink(run(&history).unwrap_err(), 60, run).history, needed);
}
