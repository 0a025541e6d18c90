//! Reads the CPU and memory use of a local process from `/proc`.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result};

/// The unit of process times in `/proc` (`USER_HZ`), which is 100 on all common Linux platforms.
const TICKS_PER_SECOND: u64 = 100;

/// A process's resident memory in bytes: the current value, and the peak since it started or since [`reset_peak`].
#[derive(Debug, Clone, Copy, Default)]
pub struct Memory {
    pub resident: u64,
    pub peak: u64,
}

/// Returns the user and kernel CPU time of all of a process's threads.
pub fn cpu(pid: u32) -> Result<Duration> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).context("the process has exited")?;
    // The process name is in parentheses and may contain any character.
    let fields = stat.rsplit_once(')').map_or("", |(_, fields)| fields);
    let mut ticks = fields.split_whitespace().skip(11).map_while(|field| field.parse::<u64>().ok());
    let user = ticks.next();
    let system = ticks.next();
    let ticks =
        user.zip(system).map(|(user, system)| user + system).context("/proc/PID/stat has no times")?;
    Ok(Duration::from_millis(ticks * 1000 / TICKS_PER_SECOND))
}

pub fn memory(pid: u32) -> Result<Memory> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).context("the process has exited")?;
    let field = |name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name))?;
        let kib: u64 = line.trim_start_matches(':').split_whitespace().next()?.parse().ok()?;
        Some(kib * 1024)
    };
    Ok(Memory {
        resident: field("VmRSS").context("/proc/PID/status has no VmRSS")?,
        peak: field("VmHWM").context("/proc/PID/status has no VmHWM")?,
    })
}

/// Resets the process's peak resident memory. Does nothing if that is not permitted.
pub fn reset_peak(pid: u32) {
    use std::io::Write as _;
    let file = fs::OpenOptions::new().write(true).open(format!("/proc/{pid}/clear_refs"));
    // If this fails, the reported peak covers a longer period.
    let _ = file.and_then(|mut file| file.write_all(b"5"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_memory_and_cpu_of_own_process() {
        let me = std::process::id();
        let memory = memory(me).unwrap();
        assert!(memory.resident > 100_000 && memory.peak >= memory.resident, "{memory:?}");
        cpu(me).unwrap();
    }
}
