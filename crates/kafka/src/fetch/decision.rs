//! Decides whether a fetch responds, tries again or waits. These rules have no I/O, and their times count from the request's start.
//!
//! Each pass of the fetch loop locates the partitions, calls [`Limits::plan`], may attempt a response, and then calls [`decide`].

use std::time::Duration;

const MAX_WAIT: Duration = Duration::from_secs(300);
/// How long a request waits for records that exist, even if that exceeds its `max_wait`.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// The limits of one request. `deadline <= cold_deadline` and `patient_until <= cold_deadline`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    min_bytes: usize,
    /// The end of the wait for new records.
    deadline: Duration,
    /// The end of the wait for records that exist, in the archive or after a gap.
    cold_deadline: Duration,
    /// The time until which the request waits for archived records even if it has local ones.
    patient_until: Duration,
}

/// A summary of the partitions that one pass has located.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Partitions {
    /// The request has no partitions, neither active nor quiet ones.
    pub(super) is_empty: bool,
    pub(super) has_error: bool,
    pub(super) has_read_replica: bool,
    /// An open transaction hides records from the consumer.
    pub(super) is_held_back: bool,
    /// The total of the bytes that were ever appended to the partitions.
    pub(super) appended: u64,
}

/// What one pass knows before it reads any records.
#[derive(Debug, Clone, Copy)]
pub(super) struct PassFacts {
    limits: Limits,
    partitions: Partitions,
    /// The value of [`Partitions::appended`] at which a response would have `min_bytes`.
    enough: u64,
    /// The request must not wait for new records.
    is_due: bool,
    /// The request waits for archived records even if it has local ones.
    pub(super) is_patient: bool,
}

/// A summary of the response that one pass has filled.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Attempt {
    pub(super) bytes: usize,
    /// The part of `bytes` that is from the archive.
    pub(super) cold_bytes: usize,
    pub(super) has_error: bool,
    /// A partition has records that are not in the response.
    pub(super) has_more: bool,
    /// The next records of a partition are only in the archive.
    pub(super) is_cold: bool,
    /// A partition has no records in the response, because its next batches were empty.
    pub(super) has_found_gap: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Decision {
    /// Send the attempted response. A pass without an attempt never responds.
    Respond,
    /// Discard the attempt, and begin the next pass at once.
    Retry,
    /// Discard any attempt, and begin the next pass when something has changed, or else at the given time.
    Wait(Cause, Duration),
}

/// What a waiting request lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    /// New records. The next attempt is worthwhile when [`Partitions::appended`] has reached `enough`.
    Records { enough: u64 },
    /// A download from the archive, or the memory to send its records.
    Archive,
}

impl Limits {
    /// Derives the limits from a request. `long_pause` is the connection's idle time, if it may have lost its archived blocks meanwhile.
    pub(super) fn new(max_wait: Duration, min_bytes: usize, long_pause: Option<Duration>) -> Self {
        let deadline = max_wait.min(MAX_WAIT);
        Self {
            min_bytes,
            deadline,
            cold_deadline: deadline.max(READ_TIMEOUT),
            // A slow client would never get archived records if it lost their blocks in every pause, and local ones ended every request.
            patient_until: long_pause.unwrap_or_default().min(READ_TIMEOUT),
        }
    }

    /// Begins a pass. `enough` comes from the request's last [`Cause::Records`], and is 0 at first.
    pub(super) fn plan(self, partitions: Partitions, enough: u64, now: Duration) -> PassFacts {
        let Partitions { is_empty, has_error, has_read_replica, .. } = partitions;
        PassFacts {
            limits: self,
            partitions,
            enough,
            is_due: is_empty || has_error || has_read_replica || now >= self.deadline,
            is_patient: now < self.patient_until && !has_error,
        }
    }
}

impl PassFacts {
    /// Whether the pass attempts a response.
    pub(super) const fn should_attempt(&self) -> bool {
        self.is_due || self.partitions.appended >= self.enough
    }
}

/// Ends a pass. `now` is the time after the attempt, which exists if [`PassFacts::should_attempt`] holds.
pub(super) fn decide(plan: &PassFacts, attempt: Option<Attempt>, now: Duration) -> Decision {
    let PassFacts { limits, partitions, enough, is_due, is_patient } = *plan;
    let Some(attempt) = attempt else {
        return Decision::Wait(Cause::Records { enough }, limits.deadline);
    };
    let has_time_to_read = now < limits.cold_deadline;
    if attempt.has_found_gap && attempt.bytes == 0 && has_time_to_read {
        return Decision::Retry;
    }
    if attempt.is_cold && !attempt.has_error {
        if is_patient && (attempt.bytes == 0 || attempt.cold_bytes == 0) {
            return Decision::Wait(Cause::Archive, limits.patient_until);
        }
        if attempt.bytes == 0 && has_time_to_read {
            return Decision::Wait(Cause::Archive, limits.cold_deadline);
        }
    }
    if is_due || attempt.has_more || attempt.bytes >= limits.min_bytes {
        return Decision::Respond;
    }
    let missing = (limits.min_bytes - attempt.bytes) as u64;
    // A commit releases records without an append.
    let enough = if partitions.is_held_back { 0 } else { partitions.appended + missing };
    Decision::Wait(Cause::Records { enough }, limits.deadline)
}

#[cfg(test)]
mod tests;
