//! The times of the maintenance loop's next steps.
//!
//! Writing and verification each have their own. While clients write, there may always be something to compress, so
//! verification cannot wait until writing is finished.

use std::time::Instant;

pub struct Schedule {
    pub write_at: Instant,
    pub verify_at: Instant,
}

impl Schedule {
    pub fn new(now: Instant) -> Self {
        Schedule {
            write_at: now,
            verify_at: now,
        }
    }

    pub fn next(&self) -> Instant {
        self.verify_at.min(self.write_at)
    }

    pub fn is_write_due(&self, now: Instant) -> bool {
        self.write_at <= now
    }

    pub fn is_verification_due(&self, now: Instant) -> bool {
        self.verify_at <= now
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn verification_and_endless_compression_each_keep_their_pace() {
        let start = Instant::now();
        let (mut schedule, mut writes, mut verified) = (Schedule::new(start), vec![], vec![]);
        while writes.len() < 3 {
            let now = schedule.next();
            if schedule.is_write_due(now) {
                writes.push((now - start).as_millis());
                schedule.write_at = now + Duration::from_millis(12);
            }
            if schedule.is_verification_due(now) {
                verified.push((now - start).as_millis());
                schedule.verify_at = now + Duration::from_millis(if verified.len() < 4 { 5 } else { 1000 });
            }
        }
        assert_eq!((writes, verified), (vec![0, 12, 24], vec![0, 5, 10, 15]));
    }
}
