//! The events of a history, and their generator.
//!
//! An event that is impossible when its turn comes is skipped, so any part of a history is one too.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};

/// The number of events that a random history carries out at least.
pub const EVENTS: usize = 50;

/// The number of a data subject, which the product never sees.
pub type Subject = u32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Deletion,
    Access,
    Correction,
    OptOut,
}

/// The identifiers that a data subject puts in a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Given {
    Id,
    Address,
    AddressAndId,
    CapitalizedAddress,
    /// The ID is mistyped, and is that of another data subject.
    AddressAndIdOf(Subject),
    FormattedPhone,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Approval {
    NotNeeded,
    Needed,
}

/// How the rows of a new table refer to their customer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Link {
    NoForeignKey,
    SetNull,
    /// Each row belongs to two customers, and is deleted with either.
    Cascade,
    /// The ID is half of the primary key, and another tenant has the same IDs.
    PartOfKey,
    /// The rule that is added later follows the customer's purchases.
    ThroughPurchase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    SignUp(Subject),
    /// The first data subject signs up with the address of the second, and both keep it.
    SignUpWithAddressOf(Subject, Subject),
    /// The newsletter stores the data subject's address in capitals.
    CapitalizeStoredAddress(Subject),
    /// Writes a row that belongs to both data subjects.
    Message(Subject, Subject),
    ChangeAddress(Subject),
    /// The first data subject takes the address with which the second signed up, if it is free.
    TakeAddressOf(Subject, Subject),
    Request(Kind, Subject, Given, Approval),
    /// A spreadsheet asks for a deletion and for a copy of the data, in this order.
    DeletionAndAccess(Subject),
    /// A spreadsheet repeats the data subject's open deletion, with the address in capitals.
    RepeatDeletion(Subject),
    /// Someone without an account asks for the erasure of the address with which a data subject signed up.
    GuestDeletion(Subject),
    /// The hold has the first data subject's address, and by mistake the ID of the second.
    MistypedHold(Subject, Subject),
    /// Staff approve the waiting requests, select the requesters' accounts, and make corrections.
    Review,
    Hold(Subject),
    Release(Subject),
    OptIn(Subject),
    /// A second workflow with the same rules runs for a while. It gets a deletion if the data subject is
    /// held. Otherwise it gets a hold, and if it accepts that, the first workflow gets a deletion.
    SecondWorkflow(Subject),
    /// A migration adds a table with a row for each customer, and no rule covers it yet.
    AddTable(Link),
    CoverTables,
    /// Adds `spec.resolve`.
    AddLookup,
    /// Adds an opt-out rule that matches telephone numbers.
    AddPhoneRule,
    /// Adds a database to the store, and a target for it.
    AddDatabase,
    RenameTarget,
    RenameIdentifier,
    Failover,
    DisableBackups,
    EnableBackups,
    MarkRecoveryTarget,
    /// Replaces the store with its state at the marked recovery target.
    Restore,
    /// Repeats the last restore from the same source.
    RestoreAgain,
    /// The cutover of an online import. Until then, the application uses the source.
    Import,
    /// Upgrades PostgreSQL in place. A restore to an earlier time returns to the old version.
    Upgrade,
}

impl Event {
    pub fn subjects(self) -> Vec<Subject> {
        match self {
            Self::Message(a, b)
            | Self::SignUpWithAddressOf(a, b)
            | Self::TakeAddressOf(a, b)
            | Self::MistypedHold(a, b)
            | Self::Request(_, a, Given::AddressAndIdOf(b), _) => vec![a, b],
            Self::SignUp(a)
            | Self::CapitalizeStoredAddress(a)
            | Self::DeletionAndAccess(a)
            | Self::RepeatDeletion(a)
            | Self::ChangeAddress(a)
            | Self::GuestDeletion(a)
            | Self::Request(_, a, ..)
            | Self::Hold(a)
            | Self::Release(a)
            | Self::SecondWorkflow(a)
            | Self::OptIn(a) => vec![a],
            _ => Vec::new(),
        }
    }
}

