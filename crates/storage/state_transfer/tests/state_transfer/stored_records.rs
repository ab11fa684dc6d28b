//! Records travel as they are stored, and are written once.

use bytes::Bytes;
use mvcc::Wait;
use sim_disk::{Keep, Op, SimDisk, crash_everywhere};
use state_transfer::TransferSource;
use store::Copies;
use testkit::pods::pod;

use crate::common::{Member, complete, send_end, send_from};

const SECRET: &[u8] = b"hunter2 is the password";

/// The length of a segment's header, which differs between members.
const HEADER: usize = 32;

fn source(leader: &Member, part_bytes: usize) -> TransferSource {
    TransferSource::new(leader.store.snapshot().unwrap()).with_part_bytes(part_bytes)
}

/// The compressed segments without their headers, in revision order.
fn compressed_segments(member: &Member) -> Vec<Vec<u8>> {
    let files = member.disk.files().into_values();
    files.filter(|file| file.starts_with(b"KEELSEG\n\x02")).map(|file| file[HEADER..].to_vec()).collect()
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

fn has_secret(member: &Member) -> bool {
    member.disk.files().values().any(|file| contains(file, SECRET))
}

/// A member whose first segment is compressed, with [`SECRET`] in its dictionary.
fn with_secret() -> Member {
    let mut member = Member::for_pods(SimDisk::new());
    member.put(b"secret", &[SECRET, &pod(1000)[..]].concat());
    member.put_pods(0..60);
    assert!(contains(&compressed_segments(&member)[0][..100], SECRET));
    member
}

#[test]
fn new_member_writes_the_stored_records_once_and_reads_none() {
    let leader = Member::with_pods(200);
    let mut follower = Member::for_pods(SimDisk::new());
    let read_before = follower.disk.read_bytes();
    let ((), ops) = follower.disk.clone().traced(|| {
        send_from(source(&leader, 5000), &follower, usize::MAX);
        send_end(&leader, &follower).unwrap();
        follower.install(leader.index);
    });
    let read = follower.disk.read_bytes() - read_before;

    let segments = compressed_segments(&follower);
    let sent = compressed_segments(&leader);
    assert!(sent.len() > 3 && segments.len() >= sent.len());
    // The records of the leader's open segment may follow in the last one.
    assert!(segments.iter().zip(&sent).all(|(own, sent)| own.starts_with(sent)));
    let written = |op: &Op| if let Op::Write { len, .. } = op { *len } else { 0 };
    let written: u64 = ops.iter().map(written).sum();
    let size = follower.store.size();
    assert!((size..size + size / 20).contains(&written), "{written} bytes were written for {size}");

    // Opening a segment reads its dictionary, with a call that would return all of these small files.
    let opening: u64 = segments.iter().map(|segment| segment.len() as u64).sum();
    assert!(read < opening + size / 20, "{read} bytes were read for {size}");
    assert!(follower.content() == leader.content());
}

#[test]
fn records_that_the_leader_has_not_compressed_yet_are_sent_and_stored_compressed() {
    let mut leader = Member::open_with_segments(SimDisk::new(), 1 << 20, 1 << 20).unwrap();
    leader.put_pods(0..100);
    assert_eq!(compressed_segments(&leader).len(), 0);

    let follower = Member::for_pods(SimDisk::new());
    let parts = send_from(source(&leader, 1 << 20), &follower, usize::MAX);
    let sent: u64 = parts.iter().map(|part| part.len() as u64).sum();
    let stored = complete(&leader, follower).store.size();
    assert!(sent.max(stored) < leader.store.size() / 2, "{sent} bytes were sent, and {stored} are stored");
}

#[test]
fn progress_estimates_the_size_of_the_whole_transfer() {
    let leader = Member::with_pods(400);
    let follower = Member::for_pods(SimDisk::new());
    send_from(source(&leader, 1 << 20), &follower, 5);
    let estimate = follower.received.progress(1).unwrap().total;
    let size = complete(&leader, follower).store.size();
    assert!(estimate.abs_diff(size) < size / 4, "{estimate} instead of {size}");
}

#[test]
fn compacted_value_is_not_sent_even_in_a_dictionary() {
    let mut leader = with_secret();
    leader.delete(b"secret");
    leader.compact();
    assert!(has_secret(&leader));

    let follower = Member::for_pods(SimDisk::new());
    let parts = send_from(source(&leader, 1 << 20), &follower, usize::MAX);
    assert!(!parts.iter().any(|part| contains(part, SECRET)));
    let follower = complete(&leader, follower);
    assert!(!has_secret(&follower));
    assert!(follower.store.size() < leader.store.size() * 5 / 4);
}

/// The follower has the value itself, and receives it once more in the dictionary of later records.
#[test]
fn defragmentation_erases_a_value_that_arrived_in_a_dictionary() {
    let leader = with_secret();
    let mut follower = Member::for_pods(SimDisk::new());
    follower.put(b"secret", &[SECRET, &pod(1000)[..]].concat());
    follower.store.sync_step().unwrap();
    let parts = send_from(source(&leader, 1 << 20), &follower, usize::MAX);
    assert!(contains(&parts[0], SECRET));

    let mut follower = complete(&leader, follower);
    follower.delete(b"secret");
    follower.compact();
    follower.store.rewrite_all(|_, _| {}).unwrap();
    assert!(!has_secret(&follower));
}

#[test]
fn put_stays_deleted_if_its_tombstone_is_compacted_before_it_is_sent() {
    let mut leader = with_secret();
    let follower = Member::for_pods(SimDisk::new());
    send_from(source(&leader, 1 << 20), &follower, 2);
    leader.delete(b"secret");
    leader.compact();

    let follower = complete(&leader, follower);
    assert!(has_secret(&follower), "the segment was renamed with its dead record");
    follower.store.rewrite_all(|_, _| {}).unwrap();
    assert!(!has_secret(&follower));
    assert!(follower.after_crash(Keep::None).content() == leader.content());
}

/// Each leader has other segments and dictionaries, and one of them has no compressed segment.
#[test]
fn leaders_can_change_within_a_transaction() {
    let leaders = [16 << 10, 40 << 10, 1 << 20].map(|segment_bytes| {
        let mut leader = Member::open_with_segments(SimDisk::new(), segment_bytes, segment_bytes).unwrap();
        for first in (0..100).step_by(5) {
            leader.put_pods_together(first..first + 5);
        }
        leader
    });

    let follower = Member::for_pods(SimDisk::new());
    let mut parts = 0;
    for leader in leaders.iter().cycle() {
        if send_from(source(leader, 1500), &follower, 1).is_empty() {
            break;
        }
        parts += 1;
    }
    assert!(parts > 20);
    complete(&leaders[0], follower);
}

#[test]
fn damaged_record_is_not_sent_until_it_is_repaired() {
    let intact = Member::with_pods(60);
    let leader = Member::for_pods(intact.disk.after_crash(Keep::None));
    let (path, file) =
        leader.disk.files().into_iter().find(|(_, it)| it.starts_with(b"KEELSEG\n\x02")).unwrap();
    leader.disk.flip_bit(&path, file.len() - 3, 0);

    let follower = Member::for_pods(SimDisk::new());
    let position = follower.handle(Bytes::new()).unwrap().position;
    let error = source(&leader, 1 << 20).part(position).unwrap_err();
    assert!(error.to_string().contains(&*path.to_string_lossy()), "{error}");

    let mut repair = leader.store.begin_repair(&path).unwrap();
    let revs: Vec<_> = repair.missing().iter().map(|size| size.rev).collect();
    let mut kvs = vec![];
    mvcc::Values::get_many(&*intact.store, &revs, Wait::Yes, &mut kvs).unwrap();
    let copies = Copies { kvs: revs.into_iter().zip(kvs).collect(), is_same_lineage: true };
    repair.restore(&leader.mvcc, &[copies]);
    assert!(!complete(&leader, follower).store.has_known_damage());
}

/// Once the end is saved, the raft log may depend on the received state, so it must be installed without the
/// leader.
#[test]
fn installation_of_renamed_segments_survives_power_loss_at_every_step() {
    let leader = Member::with_pods(50);
    let follower = Member::with_pods(4);
    send_from(source(&leader, 5000), &follower, usize::MAX);
    send_end(&leader, &follower).unwrap();
    let content = leader.content();

    crash_everywhere(
        1,
        || follower.disk.after_crash(Keep::None),
        |disk| Member::open(disk.clone()).is_ok_and(|mut it| it.try_install(leader.index).is_ok()),
        |is_installed, image| {
            let mut follower = Member::for_pods(image);
            assert!(follower.index == leader.index || !is_installed);
            if follower.index < leader.index {
                follower.install(leader.index);
            }
            assert!(follower.content() == content);
        },
    );
}
