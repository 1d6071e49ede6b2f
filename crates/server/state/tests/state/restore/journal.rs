//! The journal, and the backup rule.

use keyward_state::{
    BackupCommand, ChangedRows, Journal, JournalPosition, Lookup, RegionVersion, RotationKind,
    StoreSnapshot,
};

use super::*;

fn read<T>(store: &MemStore, read: impl Fn(&dyn StoreSnapshot) -> std::io::Result<T>) -> T {
    let mut result = None;
    store.read_snapshot(&mut |rows| read(rows).map(|it| result = Some(it))).expect("read");
    result.expect("a snapshot")
}

pub fn changes(store: &MemStore, after: JournalPosition) -> Option<ChangedRows> {
    read(store, |rows| Journal::changes_after(rows, after, usize::MAX))
}

struct Region(State, MemStore, u128);

impl Region {
    fn new(version: RegionVersion) -> Self {
        let (state, store) = region_of(version);
        Self(state, store, 0)
    }

    /// Returns the position after the command, unless it fails.
    fn run(&mut self, command: Command) -> Option<JournalPosition> {
        self.2 += 1;
        let envelope = Envelope::new(self.2.to_be_bytes(), self.0.time, command);
        let mut batch = Batch::default();
        let outcome = apply(&mut self.0, &mut batch, &envelope);
        self.1.write(batch, true).expect("written");
        outcome.ok().map(|_| self.0.journal().head())
    }

    fn look_up(&self, at: JournalPosition) -> Lookup {
        read(&self.1, |rows| Journal::look_up(rows, at))
    }

    fn confirm(&mut self, at: JournalPosition) {
        let Lookup::Passed(stored) = self.look_up(at) else { panic!("{at:?} is not known") };
        self.run(Command::Backup(BackupCommand::Confirm(stored))).expect("applied");
    }

    fn rotate(&mut self, number: u8) -> JournalPosition {
        let (key, material, kind) = (key(number), material(10 + number), RotationKind::OnDemand);
        self.run(Command::IntroduceMaterial { key, material, token: token(), kind })
            .expect("applied")
    }

    fn activates(&mut self, number: u8) -> bool {
        self.run(Command::ActivateMaterial { key: key(number), material: material(10 + number) })
            .is_some()
    }

    fn set_recovery_key(&mut self, number: u8) -> JournalPosition {
        self.run(Command::SetRecoveryKey { public_key: vec![number], authority: vec![1] })
            .expect("applied")
    }
}

#[test]
fn a_confirmation_releases_only_earlier_material_and_only_for_the_present_recovery_key() {
    let (mut region, enable) =
        (Region::new(RegionVersion::NEWEST), Command::Backup(BackupCommand::SetRule(true)));
    assert_eq!(region.run(enable.clone()), None);
    region.set_recovery_key(1);
    region.run(enable).unwrap();
    let [first, second] = [2, 3].map(|number| region.rotate(number));
    assert!(State::load(&region.1).unwrap() == region.0);
    region.confirm(first);
    assert_eq!((region.activates(2), region.activates(3)), (true, false));
    assert_eq!(region.0.journal().materials.unstored(), 1);

    let without_key = region.run(Command::RemoveRecoveryKey { public_key: vec![1] }).unwrap();
    region.confirm(without_key);
    let with_key = region.set_recovery_key(2);
    for outdated in [second, without_key] {
        region.confirm(outdated);
        assert!(!region.activates(3) && changes(&region.1, outdated).is_none());
    }
    region.confirm(with_key);
    assert!(region.activates(3));
}

#[test]
fn an_upgrade_counts_the_materials_and_only_what_a_restore_needs_is_a_change() {
    let mut region = Region::new(RegionVersion::KEY_STORES);
    let finalize = Command::FinalizeUpgrade { version: RegionVersion::NEWEST, nodes: [1].into() };
    let first = region.run(finalize).unwrap();
    let materials = region.0.journal().materials;
    assert_eq!((materials.unstored(), materials.unstored_since()), (2, Some(Timestamp(2000))));
    region.confirm(first);
    let operation = keyward_api::Operation::Encrypt;
    let used =
        keyward_state::KeyUse { at: Timestamp(1), operation, request_id: [0; 16], event_id: None };
    assert_eq!(region.run(Command::RecordKeyUses { uses: vec![(key(2), used)] }), Some(first));
}

#[test]
fn a_position_from_other_disks_or_long_ago_needs_a_snapshot() {
    let (mut one, mut other) =
        (Region::new(RegionVersion::NEWEST), Region::new(RegionVersion::NEWEST));
    other.2 = 1 << 20;
    let (start, own, foreign) = (one.0.journal().head(), one.rotate(2), other.rotate(2));
    assert_eq!((own.number, one.look_up(foreign)), (foreign.number, Lookup::Unknown));
    assert!(changes(&one.1, start).is_some() && changes(&one.1, foreign).is_none());
    assert!(read(&one.1, |rows| Journal::changes_after(rows, start, 100)).is_none());
    for _ in 0..16_383 {
        one.run(Command::Backup(BackupCommand::Probe));
    }
    assert_eq!(one.look_up(start), Lookup::Forgotten);
    assert!(changes(&one.1, start).is_none() && changes(&one.1, own).is_some());
}
