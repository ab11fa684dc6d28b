use std::rc::Rc;

use super::*;

/// The notification of a request is its name.
type Queue = FairQueue<&'static str, &'static str, String>;

/// Adds requests of one unit, with the names `CALLER KIND 0`, `CALLER KIND 1` and so on. Returns how many got
/// it at once.
fn add(queue: &mut Queue, caller: &'static str, kind: &'static str, count: usize) -> usize {
    let request = |number| queue.request(&caller, kind, 1, 1, format!("{caller} {kind} {number}"));
    (0..count).map(request).map(|(_, granted)| granted.len()).sum()
}

/// Releases one unit of a caller at a time, and returns the names of the requests that get them.
fn turns(queue: &mut Queue, holders: &[&'static str]) -> Vec<String> {
    holders.iter().flat_map(|holder| queue.release(holder, 1)).collect()
}

#[test]
fn fair_queue_delays_another_caller_by_one_request_and_not_by_a_thousand() {
    let mut queue = Queue::new(1, 2000);
    add(&mut queue, "a", "list", 1000);
    assert_eq!(queue.waiting(), 999);
    add(&mut queue, "b", "list", 2);
    add(&mut queue, "c", "list", 1);
    let order = turns(&mut queue, &["a", "b", "c", "a", "b", "a"]);
    assert_eq!(order, ["b list 0", "c list 0", "a list 1", "b list 1", "a list 2", "a list 3"]);
}

#[test]
fn fair_queue_divides_cost_and_not_the_number_of_requests() {
    let mut queue = Queue::new(1, 100);
    for number in 0..10 {
        queue.request(&"large", "list", 1, 10, format!("large {number}"));
        queue.request(&"small", "list", 1, 2, format!("small {number}"));
    }
    let (mut holder, mut costs) = ("large", [10_u64, 0]);
    for _ in 0..11 {
        let granted = queue.release(&holder, 1);
        holder = if granted[0].starts_with("large") { "large" } else { "small" };
        costs[usize::from(holder == "small")] += if holder == "large" { 10 } else { 2 };
        assert!(costs[0].abs_diff(costs[1]) <= 10, "{costs:?}");
    }
}

#[test]
fn fair_queue_lets_the_kinds_of_a_caller_take_turns() {
    let mut queue = Queue::new(1, 2000);
    add(&mut queue, "a", "list", 1000);
    add(&mut queue, "a", "write", 2);
    add(&mut queue, "a", "txn", 1);
    assert_eq!(turns(&mut queue, &["a"; 5]), ["a txn 0", "a write 0", "a list 1", "a write 1", "a list 2"]);
}

#[test]
fn fair_queue_leaves_room_for_callers_that_have_nothing() {
    let mut queue = Queue::new(100, 2000);
    add(&mut queue, "a", "list", 1000);
    assert_eq!(queue.free(), 25, "a single caller has three quarters");
    for caller in ["b", "c", "d"] {
        assert_eq!(add(&mut queue, caller, "list", 1), 1);
    }
    // Caller `a` has its share, so it gets none of the units that the others return.
    assert!(turns(&mut queue, &["b", "c", "d"]).is_empty());
    assert_eq!(turns(&mut queue, &["a"]), ["a list 75"]);
}

#[test]
fn fair_queue_serves_a_large_request_before_later_small_ones() {
    let mut queue = Queue::new(10, 100);
    for caller in ["a", "b", "c"] {
        add(&mut queue, caller, "list", 1);
    }
    assert!(queue.request(&"d", "list", 50, 50, "all".into()).1.is_empty());
    assert_eq!(add(&mut queue, "e", "list", 1), 0);
    assert!(turns(&mut queue, &["a", "b"]).is_empty());
    assert_eq!(turns(&mut queue, &["c"]), ["all"]);
    assert_eq!(queue.release(&"d", queue.granted_units(50)), ["e list 0"]);
}

#[test]
fn fair_queue_shares_the_places_of_waiting_requests() {
    let mut queue = Queue::new(1, 100);
    assert_eq!(add(&mut queue, "a", "list", 1000), 1);
    assert_eq!(queue.waiting(), 75, "a single caller has three quarters");
    assert_eq!(add(&mut queue, "b", "list", 1), 0);
    assert_eq!(turns(&mut queue, &["a"]), ["b list 0"]);
}

#[test]
fn fair_queue_forgets_cancelled_requests() {
    let mut queue = Queue::new(1, 10);
    add(&mut queue, "a", "list", 1);
    let (id, _) = queue.request(&"b", "list", 1, 1, "b".into());
    add(&mut queue, "c", "list", 1);
    assert_eq!(queue.cancel(&"b", &"list", id), Some(vec![]));
    assert_eq!(queue.cancel(&"b", &"list", id), None);
    assert_eq!(turns(&mut queue, &["a", "c"]), ["c list 0"]);
    assert!(queue.callers.is_empty() && queue.turns.is_empty());
}

#[test]
fn fair_queue_continues_when_a_large_request_is_cancelled() {
    let mut queue = Queue::new(4, 10);
    add(&mut queue, "a", "list", 1);
    let (id, _) = queue.request(&"b", "list", 4, 4, "all".into());
    add(&mut queue, "c", "list", 1);
    assert_eq!(queue.cancel(&"b", &"list", id), Some(vec!["c list 0".to_owned()]));
}

/// Random requests, releases and cancellations, with the invariants after each step. In the end, everything
/// is granted.
#[test]
fn fair_queue_keeps_its_invariants_in_any_order_of_events() {
    const CALLERS: [&str; 4] = ["a", "b", "c", "d"];
    let mut state = 1_u64;
    let mut random = |below: u64| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) % below
    };
    for _ in 0..300 {
        let (units, places) = (1 + random(20), 1 + random(20) as usize);
        // A notification is the request itself, whose reference count shows whether it was dropped.
        let mut queue = FairQueue::new(units, places);
        let (mut held, mut waiting) = (Vec::<Rc<(&str, u64)>>::new(), Vec::new());
        for step in 0.. {
            // First mostly requests, then only releases.
            let granted = if step < 200 && random(3) > 0 {
                let (caller, kind, size) = (CALLERS[random(4) as usize], random(3), 1 + random(units + 3));
                let request = Rc::new((caller, queue.granted_units(size)));
                let (id, granted) = queue.request(&caller, kind, size, random(9), request.clone());
                waiting.push((kind, id, request));
                granted
            } else if step < 200 && !waiting.is_empty() && random(4) == 0 {
                let (kind, id, request) = waiting.swap_remove(random(waiting.len() as u64) as usize);
                queue.cancel(&request.0, &kind, id).expect("it still waits")
            } else if !held.is_empty() {
                let (caller, size) = *held.swap_remove(random(held.len() as u64) as usize);
                queue.release(&caller, size)
            } else if step < 200 {
                Vec::new()
            } else {
                break;
            };
            for request in granted {
                waiting.retain(|(.., other)| !Rc::ptr_eq(other, &request));
                held.push(request);
            }
            waiting.retain(|(.., request)| Rc::strong_count(request) > 1);
            assert_eq!(queue.free() + held.iter().map(|held| held.1).sum::<u64>(), units);
            assert_eq!(queue.waiting(), waiting.len());
            assert!(queue.waiting() <= places);
            assert!(queue.next_caller().is_none(), "nothing waits that could be granted");
            assert!(!held.is_empty() || waiting.is_empty(), "requests wait only for others");
        }
        assert!(waiting.is_empty() && queue.callers.is_empty() && queue.turns.is_empty());
    }
}