/// Returns the history of a seed, and spare events to make up for those that turn out to be impossible.
/// Three in ten consecutive seeds have a restore, and every second one declares the account lookup.
///
/// Each seed leaves out a random half of the less common events (swarm testing). Otherwise the most
/// likely defect would end every history, and hide the others.
pub fn generate(seed: u64) -> (Vec<Event>, Vec<Event>) {
    let rng = &mut StdRng::seed_from_u64(seed);
    let enabled: u32 = rng.random();
    let mut history = Vec::from_iter((1..=3).map(Event::SignUp));
    let mut subjects = 3;
    let mut next_event = |rng: &mut StdRng| {
        // Recent data subjects are the most likely to have an account still.
        let mut recent = || subjects - rng.random_range(0..subjects.min(5));
        let (a, b) = (recent(), recent());
        let kinds = [Kind::Deletion, Kind::Deletion, Kind::Access, Kind::OptOut];
        let kind = *kinds.choose(rng).unwrap();
        let request = |kind, given| Event::Request(kind, a, given, Approval::NotNeeded);
        let waiting = |given| Event::Request(Kind::Deletion, a, given, Approval::Needed);
        let common = [
            (10, Event::SignUp(subjects + 1)),
            (4, request(kind, Given::Address)),
            (4, request(kind, Given::AddressAndId)),
            (2, Event::Review),
        ];
        let optional: [&[(u32, Event)]; 23] = [
            &[(6, Event::Message(a, b))],
            &[(4, Event::ChangeAddress(a))],
            &[(3, Event::TakeAddressOf(a, b))],
            &[
                (2, waiting(Given::Address)),
                (2, waiting(Given::AddressAndId)),
            ],
            &[(1, request(kind, Given::CapitalizedAddress))],
            &[(1, request(kind, Given::AddressAndIdOf(b)))],
            &[(1, request(Kind::Correction, Given::AddressAndId))],
            &[(3, Event::Hold(a)), (2, Event::Release(a))],
            &[(2, request(Kind::OptOut, Given::Id)), (2, Event::OptIn(a))],
            &[
                (1, Event::AddPhoneRule),
                (1, request(Kind::OptOut, Given::FormattedPhone)),
            ],
            &[
                (1, Event::AddTable(Link::NoForeignKey)),
                (1, Event::AddTable(Link::SetNull)),
                (2, Event::CoverTables),
            ],
            &[(1, Event::AddDatabase)],
            &[(1, Event::RenameTarget), (1, Event::RenameIdentifier)],
            &[(1, Event::Failover)],
            &[(1, Event::DisableBackups), (3, Event::EnableBackups)],
            &[(2, Event::CapitalizeStoredAddress(a))],
            &[(2, Event::SignUpWithAddressOf(subjects + 1, b))],
            &[(1, Event::AddTable(Link::Cascade)), (1, Event::CoverTables)],
            &[
                (1, Event::AddTable(Link::PartOfKey)),
                (1, Event::CoverTables),
            ],
            &[
                (1, Event::AddTable(Link::ThroughPurchase)),
                (1, Event::CoverTables),
            ],
            &[
                (1, Event::DeletionAndAccess(a)),
                (
                    1,
                    Event::Request(Kind::Access, a, Given::AddressAndId, Approval::Needed),
                ),
            ],
            &[
                (1, waiting(Given::AddressAndId)),
                (3, Event::RepeatDeletion(a)),
            ],
            &[(1, Event::Hold(a)), (2, Event::SecondWorkflow(a))],
        ];
        let optional = (0..).zip(optional).filter(|(n, _)| enabled >> n & 1 == 1);
        let choices = Vec::from_iter(common.iter().chain(optional.flat_map(|(_, e)| e)));
        let (_, event) = choices.choose_weighted(rng, |(weight, _)| *weight).unwrap();
        subjects += u32::from(matches!(
            event,
            Event::SignUp(_) | Event::SignUpWithAddressOf(..)
        ));
        *event
    };
    history.resize_with(EVENTS, || next_event(rng));
    if seed % 10 < 3 {
        if rng.random() {
            history.insert(rng.random_range(40..48), Event::RestoreAgain);
        }
        history.insert(rng.random_range(22..36), Event::Restore);
        history.insert(rng.random_range(6..20), Event::MarkRecoveryTarget);
    }
    if seed.is_multiple_of(4) {
        history.insert(rng.random_range(6..20), Event::Import);
    }
    if seed % 3 == 2 {
        history.insert(rng.random_range(16..26), Event::Upgrade);
    }
    if seed % 2 == 1 {
        history.insert(0, Event::AddLookup);
    }
    (
        history,
        Vec::from_iter((0..3 * EVENTS).map(|_| next_event(rng))),
    )
}
